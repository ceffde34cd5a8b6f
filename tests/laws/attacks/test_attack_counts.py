"""A run records how many of the attackers' messages were altered, and says so if its attack missed."""

from pathlib import Path
from typing import Any

import pytest

from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.config.warnings import warnings
from kuiper.record import load_perf
from kuiper.results.caveats import caveats_in
from tests.support import forked
from tests.support.families import COMMON, FAMILIES
from tests.support.jobs import events, own_choice, write_spec
from tests.support.simulating import simulate

BASE = {"dataset": {"synthetic": {"samples": 200, "test_samples": 20}}, "model": "softmax", "batch_size": 4, "save_model": "none",
        "num_workers": 6, "num_byzantine": 2, "byzantine": [1, 2], "attack": "ipm", "f": 0, "seed": 3}
STEPS = BASE | {"steps": 4}
BACKDOOR = {"dataset": "digits", "attack": {"backdoor": {"patches": [[0, 0, 2, 1]], "start": 2, "end": 6, "every": 2}}}
NAMES = ("attack_messages", "attack_altered")


def fedbuff(buffer: int, **more: Any) -> dict[str, Any]:
    return BASE | {"algorithm": {"fedbuff": {"buffer": buffer, "concurrency": 6, "local_steps": 1}}, "selector": "random", "rounds": 12, **more}


def fedavg(clients: int, **more: Any) -> dict[str, Any]:
    return BASE | {"algorithm": {"fedavg": {"clients_per_round": clients, "overcommit": 1.0, "local_steps": 1}}, "selector": "random", "rounds": 12, **more}


def counts(run_dir: Path, prefix: str = "") -> list[tuple[int, ...]]:
    return [tuple(step.get(prefix + name, 0) for name in NAMES) for step in events(run_dir, "step")]


def digest(run_dir: Path) -> str:
    return events(run_dir, "evaluation")[-1]["digest"]


@pytest.mark.quick
def test_an_attack_that_gives_the_digest_of_none_has_missed(tmp_path: Path) -> None:
    attacked, honest = simulate(tmp_path / "a", fedbuff(1)), simulate(tmp_path / "b", fedbuff(1, attack="none"))
    assert digest(attacked) == digest(honest)
    sent = sum(step["clients"][0] in (1, 2) for step in events(attacked, "step"))
    assert caveats_in(attacked) == {"attack missed": f"ipm altered 0 of the {sent} accepted messages of Byzantine workers"}
    assert [events(attacked, "end")[0][name] for name in NAMES] == [sent, 0] and sent
    assert not caveats_in(honest) and NAMES[0] not in events(honest, "end")[0]


@pytest.mark.parametrize("conf", [fedbuff(2, byzantine=[0, 1], devices="lognormal", rounds=40), fedavg(2, rounds=40)], ids=["fedbuff", "fedavg"])
def test_an_omniscient_attack_misses_the_rounds_without_an_honest_client(conf: dict[str, Any], tmp_path: Path) -> None:
    run = simulate(tmp_path, conf)
    attackers = [len(set(step["clients"]) & set(conf["byzantine"])) for step in events(run, "step")]
    assert {1, 2} <= set(attackers)
    assert counts(run) == [(count, count % 2) for count in attackers]
    assert list(caveats_in(run)) == ["attack partly missed"]


