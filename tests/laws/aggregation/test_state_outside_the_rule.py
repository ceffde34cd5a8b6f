"""An aggregator that counts its calls in a global variable trains as one that counts them in `state`."""

import pytest
import torch
from safetensors.torch import load_file

from kuiper.errors import SpecError
from tests.support import counting_rules
from tests.support.simulating import simulate, ungrouped


def mine(name):
    return {"_target_": f"{counting_rules.__name__}.{name}"}


JOB = {"algorithm": "parameter_server", "num_workers": 5, "steps": 4, "batch_size": 4, "model": "mlp", "optimizer": "sgd",
       "dataset": {"synthetic": {"samples": 80, "test_samples": 32, "features": 8, "classes": 3}}}
JOBS = {
    "default": {},
    "BatchNorm": {"model": {"mlp": {"hidden": [6], "norm": "batch"}}, "buffers": "aggregate"},
    "a step that takes `step`": {"train_step": mine("train_step")},
    "attack": {"unused_parameters": "skip", "num_byzantine": 1, "attack": "sign_flip"},
    "search": {"num_byzantine": 1, "attack": {"optimal_ipm": {"evaluations": 8}}},
    "fedavg": {"algorithm": {"fedavg": {"clients_per_round": 5, "overcommit": 1, "local_steps": 2}}, "steps": None, "rounds": 4},
    "diloco": {"algorithm": {"diloco": {"local_steps": 2}}, "steps": 8, "unused_parameters": "skip"},
}
PLACES = {
    "aggregator": lambda name: {"aggregator": mine(f"mean_{name}")},
    "pre_aggregator": lambda name: {"aggregator": "median", "pre_aggregator": mine(f"rows_{name}")},
}


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("place", PLACES.values(), ids=PLACES)
@pytest.mark.parametrize("changes", JOBS.values(), ids=JOBS)
def test_only_the_steps_of_training_count(changes, place, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(counting_rules, "calls", 0)
    own, expected = (
        load_file(simulate(tmp_path / name, JOB | changes | place(name), allow=[counting_rules.__name__]) / "ps/model.safetensors")
        for name in ("with_global", "with_state")
    )
    assert counting_rules.calls == 4 and "your aggregator changes" not in caplog.text
    torch.testing.assert_close(own, expected, rtol=0, atol=0)


def test_a_search_is_refused_if_its_calls_cannot_be_undone(tmp_path, monkeypatch):
    monkeypatch.setattr(counting_rules, "factors", iter(range(1, 1000)))
    with pytest.raises(SpecError, match="factors") as error, ungrouped():
        simulate(tmp_path, JOB | JOBS["search"] | {"aggregator": mine("mean_with_iterator")}, allow=[counting_rules.__name__])
    assert error.value.key == "aggregator"


@pytest.mark.parametrize("attack", ["attack", "search"])
def test_state_that_changes_only_under_attack_and_has_the_size_of_the_model(attack, tmp_path, monkeypatch):
    monkeypatch.setattr(counting_rules, "kept", {})
    own, expected = (
        load_file(simulate(tmp_path / name, JOB | JOBS[attack] | {"aggregator": mine(name)}, allow=[counting_rules.__name__]) / "ps/model.safetensors")
        for name in ("history_with_global", "history_with_state")
    )
    torch.testing.assert_close(own, expected, rtol=0, atol=0)
