"""The virtual clock over real processes: a simulation spread over them, and nothing of it differs.

Quorums, stragglers, deadlines and overcommitment included: losses, models, clocks, bytes, late rows.
"""

from pathlib import Path

import pytest

from tests.support import forked
from tests.support.families import COMMON
from tests.support.faults import at_step, kill, start, wait_for
from tests.support.jobs import events, gate_at, manager, trajectory, write_spec
from tests.support.resuming import killed_and_resumed
from tests.support.virtual import QUORUMS, SLOW, STARS, course


@pytest.mark.parametrize("star", STARS)
def test_spread_over_processes_a_simulation_is_the_same(star: str, tmp_path: Path) -> None:
    conf = {**COMMON, **STARS[star]}
    simulated = forked.follow(write_spec(tmp_path, "a", conf, 0), simulate=True)
    spread = forked.follow(write_spec(tmp_path, "b", {**conf, "clock": "virtual"}, 3))
    expected = course(simulated)
    assert {"clock", "late", "bytes_in", "bytes_out", "rows", "loss"} <= expected[0].keys()
    assert sum(step["late"] for step in expected), "nobody was late"
    assert course(spread) == expected
    assert trajectory(spread) == trajectory(simulated)


@pytest.mark.parametrize("name", QUORUMS)
def test_each_server_and_peer_has_the_quorums_of_a_simulation(name: str, tmp_path: Path) -> None:
    """Also after a resume, with what their rules keep."""
    conf = {**COMMON, **QUORUMS[name]}
    whole = forked.follow(write_spec(tmp_path, "whole", conf, 0), simulate=True)
    spread = killed_and_resumed(tmp_path, {**conf, "clock": "virtual"}, 2, 8)
    expected, found = ([(step["clock"], step["rows"], step["late"]) for step in course(one)] for one in (whole, spread))
    assert name == "all_reduce" or all(late for *_, late in expected)
    assert events(spread, "resumed") and found == expected and trajectory(spread) == trajectory(whole)


def test_state_at_the_nodes_goes_on_with_the_same_bits(tmp_path: Path) -> None:
    """Nodes that did not count for some steps have kept their momentum all the same."""
    conf = {**COMMON, **STARS["quorum_momentum"], "checkpoint_interval": 2, "eval_interval": 2}
    whole = forked.follow(write_spec(tmp_path, "whole", conf, 0), simulate=True)
    run_dir = killed_and_resumed(tmp_path, {**conf, "clock": "virtual"}, 3, 8)
    [resumed] = events(run_dir, "resumed")
    assert resumed["step"] in (4, 6)
    assert trajectory(run_dir) == trajectory(whole) and course(run_dir) == course(whole)


@pytest.mark.parametrize("attackers", [30, 0], ids=["updates", "sums"])
def test_the_clients_of_a_killed_process_go_to_the_others(attackers: int, tmp_path: Path) -> None:
    """In the same round, so that no bit changes."""
    conf = {**COMMON, **STARS["fedavg"], "rounds": 60, "eval_interval": 30, "schedule": "paced", "num_byzantine": attackers}
    conf |= {} if attackers else {"attack": "none"}
    simulated = forked.follow(write_spec(tmp_path, "whole", conf, 0), simulate=True)
    spec = write_spec(tmp_path, "killed", {**conf, "clock": "virtual"}, 3)
    gate = gate_at(spec, 30)
    job = start(spec)
    kill(job, "worker_2")
    gate.unlink()
    assert manager("wait", "killed", timeout=100).returncode == 0
    run_dir = job["run_dir"]
    [given] = events(run_dir, "reassigned")
    assert given["nodes"] == list(range(100, 200)) and given["ranks"] == [1, 3]
    assert trajectory(run_dir) == trajectory(simulated) and course(run_dir) == course(simulated)


def test_clients_with_variates_are_taken_over_too(tmp_path: Path) -> None:
    """No bit differs before the kill. A job that is resumed later needs nothing of the dead process."""
    conf = {**COMMON, **SLOW, "model": "softmax", "num_workers": 12, "eval_interval": 1000, "schedule": "paced",
            "algorithm": {"scaffold": {"clients_per_round": 6, "overcommit": 1.3, "local_steps": 2}}}
    simulated = forked.follow(write_spec(tmp_path, "whole", {**conf, "rounds": 5}, 0), simulate=True)
    long = {**conf, "rounds": 100_000, "clock": "virtual", "checkpoint_interval": 5}
    job = start(write_spec(tmp_path, "killed", long, 3))
    kill(job, "worker_2")
    wait_for(lambda: "taken_over" in events(job["run_dir"], "step")[-1])
    assert "taken over from lost processes: 4" in manager("status", "killed").stdout
    wait_for(lambda: set(range(4, 8)) <= {node for line in events(job["run_dir"], "step")[-9:] for node in line["clients"]})
    assert course(job["run_dir"])[:5] == course(simulated)
    before = at_step(job)
    wait_for(lambda: at_step(job) > before + 20)
    assert manager("stop", "killed").returncode == manager("resume", "killed").returncode == 0
    wait_for(lambda: events(job["run_dir"], "resumed"))
    [resumed] = events(job["run_dir"], "resumed")
    assert resumed["step"] > before
    wait_for(lambda: at_step(job) > resumed["step"] + 5)
    assert manager("stop", "killed").returncode == 0


@pytest.mark.parametrize("retry", [1, 2], ids=["last-attempt", "attempts-left"])
def test_a_process_that_is_started_again_costs_no_bit(retry: int, tmp_path: Path) -> None:
    conf = {**COMMON, **STARS["fedavg"], "rounds": 60, "eval_interval": 30, "schedule": "paced"}
    simulated = forked.follow(write_spec(tmp_path, "whole", conf, 0), simulate=True)
    spec = write_spec(tmp_path, "again", {**conf, "clock": "virtual"}, 3, on_failure={"retry": retry})
    gate = gate_at(spec, 30)
    job = start(spec)
    kill(job, "worker_2")
    gate.unlink()
    assert manager("wait", "again", timeout=100).returncode == 0
    run_dir = job["run_dir"]
    assert len(events(run_dir, "gone")) == len(events(run_dir, "joined")) == 1
    assert trajectory(run_dir) == trajectory(simulated) and course(run_dir) == course(simulated)
