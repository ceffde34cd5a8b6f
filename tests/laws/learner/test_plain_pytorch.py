"""A job with one worker follows a plain PyTorch loop on the same batches."""

import sys
from functools import partial

import numpy as np
import pytest
import torch
from safetensors.torch import load_file
from torch import nn, optim
from torch.nn import functional as F
from torch.optim import lr_scheduler
from torch.utils.data import default_collate

from kuiper import random
from kuiper.analysis.saved_model import load as load_model
from kuiper.boundary.seeding import seed_globals
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import JobFailed, SpecError
from kuiper.kinds.training import TrainingJob
from kuiper.learner import FlatModel
from kuiper.runtime.process import Process
from kuiper.runtime.trial import trial
from kuiper.tasks import Classification
from tests.laws import plain_pytorch as mine
from tests.support.building import PartBuilder
from tests.support.jobs import events
from tests.support.own_pytorch import SGD, of_torch, own, spec


def configure(folder, **conf):
    return compose(load(spec(folder, **conf), [], simulate=True), True, "run")


@pytest.fixture(autouse=True)
def own_import_path(monkeypatch):
    monkeypatch.setattr(sys, "path", list(sys.path))


def train(folder, config):
    (folder / "ps").mkdir()
    process = Process(config, folder, 0)
    with process.recorder:
        process.run()
    return load_file(folder / "ps" / "model.safetensors")


def cross_entropy(outputs, targets):
    return F.cross_entropy(outputs[0] if isinstance(outputs, tuple) else outputs["logits"] if isinstance(outputs, dict) else outputs, targets)


def forward(model, x):
    return model(**x) if isinstance(x, dict) else model(*x) if isinstance(x, list) else model(x)


def follows(folder, conf, optimizers=lambda model: [optim.SGD(model.parameters(), **SGD)], loss=cross_entropy,
            scheduler=None, every=1, tolerance=1e-5):
    """Compare a job with a plain loop. Only the sample indices and the seeds are taken from kuiper."""
    config = configure(folder, **conf)
    conf, builder = config["conf"], PartBuilder(config)
    batches = builder.learner().batches
    train_set, test_set = mine.data(conf["dataset"].get("kind", "images"))
    random.seed_torch(1, "initial weights")
    name = conf["model"]["_target_"].partition(".")[2]
    model = getattr(mine, name)(**{key: value for key, value in conf["model"].items() if key[0] != "_"})
    if name == "lazy":
        model(train_set[0][0][None])
    if name == "OverridesTrain":
        model.train()
    optimizers = optimizers(model)
    scheduler = scheduler and scheduler(optimizers[0])
    for step in range(1, (conf["steps"] or 10) + 1):
        if conf["steps"] or step == 1:
            seed_globals(int(random.keys(1, "dropout", 0, step)))
        model.zero_grad()
        for part in np.split(batches.indices(np.array([0]), step)[0], conf["grad_accumulation"]):
            x, y = default_collate([train_set[index] for index in part])
            (loss(forward(model, x), y) / conf["grad_accumulation"]).backward()
        if conf["clip_grad_norm"]:
            assert nn.utils.clip_grad_norm_(model.parameters(), conf["clip_grad_norm"]) > conf["clip_grad_norm"]
        for optimizer in optimizers:
            optimizer.step()
        if scheduler and step % every == 0:
            scheduler.step()
    trained, expected = ({key: value for key, value in state.items() if "num_batches_tracked" not in key}
                         for state in (train(folder, config), model.state_dict()))
    torch.testing.assert_close(trained, expected, rtol=0, atol=tolerance)
    x, y = default_collate(list(test_set))
    assert events(folder, "evaluation")[-1]["loss"] == pytest.approx(loss(forward(model.eval(), x), y).item(), abs=1e-4)


def case(name, kind="images", **parameters):
    return {"model": own(name, **parameters), "dataset": own("data", kind=kind)}


MODELS = {
    **{name: case(name) for name in (
        "mlp", "hooked", "masked_gradient", "lazy", "ConvNet", "frozen_backbone", "layers_in_eval", "OverridesTrain",
        "spectral_norm", "instance_norm", "Unused", "Routed", "LayerDrop", "Adapter", "Centred", "Teacher",
        "ReturnsTuple", "ReturnsDict", "ChangesInput", "Double")},
    "dropout": case("ConvNet", dropout=0.3),
    "Periodic": case("Periodic") | {"running_buffers": ["cen*"]},
    "tuple input": case("TwoInputs", "pairs"),
    "dict input": case("TwoInputs", "dicts"),
    "lstm": case("Recurrent", "tokens"),
    "tied transformer": case("TiedTransformer", "tokens"),
    "segmentation": case("fully_convolutional", "masks") | {"task": "segmentation"},
}
NOT_BATCHED = {"masked_gradient", "spectral_norm", "Routed", "LayerDrop", "Teacher", "dropout", "Periodic", "lstm"}
"""vmap has no control flow, random draws, gradient hooks, `out=`, `.data =` or LSTM."""


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("name", MODELS)
def test_ten_steps_with_the_sequential_engine(name, tmp_path):
    follows(tmp_path, MODELS[name])


