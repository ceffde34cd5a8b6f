"""The first changes that users make to a spec work as written."""

import pytest

from kuiper import registry
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.spec.schema import LENGTHS, InvalidSpec

FEDERATED = [name for name, algorithm in registry.table("algorithm").items() if "_cohort_" in algorithm]


def spec(**conf):
    return {"job_name": "demo", "mode": "simulate", "job_conf": {"num_workers": 4, "dataset": "digits", "model": "mlp", "client_holdout": 0.25, **conf}}


@pytest.mark.parametrize("name", FEDERATED)
def test_the_default_cohort_is_at_most_all_clients(name):
    declared = registry.table("algorithm")[name]
    for clients, cohort in ((4, 4), (30, 30 if name == "local_only" else 10)):
        algorithm = compose(load(spec(algorithm=name, rounds=2, num_workers=clients)))["conf"]["algorithm"]
        assert algorithm[declared["_cohort_"]] == cohort and algorithm.get("concurrency", 0) <= clients
    with pytest.raises(InvalidSpec, match="is 10, and num_workers is 4"):
        compose(load(spec(algorithm={name: {declared["_cohort_"]: 10}}, rounds=2)))


@pytest.mark.parametrize("typed, lengths", [
    ({"arguments": ["steps=20"]}, [{"steps": 20}]),
    ({"overrides": ["steps=20"]}, [{"steps": 20}]),
    ({"arguments": ["steps=20", "~epochs"]}, [{"steps": 20}]),
    ({"overrides": ["steps=20", "steps=null"]}, [{"epochs": 1}]),
    ({"axes": ["steps=5,6"]}, [{"steps": 5}, {"steps": 6}]),
    ({"arguments": ["steps=5,6"], "multirun": True}, [{"steps": 5}, {"steps": 6}]),
    ({"arguments": ["algorithm=fedavg", "rounds=3"]}, [{"rounds": 3}]),
], ids=range(7))
def test_a_length_on_the_command_line_replaces_that_of_the_file(typed, lengths):
    confs = [compose(one)["conf"] for one in load(spec(algorithm="parameter_server", epochs=1), **typed).each()]
    assert [{key: conf[key] for key in LENGTHS if conf[key] is not None} for conf in confs] == lengths


def test_one_text_is_one_setup_command():
    written = spec(algorithm="parameter_server", steps=2) | {"setup_commands": "conda activate fl"}
    assert load(written).setup_commands == ["conda activate fl"]