@pytest.mark.parametrize(("more", "per_step"), [
    ({"algorithm": "parameter_server"}, 2),
    ({"algorithm": "parameter_server", "attack": "label_flip"}, 2),
    ({"algorithm": "parameter_server", "attack": {"ipm": {"knowledge": "own"}}}, 2),
    ({"algorithm": "all_reduce", "attack": "sign_flip", "f": None}, 2),
    ({"algorithm": "all_reduce", "attack": "label_flip", "compressor": "power_sgd_all_reduce", "f": None}, 2),
    ({"algorithm": "d_psgd", "topology": "ring", "f": None}, 2),  # the edges 1 -> 0 and 2 -> 3
    ({"algorithm": "d_psgd", "topology": "ring", "attack": "sign_flip", "f": None}, 2),
    ({"algorithm": {"collectives": {"asynchronous": False}}, "aggregator": "average"}, 2 * 4),
    ({"algorithm": {"learn": {"asynchronous": False}}, "aggregator": "average"}, 2 * 2 * 4),  # gradients and models
    ({"algorithm": {"byzsgd": {"asynchronous": False}}, "num_servers": 3, "aggregator": "average"}, 2 * 3),
    ({"algorithm": "parameter_server", "attack": "crash", "f": 2}, 0),
])
def test_each_message_to_an_honest_node_counts_once(more: dict[str, Any], per_step: int, tmp_path: Path) -> None:
    run = simulate(tmp_path, STEPS | more)
    assert counts(run) == [(per_step, per_step)] * 4 and not caveats_in(run)


ATTACKED = [name for name, conf in FAMILIES.items() if {"attack", "server_attack"} & conf.keys()]


@pytest.mark.parametrize("family", ATTACKED)
def test_real_processes_count_what_a_simulation_counts(family: str, tmp_path: Path) -> None:
    conf = COMMON | FAMILIES[family]
    simulated = simulate(tmp_path / "a", conf)
    placed = forked.follow(write_spec(tmp_path, "b", conf, 2, ps_ip=[f"localhost:{1 + ('num_servers' in conf)}"]))
    for prefix in ("", "server_"):
        assert counts(placed, prefix) == counts(simulated, prefix)
    real, expected = (load_perf(run / "ps" / "training_perf").get("attack_shares") for run in (placed, simulated))
    assert real == expected
    assert not caveats_in(placed) and not caveats_in(simulated)


def test_the_servers_attack_is_counted_apart(tmp_path: Path) -> None:
    conf = STEPS | {"num_servers": 4, "num_byzantine_servers": 1, "server_attack": "ipm", "aggregator": "median"}
    run = simulate(tmp_path / "a", conf | {"algorithm": {"byzsgd": {"asynchronous": False, "gather_period": 2}}})
    assert counts(run, "server_") == [(0, 0), (3, 3)] * 2 and counts(run) == [(6, 6)] * 4
    never = simulate(tmp_path / "b", conf | {"algorithm": {"byzsgd": {"asynchronous": False, "gather_period": 5}}})
    assert list(caveats_in(never)) == ["attack missed"]


@pytest.mark.parametrize(("conf", "expected"), [
    (fedavg(6, rounds=8), [0, 2, 0, 2, 0, 2, 0, 0]),
    (STEPS | {"algorithm": "parameter_server", "steps": 8}, [0, 2, 0, 2, 0, 2, 0, 0]),
    (STEPS | {"algorithm": {"diloco": {"local_steps": 7}}, "steps": 14}, [2, 2]),  # no synchronization is in the window
], ids=["fedavg", "parameter_server", "diloco"])
def test_steps_outside_the_window_are_no_misses(conf: dict[str, Any], expected: list[int], tmp_path: Path) -> None:
    run = simulate(tmp_path, conf | BACKDOOR)
    assert counts(run) == [(count, count) for count in expected] and not caveats_in(run)


def test_a_backdoor_whose_attackers_are_never_selected_has_missed(tmp_path: Path) -> None:
    run = simulate(tmp_path / "a", fedavg(1, rounds=6, num_workers=50, byzantine=[2, 3], **BACKDOOR))
    assert not {2, 3} & {step["clients"][0] for step in events(run, "step")[1::2]}
    assert caveats_in(run) == {"attack missed": "no honest node accepted a message that backdoor could alter"}
    baseline = fedavg(1, rounds=2, dataset="digits", attack={"backdoor": {"patches": [[0, 0, 2, 1]], "fraction": 0}})
    assert not caveats_in(simulate(tmp_path / "b", baseline))


