"""`train_step: lightning` against Lightning's own Trainer."""

import logging
import tempfile
import warnings
from pathlib import Path

import numpy as np
import pytest
import torch
from torch.utils.data import DataLoader, default_collate

from kuiper import random
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import SpecError
from kuiper.runtime.process import Process
from kuiper.tasks.ready_steps import lightning
from tests.laws import lightning_modules as mine
from tests.laws.own_jobs import weights
from tests.support.building import PartBuilder
from tests.support.jobs import events, write_spec

EPOCHS, PER_EPOCH = 4, mine.STEPS_PER_EPOCH


class Job:
    """A simulated job of one worker, and a Trainer on the same batches."""

    def __init__(self, folder, name, conf=(), /, **arguments):
        self._folder, self._make = Path(tempfile.mkdtemp(dir=folder)), lambda: getattr(mine, name)(**arguments)
        conf = {"algorithm": "parameter_server", "num_workers": 1, "dataset": {"_target_": f"{mine.__name__}.points"},
                "model": {"_target_": f"{mine.__name__}.{name}", **arguments}, "train_step": "lightning", "batch_size": mine.BATCH_SIZE,
                "steps": EPOCHS * PER_EPOCH, "eval_interval": PER_EPOCH, "eval_batch_size": 4, "self_check": False, **dict(conf)}
        self._config = compose(load(write_spec(self._folder, "lit", conf, 0, allow=[mine.__name__]), [], simulate=True), True, "run")

    def run(self):
        (self._folder / "ps").mkdir()
        process = Process(self._config, self._folder, 0)
        with process.recorder:
            process.run()
        return self._folder

    def fit(self):
        builder, data = PartBuilder(self._config), mine.points()
        indices = builder.batches().indices

        class Epoch:
            def __len__(self):
                return PER_EPOCH

            def __iter__(self):
                numbers = range(trainer.current_epoch * PER_EPOCH + 1, (trainer.current_epoch + 1) * PER_EPOCH + 1)
                return (default_collate([data["train"][index] for index in indices(np.array([0]), number)[0]]) for number in numbers)

        random.seed_torch(1, "initial weights")
        model = self._make()
        with warnings.catch_warnings(action="ignore"):
            trainer = mine.lightning.Trainer(max_epochs=self._config["conf"]["steps"] // PER_EPOCH, accelerator="cpu", logger=False, num_sanity_val_steps=0,
                                             enable_checkpointing=False, enable_progress_bar=False, enable_model_summary=False, default_root_dir=self._folder)
            trainer.fit(model, Epoch(), DataLoader(data["validation"], 4))
        return model, trainer.callback_metrics

    def assert_like_trainer(self, loss="val_loss"):
        run_dir, (model, logged) = self.run(), self.fit()
        torch.testing.assert_close(weights(run_dir), dict(model.state_dict()))
        assert events(run_dir, "evaluation")[-1]["loss"] == pytest.approx(logged[loss].item(), rel=1e-5)
        return run_dir, logged


def messages(caplog, level=logging.WARNING):
    return [each.getMessage() for each in caplog.records if each.name.startswith("kuiper") and each.levelno == level]


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("form", mine.FORMS)
def test_each_form_of_configure_optimizers_trains_as_under_a_trainer(form, tmp_path, caplog):
    Job(tmp_path, "Net", form=form).assert_like_trainer()
    assert not messages(caplog)


@pytest.mark.parametrize(("form", "says"), list(zip(mine.WARNED, ["ignores too: scheduler;", "ignores too: intervall;", "never steps"])))
def test_what_a_trainer_ignores_is_reported_once(form, says, tmp_path, caplog):
    Job(tmp_path, "Net", form=form).assert_like_trainer()
    [message] = messages(caplog)
    assert says in message


@pytest.mark.parametrize("form", mine.REFUSED)
def test_what_a_trainer_refuses_is_refused(form, tmp_path):
    job = Job(tmp_path, "Net", form=form)
    with pytest.raises((RuntimeError, mine.lightning.pytorch.utilities.exceptions.MisconfigurationException)):
        job.fit()
    with pytest.raises(SpecError, match="configure_optimizers"):
        job.run()