@pytest.mark.filterwarnings("ignore:There is a performance drop")
@pytest.mark.parametrize("name", MODELS)
def test_one_step_with_the_batched_engine_or_a_refusal(name, tmp_path):
    conf = MODELS[name] | {"engine": "batched", "steps": 1}
    if name in NOT_BATCHED:
        with pytest.raises(SpecError, match="engine: batched cannot compute"):
            follows(tmp_path, conf)
    else:
        follows(tmp_path, conf, tolerance=1e-4)


@pytest.mark.parametrize("name", ["frozen_backbone", "dropout", "Routed", "Adapter", "Centred"])
@pytest.mark.parametrize("optimizer", [{"adamw": {"lr": 0.01}}, of_torch("optim.AdamW", lr=0.01)], ids=["built-in", "torch"])
@pytest.mark.parametrize("family", [
    {"algorithm": "all_reduce"},
    {"algorithm": {"fedavg": {"clients_per_round": 1, "local_steps": 10}}, "steps": None, "rounds": 1},
    {"algorithm": "no_comm"},
], ids=["synchronous", "federated", "gossip"])
def test_every_family_with_adamw(family, optimizer, name, tmp_path):
    follows(tmp_path, MODELS[name] | family | {"optimizer": optimizer}, lambda model: [optim.AdamW(model.parameters(), 0.01)])


OPTIMIZERS = sorted({name for name, value in vars(optim).items() if isinstance(value, type)} - {"Optimizer", "LBFGS", "Muon", "SparseAdam"})


@pytest.mark.parametrize("model", ["ConvNet", "Routed"])
@pytest.mark.parametrize("name", OPTIMIZERS)
def test_every_torch_optimizer(name, model, tmp_path):
    conf = case(model) | {"optimizer": of_torch(f"optim.{name}", lr=0.01)}
    follows(tmp_path, conf, lambda model: [getattr(optim, name)(model.parameters(), lr=0.01)])


def named(model, text, wanted=True):
    return [parameter for name, parameter in model.named_parameters() if (text in name) == wanted]


SETTINGS = {
    "own optimizer": (case("ConvNet") | {"optimizer": own("SignSGD", lr=0.01)}, {"optimizers": lambda m: [mine.SignSGD(m.parameters(), 0.01)]}),
    "groups": ({"optimizer": of_torch("optim.SGD", **SGD, param_groups=[{"params": "*.bias", "weight_decay": 0, "lr": 0.2}]),
                "schedule": of_torch("optim.lr_scheduler.ExponentialLR", gamma=0.8)},
               {"optimizers": lambda m: [optim.SGD([{"params": named(m, "weight")}, {"params": named(m, "bias"), "weight_decay": 0, "lr": 0.2}], **SGD)],
                "scheduler": partial(lr_scheduler.ExponentialLR, gamma=0.8)}),
    "Muon": (case("Base") | {"optimizer": of_torch("optim.Muon", lr=0.02, param_groups=[of_torch("optim.AdamW", params="*.bias")])},
             {"optimizers": lambda m: [optim.Muon(named(m, "weight"), lr=0.02), optim.AdamW(named(m, "bias"))]}),
    "SparseAdam": (case("Recurrent", "tokens", sparse=True) | {"optimizer": of_torch("optim.Adam", param_groups=[of_torch("optim.SparseAdam", params="words.*")])},
                   {"optimizers": lambda m: [optim.SparseAdam(named(m, "words")), optim.Adam(named(m, "words", False))]}),
    "clipping": (case("ConvNet") | {"clip_grad_norm": 0.1}, {}),
    "clipping in local steps": ({"clip_grad_norm": 0.1, "optimizer": "sgd", "steps": None, "rounds": 1,
                                 "algorithm": {"fedavg": {"clients_per_round": 1, "local_steps": 10}}},
                                {"optimizers": lambda m: [optim.SGD(m.parameters(), 0.1)]}),
    "accumulation": (case("ConvNet", dropout=0.2) | {"grad_accumulation": 3, "eval_batch_size": 5}, {}),
    "running buffer by default": (case("Centred") | {"buffers": "reestimate"}, {}),
    "torch loss": (case("ReturnsDict") | {"loss": of_torch("nn.CrossEntropyLoss", weight=[1, 2, 3, 4]), "loss.label_smoothing": 0.1},
                   {"loss": lambda out, y: F.cross_entropy(out["logits"], y, torch.tensor([1.0, 2, 3, 4]), label_smoothing=0.1)}),
    "loss function": ({"loss": of_torch("nn.functional.multi_margin_loss", p=2)}, {"loss": partial(F.multi_margin_loss, p=2)}),
    "own loss": (case("ReturnsTuple") | {"loss": own("with_penalty", strength=0.5)}, {"loss": partial(mine.with_penalty, strength=0.5)}),
    "scalar targets": (case("mlp", "numbers", outputs=1) | {"task": "regression"}, {"loss": lambda out, y: F.mse_loss(out[:, 0], y)}),
    "autoencoder": (case("fully_convolutional", "itself") | {"task": "custom", "loss": of_torch("nn.HuberLoss")}, {"loss": F.huber_loss}),
    "one cycle": ({"schedule": of_torch("optim.lr_scheduler.OneCycleLR", max_lr=0.2, total_steps="${steps}", cycle_momentum=False)},
                  {"scheduler": partial(lr_scheduler.OneCycleLR, max_lr=0.2, total_steps=10, cycle_momentum=False)}),
    "per epoch": ({"batch_size": 32, "schedule": of_torch("optim.lr_scheduler.StepLR", step_size=1, gamma=0.5, step_every="epoch")},
                  {"scheduler": partial(lr_scheduler.StepLR, step_size=1, gamma=0.5), "every": 3}),
    "nested schedulers": ({"schedule": of_torch("optim.lr_scheduler.SequentialLR", milestones=[3], schedulers=[
                              of_torch("optim.lr_scheduler.LinearLR"), of_torch("optim.lr_scheduler.CosineAnnealingLR", T_max=7, eta_min=0.01)])},
                          {"scheduler": lambda o: lr_scheduler.SequentialLR(o, [lr_scheduler.LinearLR(o), lr_scheduler.CosineAnnealingLR(o, 7, 0.01)], [3])}),
}


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("name", SETTINGS)
def test_losses_optimizers_and_schedules(name, tmp_path):
    conf, plain = SETTINGS[name]
    follows(tmp_path, conf, **plain)


