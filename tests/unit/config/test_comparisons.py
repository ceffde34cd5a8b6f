"""`check` refuses a study whose table would mislead, or could not be made."""

import pytest

import kuiper
from kuiper.spec.schema import InvalidSpec
from tests.support.jobs import write_spec

CODE = """
def own_loader(model, batches, local_data, value=0):
    return list(local_data)

class OwnLoader:
    def __call__(self, model, batches, local_data):
        return list(local_data)

def given_batches(model, batches):
    return list(batches)
"""
CONF = {"algorithm": "fedavg", "num_workers": 4, "dataset": "digits", "model": "mlp", "rounds": 1}


@pytest.fixture
def check(tmp_path):
    (tmp_path / "clients.py").write_text(CODE)
    return lambda keys, grid: kuiper.check(write_spec(tmp_path, "job", CONF | keys, 0, mode="simulate", allow=["clients"], study={"grid": grid}))


@pytest.mark.parametrize("key", ["batch_size", "algorithm.local_epochs", "algorithm.local_steps"])
@pytest.mark.parametrize("function", ["own_loader", "OwnLoader"])
def test_an_axis_that_the_local_update_ignores_is_refused(function, key, check):
    with pytest.raises(InvalidSpec, match=f"varies {key}.*clients.{function}"):
        check({"local_update": {"_target_": f"clients.{function}"}}, {key: [2, 8]})


@pytest.mark.parametrize("function", [{"_target_": "clients.given_batches"}, {"_target_": "clients.own_loader", "value": "${batch_size}"}], ids=str)
def test_an_axis_that_reaches_the_local_update_is_accepted(function, check):
    assert len(check({"local_update": function}, {"batch_size": [2, 8]})) == 2


@pytest.mark.parametrize("answer", [{"primary_metric": "nodes_mean"}, {"client_holdout": 0.25}], ids=str)
def test_methods_with_different_primary_metrics_are_refused_before_they_run(answer, check):
    grid = {"algorithm": ["fedavg", "ditto"]}
    with pytest.raises(InvalidSpec, match="others that score only the server's model"):
        check({"partition": "natural"}, grid)
    assert len(check({"partition": "natural"} | answer, grid)) == 2
