"""Personalised methods against a plain PyTorch loop, their laws, and scores on the held-out samples of clients."""

import copy
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from safetensors.torch import load_file
from torch.nn.functional import cross_entropy

from kuiper.algorithms.federated.ditto import PERSONAL, Ditto
from kuiper.analysis.runs import load_runs
from kuiper.config.compose import compose, problems
from kuiper.config.load import load
from kuiper.data.client_holdout import split_shards
from kuiper.errors import SpecError
from kuiper.optim import SGD
from kuiper.record import checkpoint
from kuiper.runtime.build.optimizer import count_steps
from kuiper.runtime.trial import trial
from tests.support import forked
from tests.support.building import PartBuilder
from tests.support.jobs import events, write_spec
from tests.support.quadratics import ALL, Quadratics
from tests.support.resuming import forget_last_checkpoint, load_checkpoint
from tests.support.simulating import simulate

N, ROUNDS, STEPS, LR = 12, 4, 2, 0.1
ROUND = {"clients_per_round": 5, "overcommit": 1.0, "local_steps": STEPS}
CONF = {
    "num_workers": N, "rounds": ROUNDS, "batch_size": 6, "eval_interval": 2, "engine": "sequential", "client_holdout": 0.3,
    "dataset": {"synthetic": {"samples": 600, "test_samples": 60, "features": 5, "classes": 3, "noise": 2.0}},
    "partition": {"dirichlet": {"alpha": 0.5, "min_samples": 8}}, "model": {"mlp": {"hidden": [6]}},
    "optimizer": {"sgd": {"lr": LR, "momentum": 0.5}},
}
NORMALISED = {"model": {"mlp": {"hidden": [6], "norm": "batch"}}, "buffers": "aggregate"}
NODES = ("nodes_mean", "nodes_weighted_mean", "nodes_worst_decile", "nodes_worst", "nodes_scored")


def spec(folder: Path, name: str, options: dict | None = None, processes: int = 0, **conf: Any) -> Path:
    folder.mkdir(exist_ok=True)
    return write_spec(folder, "job", {**CONF, "algorithm": {name: ROUND | (options or {})}, **conf}, processes)


def config_of(path: Path) -> dict[str, Any]:
    return compose(load(path, simulate=True), True)


def scores(run: Path, *names: str) -> list[list[Any]]:
    return [[line[name] for name in names] for line in events(run, "evaluation")]


def private(run: Path) -> dict[str, torch.Tensor]:
    return {name: each for path in run.glob("*/private*.safetensors") for name, each in load_file(path).items()}