@pytest.mark.parametrize("conf", [
    {"num_byzantine": 1, "attack": "gaussian", "engine": "batched"},
    {"algorithm": {"fedavg": {"clients_per_round": 2, "local_steps": 2}}, "steps": None, "rounds": 2, "local_dp": "gaussian"},
], ids=["attack", "local_dp"])
def test_frozen_parameters_neither_change_nor_travel(conf, tmp_path):
    config = configure(tmp_path, **case("frozen_backbone"), **conf, num_workers=3, buffers="reestimate")
    trained = train(tmp_path, config)
    random.seed_torch(1, "initial weights")
    for name, initial in mine.frozen_backbone().named_parameters():
        assert torch.equal(trained[name], initial) != initial.requires_grad, name
    builder = PartBuilder(config)
    assert builder.learner().size == 12 * 4 + 4
    torch.testing.assert_close(load_model(tmp_path, ["plain_pytorch."]).state_dict(), trained)


@pytest.mark.parametrize("method", ["losses", "loss"])
def test_a_subclass_of_a_task_is_trained_on_its_own_loss(method):
    def squared(self, outputs, targets):
        each = F.cross_entropy(outputs, targets, reduction="none") ** 2
        return each if method == "losses" else each.mean()

    task, module = type("Squared", (Classification,), {method: squared})(), mine.mlp()
    x, y = mine.data()[0].dataset[:8]
    expected = squared(None, module(x), y).mean()
    gradients = torch.autograd.grad(expected, list(module.parameters()))
    torch.testing.assert_close(FlatModel(module, task).gradients(x, y), (expected, list(gradients)))
    torch.testing.assert_close(task.vmapped_loss(module(x), y), expected)


@pytest.mark.parametrize("conf, key, says", [
    (case("ClampsWeight"), "model", "writes to the trainable parameter head.weight"),
    (case("HiddenState"), "model", "plain attribute total"),
    (case("Complex"), "model", "phase is complex"),
    (case("Grows"), "model", "resizes centre"),
    (case("mlp", outputs=3), "model", "shape [8, 3]"),
    (case("mlp", "numbers"), "task", "regression"),
    ({"running_buffers": ["centre"]}, "running_buffers", "matches no buffer"),
    ({"loss": of_torch("nn.CrossEntropyLoss", reduction="none")}, "loss", "has shape [8]"),
    ({"optimizer": of_torch("optim.LBFGS")}, "optimizer", "needs a closure"),
    ({"optimizer": of_torch("optim.Adam", lr=-1)}, "optimizer", "rate"),
    ({"optimizer": of_torch("optim.Adam", param_groups=[{"params": "bias"}])}, "optimizer.param_groups", "matches no trainable"),
    ({"optimizer": of_torch("optim.Adam", param_groups=[{"params": "*bias", "decay": 0}])}, "optimizer.param_groups", "'decay' is not an option"),
    ({"schedule": of_torch("optim.lr_scheduler.ReduceLROnPlateau", step_every=2), "validation": 0.2},
     "schedule.step_every", "steps at each evaluation"),
    ({"schedule": of_torch("optim.lr_scheduler.OneCycleLR", max_lr=1, total_steps=10)}, "schedule", "cycle_momentum"),
])
def test_a_build_refuses_what_would_train_differently(conf, key, says, tmp_path):
    [problem] = trial(configure(tmp_path, **conf))["problems"]
    assert problem["key"] == key and says in problem["message"] + problem["remedy"]


