"""A `train_step` changes how a job on built-in data trains, and not what it scores."""

import pytest

from kuiper import registry
from kuiper._base.user_code import remedy
from kuiper.compat.changed_defaults import changed_default, has_old_defaults, stored_settings
from kuiper.config.compose import attempt
from kuiper.config.load import load
from kuiper.errors import SpecError
from tests.support.jobs import events, write_spec
from tests.support.simulating import simulate

STEP = {"train_step": {"_target_": "steps_of_task.step"}}
JOB = {"algorithm": "parameter_server", "num_workers": 2, "dataset": "digits", "model": "mlp", "steps": 2}
MODULE = """
from torch import nn
from torch.nn import functional as F

def step(model, batch):
    return F.cross_entropy(model(batch[0]), batch[1])

def reconstruct(model, batch):
    return F.mse_loss(model.decode(batch[0]), batch[0])

class Autoencoder(nn.Conv2d):
    def __init__(self):
        super().__init__(1, 1, 1)

    def decode(self, x):
        return self(x)

class WithoutForward(nn.Module):
    def __init__(self):
        super().__init__()
        self.decode = nn.Conv2d(1, 1, 1)
"""


@pytest.fixture(autouse=True)
def module(tmp_path, monkeypatch):
    (tmp_path / "steps_of_task.py").write_text(MODULE)
    monkeypatch.syspath_prepend(tmp_path)


def composed(folder, conf):
    return attempt(load(write_spec(folder, "job", JOB | conf, 0, allow=["steps_of_task"]), [], simulate=True), True)[0]


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("dataset", registry.table("dataset"))
def test_every_built_in_dataset_keeps_its_task(dataset, tmp_path):
    expected = registry.table("dataset")[dataset].get("_task_", "classification")
    assert composed(tmp_path, STEP | {"dataset": dataset})["task"]["_name_"] == expected


def test_the_plain_step_gives_the_accuracy_of_the_built_in_one(tmp_path):
    own, built_in = (events(simulate(tmp_path, spec=write_spec(tmp_path, name, JOB | conf, 0, allow=["steps_of_task"])), "evaluation")
                     for name, conf in (("own", STEP), ("built-in", {})))
    assert own[-1]["top_1"] == pytest.approx(built_in[-1]["top_1"])


@pytest.mark.parametrize("model", ["Autoencoder", "WithoutForward"])
def test_a_model_that_predicts_no_class_is_told_to_write_custom(model, tmp_path):
    conf = JOB | {"model": {"_target_": f"steps_of_task.{model}"}, "train_step": {"_target_": "steps_of_task.reconstruct"}}
    with pytest.raises((SpecError, NotImplementedError)) as raised:
        simulate(tmp_path / "default", conf, allow=["steps_of_task"])
    assert "`task: custom`" in f"{raised.value} {remedy(raised.value)}"
    assert events(simulate(tmp_path / "custom", conf | {"task": "custom"}, allow=["steps_of_task"]), "evaluation")[-1]["loss"] > 0


def test_a_stored_run_keeps_the_task_that_it_had(tmp_path):
    old, today = composed(tmp_path, STEP | {"task": "custom"}), composed(tmp_path, STEP)
    stored = {"job": {"rules": "0.12.0"}, "conf": old}
    assert has_old_defaults(stored) and composed(tmp_path, STEP | stored_settings(old, today)) == old
    assert "the default of task" in changed_default("task", stored, today, JOB | STEP)