class Plain:
    """The job's data and initial model, with training and scoring in plain PyTorch."""

    def __init__(self, path: Path) -> None:
        builder = PartBuilder(config_of(path))
        learner = builder.learner()
        self.data, self.batches = learner.data, learner.batches
        self.initial = builder.module(self.data.shape, self.data.classes, {})
        used = [self.batches.indices(np.array([k]), 1, 100) for k in range(N)]  # several epochs
        self.held_out = [np.setdiff1d(shard, np.concatenate(used, 1)) for shard in builder.shards(self.data)]
        self.sizes = [len(np.unique(each)) for each in used]

    def train(self, model: torch.nn.Module, client: int, numbers: range, lr: float = LR, mu: float = 0.0, centre: Any = None) -> None:
        optimizer = torch.optim.SGD(model.train().parameters(), lr, 0.5)
        for number in numbers:
            index = self.batches.indices(np.array([client]), number).ravel()
            optimizer.zero_grad()
            penalty = sum(((w - centre[name]) ** 2).sum() for name, w in model.named_parameters()) if mu else 0
            (cross_entropy(model(self.data.train_x[index]), self.data.train_y[index]) + mu / 2 * penalty).backward()
            optimizer.step()

    def spread(self, models: list[torch.nn.Module]) -> list[Any]:
        hits = [model.eval()(self.data.train_x[own]).argmax(1) == self.data.train_y[own] for model, own in zip(models, self.held_out)]
        each = sorted(100 * one.double().mean().item() for one in hits)
        return [np.mean(each), 100 * torch.cat(hits).double().mean().item(), np.mean(each[:2]), each[0], N]

    def test_loss(self, model: torch.nn.Module) -> float:
        return cross_entropy(model.eval()(self.data.test_x), self.data.test_y).item()


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize(("name", "options", "conf", "kept"), [
    ("fedavg", {}, {}, ()),
    ("fedavg", {}, {"fine_tune_steps": 3, "fine_tune_lr": 0.3}, ()),
    ("fedper", {}, {}, ("3.",)),
    ("fedper", {"head": ["1.bias", "3"]}, {"engine": "batched", "fine_tune_steps": 2, "scores": ["client_models"]}, ("1.bias", "3.")),
    ("fedper", {"private_layers": 2}, NORMALISED, ("2.", "4.")),
    ("fedper", {"head": ["1", "2"]}, NORMALISED, ("1.", "2.")),
    ("fedper", {"head": ["2.weight", "2.bias", "4"]}, NORMALISED, ("2.weight", "2.bias", "4.")),
    ("fedper", {"head": ["*.running_*"]}, NORMALISED, ("2.running_",)),
    ("fedbn", {}, NORMALISED, ("2.",)),
    ("local_only", {}, NORMALISED, ("",)),
    ("ditto", {"proximal_mu": 0.7}, {}, ()),
    ("ditto", {"proximal_mu": 0.7}, NORMALISED | {"engine": "batched", "client_state_memory": 500}, ()),
])
def test_models_and_scores_equal_a_plain_loop(name: str, options: dict, conf: dict, kept: tuple[str, ...], tmp_path: Path) -> None:
    path = spec(tmp_path, name, options, **conf)
    run, plain = simulate(spec=path), Plain(path)
    floats = {key: each.clone() for key, each in plain.initial.state_dict().items() if each.is_floating_point()}
    shared = {key: each for key, each in floats.items() if not key.startswith(kept)}
    models, personal = ([copy.deepcopy(plain.initial) for _ in range(N)] for _ in range(2))
    for done, line in enumerate(events(run, "step")):
        numbers, total = range(done * STEPS + 1, (done + 1) * STEPS + 1), sum(plain.sizes[k] for k in line["clients"])
        for k in line["clients"]:
            models[k].load_state_dict(shared, strict=False)
            plain.train(models[k], k, numbers)
            if name == "ditto":
                plain.train(personal[k], k, numbers, mu=0.7, centre=shared)
        shared = {key: sum(models[k].state_dict()[key] * plain.sizes[k] / total for k in line["clients"]) for key in shared}

    server = copy.deepcopy(plain.initial)
    for model in (server, *models):
        model.load_state_dict(shared, strict=False)
    own, names = (personal, floats) if name == "ditto" else (models, floats.keys() - shared)
    trained = {k for line in events(run, "step") for k in line["clients"]}
    assert len(trained) < N
    torch.testing.assert_close({key: load_file(run / "ps/model.safetensors")[key] for key in shared}, shared)
    torch.testing.assert_close(private(run), {f"{k}/{key}": own[k].state_dict()[key] for k in trained for key in names})
    loss = np.mean([plain.test_loss(model) for model in (own if "scores" in conf else [server])])
    for k in range(N):
        plain.train(own[k], k, range(1, conf.get("fine_tune_steps", 0) + 1), conf.get("fine_tune_lr", LR))
    assert scores(run, "loss", *NODES)[-1] == pytest.approx([loss, *plain.spread(own)], rel=1e-5)


@pytest.mark.parametrize(("name", "conf"), [("local_only", {}), ("fedavg", {"fine_tune_steps": 4})])
def test_validation_scores_are_of_each_clients_model_on_its_own_classes(name: str, conf: dict, tmp_path: Path) -> None:
    """The server's model cannot rank settings: `local_only` never trains it, and fine-tuning does not change it."""
    path = spec(tmp_path, name, validation=0.1, **conf)
    run, plain = simulate(spec=path), Plain(path)
    saved, x, y, expected = private(run), plain.data.validation_x, plain.data.validation_y, []
    for k in range(N):
        model = copy.deepcopy(plain.initial)
        own = {key.partition("/")[2]: each for key, each in saved.items() if key.startswith(f"{k}/")}
        model.load_state_dict(load_file(run / "ps/model.safetensors") if conf else own, strict=False)
        plain.train(model, k, range(1, conf.get("fine_tune_steps", 0) + 1))
        shard = plain.data.train_y[np.unique(plain.batches.indices(np.array([k]), 1, 100))]
        weights = (shard.bincount(minlength=3) / len(shard) / y.bincount())[y]
        logits = model.eval()(x).detach()
        expected.append([100 * weights @ (logits.argmax(1) == y).float(), weights @ cross_entropy(logits, y, reduction="none")])
    sampling_error = 0.015
    assert scores(run, "validation_top_1", "validation_loss")[-1] == pytest.approx(np.mean(expected, 0), rel=sampling_error)