def test_a_pause_before_the_window_is_no_miss(tmp_path: Path) -> None:
    assert not caveats_in(simulate(tmp_path, fedavg(6, eval_interval=1, **BACKDOOR), pause_at=1))


def test_a_resumed_run_has_the_totals_of_an_uninterrupted_one(tmp_path: Path) -> None:
    conf = fedavg(2, rounds=40, eval_interval=10, checkpoint_interval=10)
    whole, resumed = simulate(tmp_path / "a", conf), simulate(tmp_path / "b", conf)
    for step in (30, 40):  # these rounds are lost, and run again
        [checkpoint] = (resumed / "ps" / "checkpoint").glob(f"*{step}.checkpoint")
        checkpoint.unlink()
    simulate(resumed, conf, resume=True)
    assert [event["step"] for event in events(resumed, "resumed")] == [20]
    assert counts(resumed) == counts(whole) and caveats_in(resumed) == caveats_in(whole) != {}
    assert [events(resumed, "end")[0][name] for name in NAMES] == [*map(sum, zip(*counts(whole), strict=True))]


@pytest.mark.parametrize("processes", [0, 2])
def test_a_function_that_changes_nothing_is_reported_by_the_process_that_calls_it(processes: int, tmp_path: Path) -> None:
    own_choice(tmp_path, "attack", "idle", "def idle(rows):\n    return rows\n")
    with open(tmp_path / "groups/attack/idle.yaml", "a") as file:
        file.write("_acts_on_: rows\n")
    spec = write_spec(tmp_path, "a", STEPS | {"algorithm": "parameter_server", "attack": "idle"}, processes, allow=["idle"])
    where = " in worker_1" if processes else ""
    assert caveats_in(forked.follow(spec, simulate=not processes)) == {
        "attack had no effect": f"attack idle returned all its inputs unchanged{where}"
    }


def test_the_formula_of_alie_warns_where_it_gives_z_0(tmp_path: Path) -> None:
    conf = STEPS | {"algorithm": "parameter_server", "num_workers": 11, "num_byzantine": 1, "byzantine": [0], "attack": {"alie": {"z": None}}}
    with pytest.warns(UserWarning, match="z = 0"):
        run = simulate(tmp_path, conf)
    assert max(step["deviation"] for step in events(run, "step")) < 1e-6


SERVER = STEPS | {"algorithm": "parameter_server", "byzantine": None}


@pytest.mark.parametrize(("conf", "expected"), [
    (fedbuff(1), "ipm will never act"),
    (fedbuff(2), "ipm will miss about 6.7% of the rounds"),  # 1 of the 15 pairs
    (fedbuff(3), ""),
    (fedbuff(1, attack={"ipm": {"knowledge": "own"}}), ""),
    (fedbuff(1, attack="sign_flip"), ""),
    (fedavg(1), "ipm will never act"),
    (fedavg(2, algorithm={"fedavg": {"clients_per_round": 2, "overcommit": 1.5}}), "miss about 20% of the rounds"),  # 4 of the 20 triples
    (fedavg(10, num_workers=100, num_byzantine=20, byzantine=None), ""),
    (SERVER | {"quorum": 2}, "ipm will never act"),
    (SERVER | {"quorum": 3}, ""),
    (SERVER | {"attack": "alie", "num_workers": 11, "num_byzantine": 1}, ""),
    (SERVER | {"attack": {"drop": {"p": 0}}}, "drop changes nothing"),
    (STEPS | {"algorithm": "no_comm", "f": None}, "reaches no honest node"),
])
def test_check_warns_where_the_spec_shows_a_miss(conf: dict[str, Any], expected: str, tmp_path: Path) -> None:
    config = compose(load(write_spec(tmp_path, "a", conf, 0), simulate=True), True, "run")
    found = [line for line in warnings(config["conf"]) if line.startswith("attack")]
    assert [expected in line for line in found] == [True] * bool(expected), found
