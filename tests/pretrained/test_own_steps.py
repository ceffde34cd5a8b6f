"""The ready-made steps train real models of transformers, torchvision and Lightning as their own loops do."""

import importlib
import sys
from pathlib import Path

import numpy as np
import pytest
import torch
from safetensors.torch import load_file
from torch.nn import functional as F
from torch.utils.data import DataLoader, default_collate

from kuiper import random
from kuiper.boundary.seeding import seed_globals
from kuiper.runtime.trial import trial
from tests.pretrained.jobs import builder, write_spec
from tests.support.jobs import events
from tests.support.simulating import simulate

STEPS = 6
SGD = {"_target_": "torch.optim.SGD", "lr": 0.05}


@pytest.fixture
def mine(hf, monkeypatch):
    monkeypatch.setattr(sys, "path", [str(Path(__file__).parent), *sys.path])
    return importlib.import_module("real_models")


def own(name, **arguments):
    return {"_target_": f"real_models.{name}", **arguments}


def run(folder, data, **conf):
    """Simulate one worker. Return its run directory, and the batches that it drew from `data`."""
    conf |= {"allow": ["real_models"], "num_workers": 1, "steps": STEPS, "buffers": "aggregate"}
    run_dir, built = simulate(spec=write_spec(folder, **conf)), builder(folder, **conf)
    indices = built.learner().batches.indices(np.array([0]), 1, STEPS).reshape(STEPS, -1)
    return run_dir, [data.get("collate_fn", default_collate)([data["train"][index] for index in row]) for row in indices]


def initial(make, *arguments):
    random.seed_torch(1, "initial weights")
    return make(*arguments)


def train(model, batches, loss):
    optimizer = torch.optim.SGD(model.parameters(), SGD["lr"])
    for step, batch in enumerate(batches, 1):
        seed_globals(int(random.keys(1, "dropout", 0, step)))
        optimizer.zero_grad()
        loss(batch).backward()
        optimizer.step()


def assert_saved(run_dir, model):
    saved, expected = ({name: tensor for name, tensor in state.items() if "num_batches_tracked" not in name}
                       for state in (load_file(run_dir / "ps" / "model.safetensors"), model.state_dict()))
    torch.testing.assert_close(saved, expected, rtol=0, atol=1e-5)


@pytest.mark.parametrize("name, dataset, arguments, shift", [
    ("gpt2", "texts", {}, 1),
    ("t5", "translations", {}, 0),
    ("t5", "translations", {"copy": True}, 0),
], ids=["gpt2", "t5", "t5 whose labels equal its inputs"])
def test_a_language_model_with_its_stock_collator(name, dataset, arguments, shift, mine, tmp_path):
    data = getattr(mine, dataset)(**arguments)
    run_dir, batches = run(tmp_path, data, model=own(name), dataset=own(dataset, **arguments), optimizer=SGD,
                           train_step="model_loss", task="language")
    model = initial(getattr(mine, name))
    train(model, batches, lambda batch: model(**batch).loss)
    assert_saved(run_dir, model)
    batch = data["collate_fn"](data["test"])
    outputs, labels = model.eval()(**batch), batch["labels"][:, shift:]
    logits, counted = outputs.logits[:, : labels.shape[1]], labels != -100
    scores = events(run_dir, "evaluation")[-1]
    assert not counted.all()
    assert scores["perplexity"] == pytest.approx(F.cross_entropy(logits[counted], labels[counted]).exp().item(), rel=1e-4)
    assert scores["loss"] == pytest.approx(outputs.loss.item(), rel=1e-4)


def test_perplexity_leaves_out_negative_targets(mine, tmp_path):
    data = mine.padded()
    run_dir, batches = run(tmp_path, data, model=own("NanoGPT"), dataset=own("padded"), optimizer=SGD, train_step="model_loss", task="language")
    model = initial(mine.NanoGPT)
    train(model, batches, lambda batch: model(*batch)[1])
    assert_saved(run_dir, model)
    assert events(run_dir, "evaluation")[-1]["perplexity"] == pytest.approx(model(*data["test"].tensors)[1].exp().item(), rel=1e-4)


def test_a_detection_model_with_lists_of_targets(mine, tmp_path):
    data = mine.scenes()
    run_dir, batches = run(tmp_path, data, model=own("detector"), dataset=own("scenes"), optimizer=SGD, train_step="model_loss")
    model = initial(mine.detector)
    train(model, batches, lambda batch: sum(model(*batch).values()))
    assert_saved(run_dir, model)
    model.backbone.eval()
    losses = model(*data["collate_fn"](data["test"]))
    assert events(run_dir, "evaluation")[-1]["loss"] == pytest.approx(sum(losses.values()).item(), rel=1e-4)
    last = events(run_dir, "step")[-1]
    assert last["loss"] == pytest.approx(sum(last[f"train_{name}"] for name in losses), rel=1e-4)


@pytest.mark.filterwarnings("ignore:::lightning")
@pytest.mark.parametrize("interval", ["step", "epoch"])
def test_a_lightning_module_follows_its_trainer(interval, mine, tmp_path):
    data = mine.points()
    conf = {"model": own("Lit", interval=interval), "dataset": own("points"), "train_step": "lightning", "optimizer": None}
    run_dir, batches = run(tmp_path, data, **conf)

    class Epochs:
        """Two batches per epoch, in the job's order."""

        def __len__(self):
            return 2

        def __iter__(self):
            return iter(batches[2 * trainer.current_epoch :][:2])

    model = initial(mine.Lit, interval)
    trainer = mine.L.Trainer(max_epochs=STEPS // 2, accelerator="cpu", logger=False, enable_checkpointing=False,
                             enable_progress_bar=False, enable_model_summary=False, default_root_dir=tmp_path)
    trainer.fit(model, Epochs(), DataLoader(data["test"], 5))
    assert_saved(run_dir, model)
    logged, last = trainer.callback_metrics, events(run_dir, "step")[-1]
    assert events(run_dir, "evaluation")[-1]["loss"] == pytest.approx(logged["val_loss"].item(), rel=1e-4)
    for ours, theirs in (("loss", "train_loss"), ("train_size", "train_size"), ("train_accuracy", "train_accuracy")):
        assert last[ours] == pytest.approx(logged[theirs].item(), rel=1e-4)


def test_several_validation_losses_without_a_total_are_refused(mine, tmp_path):
    conf = {"model": own("Lit", interval="step", logged_as="ce_loss"), "dataset": own("points"), "train_step": "lightning"}
    [problem] = trial(builder(tmp_path, allow=["real_models"], **conf).config)["problems"]
    assert "several losses (l2_loss, ce_loss)" in problem["message"]