def test_peers_that_train_alone_are_scored_on_the_same_samples(tmp_path: Path) -> None:
    """With BatchNorm statistics from each peer's own training samples, also at a budget between two evaluations."""
    conf = {**CONF, "algorithm": "no_comm", "rounds": None, "steps": 5, "eval_interval": 5, "model": NORMALISED["model"], "buffers": "reestimate"}
    path = write_spec(tmp_path, "job", conf | {"devices": {"uniform": {"ms_per_sample": 1}}, "eval_at_time": [0.06]}, 0)
    run, plain = simulate(spec=path), Plain(path)
    assert [step for [step] in scores(run, "step")] == [0, 3, 5]
    for step, *found in scores(run, "step", *NODES)[1:]:
        models = [copy.deepcopy(plain.initial) for _ in range(N)]
        for k, model in enumerate(models):
            plain.train(model, k, range(1, step + 1))
            own = np.unique(plain.batches.indices(np.array([k]), 1, 100))
            torch.optim.swa_utils.update_bn([plain.data.train_x[own]], model)
        assert found == pytest.approx(plain.spread(models))


def test_methods_reduce_to_fedavg_and_to_training_alone(tmp_path: Path) -> None:
    def run(name: str, options: dict | None = None, **conf: Any) -> Path:
        dropout = {"mlp": {"hidden": [6], "dropout": 0.2}}
        return simulate(spec=spec(tmp_path / f"{name} {len(conf)}", name, options, model=dropout, **conf))

    everything, fedavg = ("digest", "loss", *NODES), run("fedavg")
    assert scores(run("fedper", {"private_layers": 0}), *everything) == scores(fedavg, *everything)
    assert scores(run("fedbn"), *everything) == scores(fedavg, *everything)
    tuned, ditto, alone = run("fedavg", fine_tune_steps=4), run("ditto", {"proximal_mu": 0}), run("local_only")
    for other in (tuned, ditto):
        assert scores(other, "digest", "loss") == scores(fedavg, "digest", "loss")
        assert scores(other, *NODES) != scores(fedavg, *NODES)
    assert scores(ditto, *NODES) == scores(alone, *NODES)
    assert all(torch.equal(each, private(alone)[name]) for name, each in private(ditto).items())
    assert events(ditto, "step")[-1]["clock"] == pytest.approx(2 * events(fedavg, "step")[-1]["clock"])


def test_ditto_reaches_its_fixed_point(tmp_path: Path) -> None:
    """The loss (v - c)^2 / 2 has the fixed point (c + lambda x) / (1 + lambda), and x is the mean of all c."""
    found, centres, root = [], np.array([0.0, 3.0, 9.0]), 0.5**0.5

    class Watching(Ditto):
        def train(self, row: torch.Tensor, nodes: np.ndarray, step: int, own: dict, **terms: Any) -> Any:
            found.append(own[PERSONAL][:, 0].tolist())
            return super().train(row, nodes, step, own, **terms)

    stage = Quadratics(tmp_path, xy=tuple((root, root * c) for c in centres.tolist()), changes={"optimizer": SGD(0.3), "steps": 12})
    stage.play(partial(Watching, **ALL, local_steps=5, proximal_mu=2.0))
    assert found[-1] == pytest.approx((centres + 2.0 * 4.0) / 3.0, abs=1e-4)


@pytest.mark.quick
def test_no_node_trains_on_a_sample_that_any_node_holds_out() -> None:
    """Shards of one and two samples, a copy of a shard, one that overlaps it, and one with repeated samples."""
    shards = [np.array([0]), np.array([1, 2]), np.arange(3, 43), np.arange(3, 43), np.arange(30, 70), np.arange(70, 90).repeat(3)]
    training, held_out = split_shards(shards, 0.25, seed=1)
    assert [len(each) for each in held_out] == [0, 1, 10, 10, 10, 5]
    assert not np.isin(np.concatenate(training), np.concatenate(held_out)).any()
    assert set(np.concatenate(training + held_out)) == set(range(90))
    assert all(np.isin(held, shard).all() for held, shard in zip(held_out, shards))
    assert held_out[2].tolist() == held_out[3].tolist() != split_shards(shards, 0.25, seed=2)[1][2].tolist()
    with pytest.raises(SpecError, match="no client has two samples"):
        split_shards(shards[:1], 0.25, seed=1)


