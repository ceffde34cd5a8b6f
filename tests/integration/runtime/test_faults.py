"""Real jobs that lose processes: up to f are survived, more is a clear failure, nothing is left."""

import re
import signal
import time
from pathlib import Path

from kuiper.agent import processes
from tests.support.faults import LONG, at_step, await_failure, kill, pid_of, start, status, wait_for
from tests.support.jobs import events, manager, only, write_spec


def test_up_to_f_are_survived_and_more_is_a_failure(tmp_path: Path) -> None:
    job = start(write_spec(tmp_path, "faults", LONG | {"join_timeout": 3600}, 4))
    kill(job, "worker_2")
    wait_for(lambda: events(job["run_dir"], "gone"))
    assert events(job["run_dir"], "gone")[0]["nodes"] == [1]
    before = at_step(job)
    wait_for(lambda: at_step(job) > before + 10)
    assert events(job["run_dir"], "step")[-1]["rows"] == 3
    wait_for(Path(job["run_dir"], "worker_2", "exit.json").exists)
    seen = status(job)
    assert seen["state"] == "RUNNING"
    assert {p["name"]: p["state"] for p in seen["processes"]}["worker_2"] == "FAILED"

    kill(job, "worker_4")
    await_failure(job)  # times out long before join_timeout
    seen = status(job)
    assert "2 of 4 senders are alive, 3 are needed" in seen["reason"] and seen["exit_code"] == 100
    wait_for(lambda: not processes.marked(KUIPER_RUN=job["run_id"]))
    assert (Path(job["run_dir"]) / "ps" / "training_perf").exists()
    seen = status(job)  # those that end because the server failed have not succeeded, nor were they the first to fail
    assert {process["state"] for process in seen["processes"]} == {"FAILED"}
    assert "the server is gone: it ended with an error" in seen["processes"][1]["reason"]
    assert "; first, worker_2: signal 9" in seen["reason"]


def test_the_trusted_worker_is_not_replaced_by_another(tmp_path: Path) -> None:
    job = start(write_spec(tmp_path, "trusted", {**LONG, "aggregator": "monna", "f": 1}, 4))
    kill(job, "worker_1")
    await_failure(job)
    assert "trusts row 0, that of node 0, and there is none of nodes [0]" in status(job)["reason"]


def test_a_worker_that_stops_reading_and_writing_costs_only_its_rows(tmp_path: Path) -> None:
    """Stopped at odd moments, often inside a row of 4.5 MB; the hub's socket to it is full after a step."""
    conf = {**LONG, "model": {"mlp": {"hidden": [1024, 1024]}}, "aggregator": "average", "num_workers": 3,
            "quorum": 2}
    job = start(write_spec(tmp_path, "large", conf, 3))
    server = pid_of(job, "ps")

    def memory() -> int:
        resident = re.search(r"^VmRSS:\s+(\d+) kB", Path(f"/proc/{server}/status").read_text(), re.MULTILINE)
        return int(resident[1]) >> 10

    def memories(steps: int) -> list[int]:
        """At several moments of as many steps: rows and scores come and go."""
        seen = []
        for _ in range(steps):
            goes_on(1)
            seen.append(memory())
        return seen

    def goes_on(steps: int) -> None:
        before = at_step(job)
        wait_for(lambda: at_step(job) > before + steps)

    for moment in range(3):
        kill(job, "worker_3", signal.SIGSTOP)
        goes_on(3)
        kill(job, "worker_3", signal.SIGCONT)
        goes_on(2)
        time.sleep(0.037 * moment)
    kill(job, "worker_3", signal.SIGSTOP)
    goes_on(5)
    before = max(memories(5))
    goes_on(25)
    assert min(memories(5)) < before + 20, "MB: two models' worth of noise, of the 110 that were sent"
    assert not events(job["run_dir"], "gone")
    kill(job, "worker_3", signal.SIGCONT)
    asked = len(events(job["run_dir"], "step", "worker_3"))
    wait_for(lambda: len(events(job["run_dir"], "step", "worker_3")) > asked + 3)
    assert manager("stop", "large").returncode == 0


def test_a_worker_killed_while_it_starts_is_survived(tmp_path: Path) -> None:
    """It is not waited for until join_timeout is over: its agent has said how it ended."""
    conf = {**LONG, "steps": 20, "join_timeout": "1h"}
    sleeps = 'test "$KUIPER_PROCESS" != worker_3 || sleep 600'
    submitted = manager("submit", str(write_spec(tmp_path, "startup", conf, 4, setup_commands=[sleeps])), "--json")
    assert submitted.returncode == 0, submitted.stderr
    kill(only(submitted), "worker_3")
    assert manager("wait", "startup", timeout=90).returncode == 0
    job = only(manager("status", "startup", "--json"))
    [gone] = events(job["run_dir"], "gone")
    assert job["state"] == "SUCCEEDED" and (gone["rank"], gone["reason"]) == (3, "ended by signal 9")
    assert {step["rows"] for step in events(job["run_dir"], "step")} == {3}


def test_clients_of_a_killed_process_go_to_the_others(tmp_path: Path) -> None:
    """Also those that keep what a compressor leaves out of their updates: it begins again with zeros."""
    conf = {**LONG, "algorithm": {"fedavg": {"clients_per_round": 6, "overcommit": 1.0, "local_steps": 2}}, "rounds": 100_000,
            "num_workers": 12, "aggregator": "average", "compressor": {"top_k": {"ratio": 0.1}}}  # fmt: skip
    job = start(write_spec(tmp_path, "clients", {key: conf[key] for key in conf if key not in ("steps", "f")}, 3))
    kill(job, "worker_2")
    wait_for(lambda: events(job["run_dir"], "reassigned"))
    before = at_step(job)
    wait_for(lambda: {4, 5, 6, 7} <= {node for step in events(job["run_dir"], "step")[before:] for node in step["clients"]})
    assert all((len(step["clients"]), step["taken_over"]) == (6, 4) for step in events(job["run_dir"], "step")[before:])
    assert manager("stop", "clients").returncode == 0


def test_tolerate_is_stricter_than_the_rule(tmp_path: Path) -> None:
    job = start(write_spec(tmp_path, "strict", LONG, 4, on_failure="stop_all"))
    kill(job, "worker_3")
    await_failure(job)
    assert "on_failure tolerates 0" in status(job)["reason"]
    wait_for(lambda: not processes.marked(KUIPER_RUN=job["run_id"]))