@pytest.mark.parametrize("conf, says", [
    ({"model": own("mlp", output=3)}, "did you mean 'outputs'"),
    ({"model": own("mlp", outputs={"_target_": "os.getpid"})}, "not in a module that may be built"),
    ({"loss": {"_target_": "os.getpid"}}, "not in a module that may be built"),
    ({"model": own("Convnet")}, "did you mean 'ConvNet'"),
    ({"loss": {"_target_": 3}}, "must be text"),
    ({"attack": own("mlp")}, "begin with parameters for rows, count"),
    ({"task": "custom"}, "has no loss of its own"),
    ({"optimizer": of_torch("optim.Adam", param_groups=[{"lr": 1}])}, "name patterns under `params`"),
    ({"engine": "batched", "grad_accumulation": 2}, "engine: sequential"),
])
def test_a_check_refuses_wrong_inline_objects(conf, says, tmp_path):
    with pytest.raises(SpecError, match=says):
        configure(tmp_path, **conf)


def test_a_buffer_that_changes_only_later_ends_the_job_with_the_remedy(tmp_path):
    with pytest.RaisesGroup(pytest.RaisesExc(JobFailed, match=r"running_buffers: \[centre\]")):
        train(tmp_path, configure(tmp_path, **case("Periodic"), self_check=False))
    [problem] = trial(configure(tmp_path, **case("Periodic")))["problems"]
    assert "running_buffers: [centre]" in problem["remedy"]


def test_evaluation_keeps_to_its_batch_size_and_leaves_the_test_set_unchanged(tmp_path):
    builder = PartBuilder(configure(tmp_path, model=own("ChangesInput"), eval_batch_size=10,
                                dataset={"synthetic": {"features": 72, "classes": 4, "samples": 50, "test_samples": 24}}))
    learner, sizes = builder.learner(), []
    learner.model.module.register_forward_hook(lambda module, inputs, output: sizes.append(len(output)))
    assert learner.evaluate(learner.model.theta) == learner.evaluate(learner.model.theta)
    assert sizes == [10, 10, 4] * 2


def test_a_relative_path_gets_a_warning(tmp_path, monkeypatch):
    def warnings(path):
        job = load(spec(project, dataset=own("data", kind=path)), [], simulate=True)
        return TrainingJob(compose(job, True, "run")).warnings(job)

    monkeypatch.chdir(tmp_path)
    (project := tmp_path / "project").mkdir()
    (tmp_path / "images").mkdir()
    [warning] = warnings("./images")
    assert warning.startswith("dataset.kind") and f"write {tmp_path / 'images'}," in warning
    (project / "images").mkdir()
    assert warnings("./images") == warnings("./save") == []


def test_a_saved_inline_model_is_rebuilt_from_layers_only(tmp_path):
    layers = [of_torch("nn.Flatten"), of_torch("nn.Linear", _args_=[72, 4])]
    trained = train(tmp_path, configure(tmp_path, model=of_torch("nn.Sequential", _args_=layers)))
    torch.testing.assert_close(load_model(tmp_path).state_dict(), trained)
    about = tmp_path / "ps" / "model.json"
    about.write_text(about.read_text().replace("nn.Flatten", "nn.utils.skip_init"))
    with pytest.raises(SpecError, match="skip_init' is not on the allow-list"):
        load_model(tmp_path)


def test_loading_a_model_warns_if_its_source_has_changed(tmp_path, monkeypatch, recwarn):
    monkeypatch.delitem(sys.modules, "plain_pytorch", raising=False)
    monkeypatch.syspath_prepend(tmp_path)
    train(tmp_path, configure(tmp_path, steps=1))
    load_model(tmp_path, ["plain_pytorch"])
    assert not [one for one in recwarn if "has changed" in str(one.message)]
    source = tmp_path / "plain_pytorch.py"
    source.write_text(source.read_text().replace("ReLU", "Tanh"))
    with pytest.warns(UserWarning, match="plain_pytorch has changed since"):
        load_model(tmp_path, ["plain_pytorch"])
