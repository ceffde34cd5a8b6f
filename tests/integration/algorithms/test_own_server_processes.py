"""With the user's server step and messages, real processes equal a simulation."""

import pytest

from tests.support import forked
from tests.support.jobs import events, trajectory, write_spec
from tests.support.simulating import simulate

ALLOW = ["tests.laws"]


def fn(name):
    return {"_target_": f"tests.laws.own_servers.{name}"}


JOB = {"num_workers": 5, "dataset": {"_target_": "tests.laws.own_steps.data"}, "model": {"_target_": "tests.laws.own_steps.net", "norm": True},
       "batch_size": 8, "rounds": 3, "eval_interval": 2, "clock": "virtual", "self_check": False, "aggregator": "median", "num_byzantine": 1,
       "local_update": fn("client"), "server_update": fn("server"), "evaluate": fn("telling"), "primary_metric": "top_1"}
JOBS = {
    # Some processes host none of a round's clients, and the slowest client does not count.
    "a message per client": {"algorithm": {"local_only": {"clients_per_round": 3, "local_steps": 2}}, "server_message": fn("message_for"),
                             "attack": "sign_flip", "client_holdout": 0.25, "scored_clients": 2, "devices": "lognormal"},
    "trees of varying size": {"algorithm": {"fedavg": {"clients_per_round": 3, "local_steps": 2}}, "local_update": fn("varying_client"),
                              "server_message": fn("message"), "attack": "ipm", "devices": "lognormal", "evaluate": None},
    "clients with their own data": {"algorithm": {"fedavg": {"clients_per_round": 5, "local_steps": 2}}, "server_message": fn("message"), "clock": "wall",
                                    "attack": "ipm", "dataset": None, "client_dataset": fn("own_data"), "evaluate": fn("without_state"), "compressor": "qsgd"},
}


@pytest.mark.parametrize("name", JOBS)
def test_real_processes_equal_a_simulation(tmp_path, name):
    conf = {key: value for key, value in (JOB | JOBS[name]).items() if value is not None}
    simulated = simulate(tmp_path / "simulated", conf, allow=ALLOW)
    real = forked.follow(write_spec(tmp_path, "real", conf, 3, allow=ALLOW))
    assert trajectory(real) == trajectory(simulated)
    names = ("server_norm", "server_rejected", "train_pulled", *(("clock", "bytes_in", "bytes_out") if conf["clock"] == "virtual" else ()))
    steps = [[[step.get(name) for name in names] for step in events(each, "step")] for each in (real, simulated)]
    assert steps[0] == steps[1]
