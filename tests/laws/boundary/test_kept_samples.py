"""A dataset that a client keeps is poisoned in exactly the rounds of the backdoor."""

import pytest

from kuiper.runtime.cores import Cores
from tests.laws import kept_samples as mine
from tests.support.simulating import simulate, ungrouped

ROUNDS, ATTACKER = 4, 1
WINDOWS = {"late": ({"start": 2, "end": 3}, {2, 3}), "early": ({"end": 2}, {1, 2})}
ALGORITHMS = {
    "fedavg": {"algorithm": {"fedavg": {"local_steps": 1, "clients_per_round": 3}}, "rounds": ROUNDS},
    "gossip": {"algorithm": {"d_psgd": {"local_steps": 1}}, "topology": "ring", "rounds": ROUNDS},
    "server": {"algorithm": "parameter_server", "steps": ROUNDS},
}


def own(name, **arguments):
    return {"_target_": f"{mine.__name__}.{name}", **arguments}


def run(folder, window, algorithm="fedavg", more=None, options=None, **client):
    key, name = ("train_step", "Step") if algorithm == "server" else ("local_update", "Client")
    attack = {"backdoor": {"target": mine.TARGET, "fraction": 1.0, "patches": [[0, 0, 2, 1]], **WINDOWS[window][0]}}
    conf = {"num_workers": 3, "num_byzantine": 1, "byzantine": [ATTACKER], "f": 0, "attack": attack, "dataset": own("data"),
            "model": own("net"), "task": "classification", "batch_size": 4, "checkpoint_interval": 1,
            key: own(name, report=str(folder / "report"), **client)}
    with ungrouped():
        simulate(folder / "run", conf | ALGORITHMS[algorithm] | (more or {}), **(options or {}), allow=["tests.laws"])
    calls = {(node, step): is_poisoned for node, step, is_poisoned in (map(int, line.split()) for line in (folder / "report").open())}
    return {call for call, is_poisoned in calls.items() if is_poisoned}  # The last call of a step is the real one.


def expected(window):
    return {(ATTACKER, step) for step in WINDOWS[window][1]}


@pytest.mark.quick("loader-late")
@pytest.mark.parametrize("window", WINDOWS)
@pytest.mark.parametrize("way", mine.KEEPING)
def test_every_way_of_keeping_follows_the_backdoor(way, window, tmp_path):
    assert run(tmp_path, window, way=way) == expected(window)


@pytest.mark.parametrize("window", WINDOWS)
@pytest.mark.parametrize("route", ["gossip", "server", "batches", "copies", "pool"])
def test_every_route_follows_the_backdoor(route, window, tmp_path):
    arguments = {
        "batches": {"source": "batches"},
        "copies": {"more": {"own_samples": False}},
        "pool": {"more": {"pool": 2}, "options": {"pool": Cores(1)}},
    }.get(route, {"algorithm": route})
    assert run(tmp_path, window, way="loader", **arguments) == expected(window)


@pytest.mark.parametrize("window", WINDOWS)
def test_a_loader_from_a_checkpoint_follows_the_backdoor(window, tmp_path):
    before = run(tmp_path, window, way="loader", options={"pause_at": 1})
    after = run(tmp_path, window, way="loader", options={"resume": True})  # Its trial calls repeat step 1.
    assert {call for call in before if call[1] == 1} | {call for call in after if call[1] > 1} == expected(window)