@pytest.mark.parametrize(("arguments", "source"), [
    ({"returns": "accuracy"}, "val_loss that validation_step logs"),
    ({"returns": "predictions"}, "val_loss that validation_step logs"),
    ({"returns": "dict", "name": "Loss/val"}, "Loss/val that validation_step logs"),
    ({"returns": "predictions", "metric": True}, "val_loss that validation_step logs"),
    ({"returns": "loss", "name": "nll"}, "loss that validation_step returns"),
])
def test_the_test_loss_is_the_logged_one(arguments, source, tmp_path, caplog):
    caplog.set_level(logging.INFO, "kuiper.inferred")
    Job(tmp_path, "Validating", **arguments).assert_like_trainer(arguments.get("name", "val_loss"))
    [message] = [each for each in messages(caplog, logging.INFO) if "test loss" in each]
    assert f"the test loss is the {source}" in message


def test_logged_metrics_average_to_the_trainers_value_for_an_epoch(tmp_path):
    run_dir, logged = Job(tmp_path, "Measuring").assert_like_trainer()
    for name in ("called", "updated", "micro", "f1"):
        assert np.mean([line[f"train_{name}"] for line in events(run_dir, "step")[-PER_EPOCH:]]) == pytest.approx(logged[name].item(), rel=1e-5)


def test_metrics_hold_nothing_of_other_nodes(tmp_path):
    for line in events(Job(tmp_path, "Measuring", {"num_workers": 3, "self_check": True}).run(), "step"):
        assert line["train_held"] == 2
        assert (line["train_updated"], line["train_f1"]) == pytest.approx((line["loss"], line["train_right"]))


def test_only_numbers_are_passed_on():
    found = lightning(mine.Measuring(), mine.points()["train"][:4], 1)
    assert "logits" not in found and found["size"] == 4
    assert [name for name, value in found.items() if getattr(value, "requires_grad", False)] == ["loss"]


def test_a_batch_is_skipped_as_under_a_trainer(tmp_path, caplog):
    Job(tmp_path, "Skipping", {"steps": PER_EPOCH}).assert_like_trainer()
    [message] = messages(caplog)
    assert "returned None" in message


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize(("name", "arguments"), [
    ("WarmingUp", {"counter": "current_epoch"}),
    ("WarmingUp", {"counter": "global_step"}),
    ("Configuring", {"lazily": True}),
])
def test_counters_advance_as_under_a_trainer(name, arguments, tmp_path, caplog):
    properties = dict(vars(mine.lightning.LightningModule))
    Job(tmp_path, name, {"self_check": True}, **arguments).assert_like_trainer()
    assert not messages(caplog)
    assert vars(mine.lightning.LightningModule) == properties


def test_a_round_is_an_epoch_and_has_no_global_step(tmp_path, caplog):
    federated = {"algorithm": {"fedavg": {"local_steps": PER_EPOCH}}, "steps": None, "rounds": EPOCHS, "optimizer": "sgd", "self_check": True}
    rounds = Job(tmp_path, "WarmingUp", federated, counter="current_epoch").run()
    steps = Job(tmp_path, "WarmingUp", {"optimizer": "sgd"}, counter="current_epoch").run()
    torch.testing.assert_close(weights(rounds), weights(steps))
    assert not messages(caplog)
    Job(tmp_path, "Reading", federated, attribute="global_step").run()
    [message] = messages(caplog)
    assert "global_step stays 0" in message


def test_using_the_trainer_gives_a_remedy_that_works(tmp_path):
    with pytest.raises(SpecError, match="(?s)uses self.trainer.*set `optimizer` and `schedule`"):
        Job(tmp_path, "Configuring", lazily=False).run()
    assert events(Job(tmp_path, "Configuring", {"optimizer": "sgd", "schedule": "cosine"}, lazily=False).run(), "step")
    batch = mine.points()["train"][:4]
    with pytest.raises(SpecError, match="(?s)uses self.trainer.*self.current_epoch"):
        lightning(mine.Reading("trainer"), batch, 3)
    assert lightning(mine.Reading("trainer", guarded=True), batch, 3)["loss"] > 0


def test_a_plateau_scheduler_needs_a_server(tmp_path):
    with pytest.raises(SpecError, match="needs a server"):
        Job(tmp_path, "Net", {"algorithm": "d_psgd", "topology": "ring", "num_workers": 3}, form="plateau").run()
