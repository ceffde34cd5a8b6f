"""Processes that send one sum for all their clients: what moves, and that no bit of the run changes."""

from pathlib import Path

import numpy as np

from tests.support import forked
from tests.support.families import COMMON
from tests.support.jobs import events, trajectory, write_spec

CLIENTS, PROCESSES = 30, 3
CONF = {**COMMON, "model": "softmax", "num_workers": CLIENTS, "partition": {"dirichlet": {"alpha": 1.0}}, "rounds": 4,
        "algorithm": {"fedavg": {"clients_per_round": 12, "overcommit": 1.0, "local_steps": 3}}, "eval_interval": 2}
PARAMETERS = 64 * 10 + 10


def test_bytes_go_with_the_processes_and_not_with_the_clients(tmp_path: Path) -> None:
    simulated = forked.follow(write_spec(tmp_path, "a", CONF, 0), simulate=True)
    spread = forked.follow(write_spec(tmp_path, "b", CONF, PROCESSES))
    assert trajectory(spread) == trajectory(simulated)
    for step in events(spread, "step"):
        busy = len(np.unique(np.array(step["clients"]) * PROCESSES // CLIENTS))
        index = len(step["clients"]) * (4 + 2 * 8)  # an id, the loss and the number of samples of each
        assert step["bytes_in"] == busy * (32 + 8 * PARAMETERS) + index
        assert step["rows"] == 12 and not step["late"]
    assert all(step["bytes_in"] == 12 * (32 + 4 + 2 * 8 + 4 * PARAMETERS) for step in events(simulated, "step"))
