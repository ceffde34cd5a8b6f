"""The arguments `samples` and `layers` of the user's aggregators."""

import pytest
import torch
from safetensors.torch import load_file

from kuiper.errors import SpecError
from tests.support import layerwise
from tests.support.simulating import simulate


def mine(name, **keys):
    return {"_target_": f"{layerwise.__name__}.{name}", **keys}


COHORT = {"clients_per_round": 4, "overcommit": 1, "local_epochs": 1}
JOB = {"algorithm": {"fedavg": COHORT}, "num_workers": 4, "rounds": 3, "batch_size": 4, "model": mine("net"), "buffers": "aggregate",
       "dataset": {"synthetic": {"samples": 80, "test_samples": 32, "features": 8, "classes": 3}}, "partition": mine("sized"), "self_check": False, "optimizer": "sgd"}
STEPS = {"rounds": None, "steps": 4}


def trained(folder, left_out=("running_mean", "running_var"), **changes):
    """Return the parameters that a job ends with. No aggregator but `average` gets the running statistics."""
    simulate(folder, JOB | changes, allow=[layerwise.__name__])
    return {name: each for name, each in load_file(folder / "ps" / "model.safetensors").items() if not name.endswith(left_out)}


JOBS = {
    "fedavg": {},
    "uniform": {"algorithm": {"fedavg": COHORT | {"weighting": "uniform"}}},
    "cohorts": {"algorithm": {"fedavg": {"clients_per_round": 2, "local_steps": 2}}, "devices": "lognormal"},
    "fednova": {"algorithm": {"fednova": COHORT}},
    "scaffold": {"algorithm": {"scaffold": COHORT | {"weighting": "samples"}}},
    "private tensors": {"algorithm": {"fedbn": COHORT}, "client_holdout": 0.25},
    "flags": STEPS | {"algorithm": "parameter_server", "unused_parameters": "skip"},
    "diloco": STEPS | {"algorithm": {"diloco": {"local_steps": 2}}},
    "gossip": STEPS | {"algorithm": "robust_gossip", "topology": "ring"},
}


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("changes", JOBS.values(), ids=JOBS)
def test_a_weighted_mean_of_each_layer_equals_average(changes, tmp_path):
    own = trained(tmp_path / "own", (), **changes, aggregator=mine("mean"))
    torch.testing.assert_close(own, trained(tmp_path / "built-in", (), **changes, aggregator="average"), rtol=1e-4, atol=1e-4)


def test_under_fedbuff_the_weighted_sum_over_the_buffer_equals_average(tmp_path):
    changes = {"algorithm": {"fedbuff": {"buffer": 2, "concurrency": 4, "local_steps": 2}}, "devices": "lognormal"}
    own = trained(tmp_path / "own", (), **changes, aggregator=mine("over_buffer"))
    torch.testing.assert_close(own, trained(tmp_path / "built-in", (), **changes, aggregator="average"), rtol=1e-4, atol=1e-4)


def test_a_class_gets_samples_behind_a_pre_aggregator_that_keeps_the_senders(tmp_path):
    own = trained(tmp_path / "own", aggregator=mine("Mean"), pre_aggregator={"clip": {"c": 1e6}})
    torch.testing.assert_close(own, trained(tmp_path / "built-in"))


def test_layers_locate_each_value_of_the_model(tmp_path):
    own, mean, expected = (trained(tmp_path / name, rounds=1, aggregator=mine(name)) for name in ("first_channel", "inputs_named_samples", "nothing"))
    assert not torch.isclose(mean["1.weight"], expected["1.weight"]).any()
    expected["1.weight"][:, 0] = mean["1.weight"][:, 0]
    torch.testing.assert_close(own, expected)


def test_a_searching_attack_sees_all_layers_and_its_own_samples_last(tmp_path, capsys):
    trained(tmp_path, rounds=1, aggregator=mine("mean"), model=mine("net", width=400), attack="optimal_ipm", num_byzantine=1, byzantine=[1])
    calls = [line.split()[1:] for line in capsys.readouterr().out.splitlines() if line.startswith("samples ")]
    assert {tuple(map(int, each)) for each in calls} == {(8, 16, 24, 32), (8, 24, 32, 16)}


@pytest.mark.parametrize("aggregator", [mine("inputs_named_samples"), mine("settings_of_those_names", samples=3, layers=3), mine("fixed_sizes")])
def test_other_parameters_of_these_names_keep_their_meaning(aggregator, tmp_path):
    torch.testing.assert_close(trained(tmp_path / "own", aggregator=aggregator), trained(tmp_path / "built-in", **JOBS["uniform"]))


@pytest.mark.parametrize(("changes", "words"), [
    ({"aggregator": mine("mean"), "pre_aggregator": "bucketing"}, "pre_aggregator.*bucketing.*`samples`"),
    (STEPS | {"aggregator": mine("mean"), "algorithm": {"diloco": {"local_steps": 2, "fragments": 2}}}, "aggregator.*`layers`.*fragments"),
])
def test_an_aggregator_that_cannot_know_its_inputs_stops_with_the_remedy(changes, words, tmp_path):
    with pytest.raises(SpecError, match=f"(?s){words}"):
        trained(tmp_path, **changes)


def without_zeros(updates, f):
    """Fail on an update of zeros, as the clustering of normalized updates does."""
    print("aggregated")
    assert updates.norm(dim=1).all()
    return updates.mean(0)


@pytest.mark.parametrize(("changes", "calls"), [({}, 3), (STEPS | {"algorithm": "parameter_server"}, 4), (JOBS["diloco"], 2), ({"clock": "wall"}, 3)])
def test_an_aggregator_of_the_user_gets_only_the_real_updates(changes, calls, tmp_path, capsys):
    simulate(tmp_path, JOB | changes | {"aggregator": {"_target_": f"{__name__}.without_zeros"}}, allow=[__name__, layerwise.__name__])
    assert capsys.readouterr().out.split().count("aggregated") == calls