def test_batch_norm_and_epochs_leave_held_out_samples_out(tmp_path: Path) -> None:
    conf = {**CONF, "algorithm": "all_reduce", "rounds": None, "epochs": 12, "model": NORMALISED["model"]}
    path = write_spec(tmp_path, "job", conf, 0)
    builder, plain = PartBuilder(config_of(path)), Plain(path)
    learner = builder.learner()
    before = learner.evaluate(learner.model.theta.clone())
    learner.data.train_x[np.concatenate(plain.held_out)] = 100.0
    assert learner.evaluate(learner.model.theta.clone()) == before
    assert count_steps(builder.settings, learner) == -(-sum(plain.sizes) // 6)


def test_scores_from_training_samples_are_refused_or_announced(tmp_path: Path) -> None:
    rng = np.random.default_rng(0)
    arrays = {"x": rng.normal(size=(48, 3)).astype("float32"), "y": np.arange(48) // 24, "clients": np.arange(48) % N}
    columns = ["a,b,c,label,client", *(",".join(map(str, [*x, y, k])) for x, y, k in zip(*arrays.values()))]
    (tmp_path / "train.csv").write_text("\n".join(columns))
    (tmp_path / "own.csv").write_text("\n".join(columns[:7]))
    (tmp_path / "nobody.csv").write_text("\n".join([columns[0], *(line + "x" for line in columns[1:7])]))

    def natural(test: str, name: str, **conf: Any) -> Path:
        table = {"train": str(tmp_path / "train.csv"), "test": str(tmp_path / test), "label": "label", "client": "client"}
        return spec(tmp_path / f"{name} {test}", name, dataset={"table": table}, partition="natural", client_holdout=0, **conf)

    assert scores(simulate(spec=natural("own.csv", "fedper")), "nodes_set", "nodes_scored")[-1] == ["test", 6]
    [problem] = trial(config_of(natural("nobody.csv", "ditto")))["problems"]
    assert (problem["key"], "no test samples" in problem["message"]) == ("client_holdout", True)
    path = natural("nobody.csv", "fedavg", scores=["nodes"])
    assert any("samples that they train on" in line for line in trial(config_of(path))["warnings"])
    simulate(path.parent / "run", spec=path)
    assert load_runs([path.parent / "run"], measure="nodes_mean")[0].measured.endswith("(training samples)")


@pytest.mark.quick
def test_the_mean_over_clients_is_the_primary_metric(tmp_path: Path) -> None:
    path = spec(tmp_path, "fedper", scored_clients=7)
    simulate(path.parent / "run", spec=path)
    [run] = load_runs([tmp_path / "run"])
    assert [[value, 7, "held_out"] for value in run.values] == scores(tmp_path / "run", "nodes_mean", "nodes_scored", "nodes_set")
    assert (run.score.label, run.score.unit) == ("client accuracy", "%")


COMBINED = {"aggregator": "median", "num_byzantine": 2, "attack": "ipm", "compressor": {"top_k": {"ratio": 0.3}},
            "selector": "oort", "devices": "lognormal", "clock": "virtual", "fine_tune_steps": 1, "rounds": 5}


def outcome(run: Path) -> list[Any]:
    return [scores(run, "step", "loss", "digest", *NODES), {name: each.tolist() for name, each in private(run).items()}]


def forget_after_round_2(run: Path) -> None:
    forget_last_checkpoint(run)
    for file in [*run.glob("*/checkpoint/4.checkpoint"), *run.glob("*/private.safetensors")]:
        file.unlink()


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("name", ["fedper", "ditto", "scaffold"])
def test_spilling_and_resuming_change_no_result(name: str, tmp_path: Path) -> None:
    expected = outcome(simulate(spec=spec(tmp_path / "memory", name, **COMBINED)))
    path = spec(tmp_path / "disk", name, client_state_memory=600, checkpoint_interval=2, **COMBINED)
    run = simulate(spec=path)
    assert outcome(run) == expected
    values, tensors = load_checkpoint(run / "ps/checkpoint/2.checkpoint")
    trained = sorted({client for line in events(run, "step")[:2] for client in line["clients"]})
    assert values["work"]["trained"] == trained and len(trained) < N
    assert {len(each) for key, each in tensors.items() if key.startswith("work.")} == {len(trained)}
    forget_after_round_2(run)
    assert outcome(simulate(run, spec=path, resume=True)) == expected


@pytest.mark.parametrize(("name", "conf"), [("ditto", COMBINED), ("fedbn", COMBINED | NORMALISED), ("local_only", {"rounds": 5})])
def test_processes_that_spill_and_resume_equal_the_simulation(name: str, conf: dict, tmp_path: Path) -> None:
    expected = outcome(forked.follow(spec(tmp_path / "one", name, **conf), simulate=True))
    job = forked.Forked(spec(tmp_path / "two", name, None, 2, client_state_memory=600, checkpoint_interval=2, **conf))
    assert outcome(job.succeeded()) == expected
    forget_after_round_2(job.run_dir)
    job.resume()
    assert outcome(job.run_dir) == expected


def test_a_checkpoint_with_a_row_for_every_client_resumes(tmp_path: Path) -> None:
    """Earlier releases wrote these. Clients that have not trained are left out of the next checkpoint."""
    path = spec(tmp_path, "scaffold", rounds=5, checkpoint_interval=2, compressor={"top_k": {"ratio": 0.3}})
    run = simulate(spec=path)
    expected, later = outcome(run), load_checkpoint(run / "ps/checkpoint/4.checkpoint")[0]["work"]["trained"]
    values, tensors = load_checkpoint(run / "ps/checkpoint/2.checkpoint")
    trained = torch.tensor(values["work"].pop("trained"))
    for name in [name for name in tensors if name.startswith("work.")]:
        tensors[name] = torch.zeros(N, tensors[name].shape[1]).index_copy(0, trained, tensors[name])
    checkpoint.save(run / "ps/checkpoint/2.checkpoint", values, tensors)
    forget_after_round_2(run)
    assert outcome(simulate(run, spec=path, resume=True)) == expected
    assert load_checkpoint(run / "ps/checkpoint/4.checkpoint")[0]["work"]["trained"] == later and len(later) < N


@pytest.mark.parametrize(("name", "options", "conf", "key"), [
    ("fedper", {}, {"client_holdout": 0}, "client_holdout"),
    ("fedavg", {}, {"client_holdout": 0, "fine_tune_steps": 5}, "client_holdout"),
    ("fedavg", {}, {"client_holdout": 1}, "client_holdout"),
    ("fedavg", {}, {"fine_tune_lr": 0.1}, "fine_tune_lr"),
    ("fedavg", {}, {"fine_tune_lr": 0.1, "fine_tune_steps": 2, "client_holdout": 0.25, "optimizer": {"sgd": {"lr": 0.0}}}, "fine_tune_lr"),
    ("fedavg", {}, {"allow_different_data": True}, "allow_different_data"),
    ("fedavg", {}, {"scores": ["client_models"]}, "scores"),
    ("fedavg", {}, {"client_state_memory": "much"}, "client_state_memory"),
    ("fedbn", {}, {"buffers": "reestimate"}, "buffers"),
    ("ditto", {"proximal_mu": -1}, {}, "algorithm.proximal_mu"),
    ("ditto", {}, {"save_model": "best"}, "save_model"),
    ("ditto", {}, {"eval_at_time": [1]}, "eval_at_time"),
    ("fedper", {}, {"scores": ["client_models", "confusion"]}, "scores"),
    ("local_only", {}, {"aggregator": "median"}, "aggregator"),
])
def test_bad_settings_are_refused_by_check(name: str, options: dict, conf: dict, key: str, tmp_path: Path) -> None:
    found = problems(load(spec(tmp_path, name, options, **conf), simulate=True), True)
    assert [problem.key for problem in found] == [f"job_conf.{key}"]


@pytest.mark.parametrize(("options", "message"), [({"head": ["fc"]}, "no layer 'fc'"), ({"private_layers": 2}, "local_only")])
def test_a_head_that_does_not_fit_the_model_is_refused(options: dict, message: str, tmp_path: Path) -> None:
    [problem] = trial(config_of(spec(tmp_path, "fedper", options)))["problems"]
    assert message in problem["message"] + problem["remedy"]


def test_a_fork_continues_an_earlier_run_whose_private_layers_shared_their_statistics(tmp_path: Path) -> None:
    config = config_of(spec(tmp_path, "fedper", {"private_layers": 2}, **NORMALISED))
    earlier = config | {"job": config["job"] | {"rules": "0.9.0"}}
    parent = simulate(tmp_path / "parent", config=earlier, pause_at=2)
    fork = simulate(tmp_path / "fork", config=earlier, parent=parent)
    by_name = simulate(spec=spec(tmp_path, "fedper", {"head": ["2.weight", "2.bias", "4"]}, **NORMALISED))
    assert scores(fork, *NODES)[-1] == scores(by_name, *NODES)[-1]
