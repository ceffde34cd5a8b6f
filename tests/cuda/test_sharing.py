"""Studies on one stand-in card of 12 GB, with four cores: their jobs share it by the memory that they were seen to use."""

import json
import os
import sys
from pathlib import Path

import pytest
import yaml

import kuiper
from kuiper.cluster.runs import watch
from kuiper.cluster.runs.states import State
from kuiper.cluster.runs.stop import stop_all
from kuiper.cluster.submit import submit
from kuiper.config.load import load
from tests.support.faults import wait_for
from tests.support.jobs import events
from tests.support.scripts import output, project, write_files
from tests.support.shared_card import HOST_PIDS, NO_PIDS, OWN_PIDS, shared_card

CORES, SECONDS = 4, 300
MINE = """
import os, sys, time
from pathlib import Path
import torch
from torch import nn

def cnn():
    return nn.Sequential(nn.Conv2d(1, 2, 3), nn.ReLU(), nn.Flatten(), nn.Linear(72, 10))

def wait_at(gate):
    open(os.path.join(os.environ["GATES"], f"{os.environ['KUIPER_RUN']} at {gate}"), "w").close()
    while not any(os.path.exists(os.path.join(os.environ["GATES"], f"{who} passes {gate}")) for who in (os.environ["KUIPER_RUN"], "all")):
        time.sleep(0.05)

def step(model, batch, always, late):
    x, y = batch
    record = Path(sys.argv[1], "ps", "metrics.jsonl")
    rounds = record.read_text().count('"event": "step"') if record.exists() else 0  # A trial call must pass the gates.
    if rounds == 2:
        wait_at("growth")
    torch.empty(int(1e9 * (always + late * (rounds >= 2))), dtype=torch.uint8, device=x.device)
    if rounds == 3:
        wait_at("end")
    return nn.functional.cross_entropy(model(x), y)
"""
CONF = {
    "algorithm": {"fedavg": {"local_steps": 1}}, "num_workers": 2, "rounds": 4, "eval_interval": 1, "dataset": "digits", "task": "classification",
    "model": {"_target_": "mine.cnn"}, "train_step": {"_target_": "mine.step", "always": 0, "late": 0.0}, "self_check": False,
}
SCRIPT = """
import sys, torch
held = torch.empty(10**9, dtype=torch.uint8, device="cuda")
print(f"Round 0\\nTest accuracy: {float(sys.argv[2])}")
"""


class Card:
    """The card, the jobs that were submitted to it, and the gates at which `MINE` holds them."""

    def __init__(self, folder, monkeypatch, lists):
        self.folder, self.gates, self.jobs = folder / "project", folder / "gates", []
        self.gates.mkdir()
        for name, value in (shared_card(folder / "card", os.environ["PATH"], lists) | {"GATES": str(self.gates)}).items():
            monkeypatch.setenv(name, value)
        monkeypatch.setattr("kuiper.cluster.prepare.run_dirs.allowed_cores", lambda: CORES)

    def train(self, grid, conf=None, **keys):
        spec = {"job_name": "job", "log_path": str(self.folder / "logs"), "mode": "simulate", "allow": ["mine"], "study": {"grid": grid}}
        write_files(self.folder, {"mine.py": MINE, "conf.yml": yaml.safe_dump(spec | keys | {"job_conf": CONF | (conf or {})}, sort_keys=False)})
        return self.submit(self.folder / "conf.yml")

    def run_script(self, study, conf=None, **keys):
        script = {"command": f"{sys.executable} main.py", "flags": {"level": 0.5}}
        study = {"grid": {"script.flags.level": [0.6, 0.7, 0.8]}} | study
        return self.submit(project(self.folder, SCRIPT, script, conf, study=study, **keys))

    def submit(self, path):
        spec = load(path)
        jobs = submit(spec, spec.mode == "simulate")
        self.jobs += jobs
        return jobs

    def open(self, gate, *jobs):
        for who in [job.run_id for job in jobs] or ["all"]:
            (self.gates / f"{who} passes {gate}").touch()

    def await_at(self, gate, *jobs):
        wait_for(lambda: all((self.gates / f"{job.run_id} at {gate}").exists() for job in jobs), SECONDS)

    def finish(self, jobs):
        """Open all gates, and return the states in which the jobs end."""
        self.open("growth")
        self.open("end")
        wait_for(lambda: all(job.paths.process("ps").folder.joinpath("exit.json").exists() for job in jobs), SECONDS)
        return [status.state for status in watch.observe(jobs)]


@pytest.fixture
def card(request, tmp_path, monkeypatch):
    card = Card(tmp_path, monkeypatch, getattr(request, "param", OWN_PIDS))
    yield card
    stop_all(card.jobs, grace=0.0)


def record(job, name="memory.json"):
    return json.loads(Path(job.run_dir, "ps", name).read_text())


def reason(job):
    return watch.observe([job], detailed=True)[0].processes[0].reason


def most_at_once(jobs):
    spans = [(record(job, "exit.json")["started"], record(job, "exit.json")["ended"]) for job in jobs]
    return max(sum(start <= moment < end for start, end in spans) for moment, _ in spans)


@pytest.mark.in_ci
def test_small_jobs_of_an_own_model_run_as_many_at_once_as_the_cores_allow(card):
    jobs = card.train({"seed": list(range(12))})
    card.await_at("growth", *jobs[:CORES])
    assert card.finish(jobs) == [State.SUCCEEDED] * 12 and most_at_once(jobs) == CORES
    assert all(300 < record(job)["gpu"] < 500 and 100 < record(job)["host"] < 3000 for job in jobs)
    [planned, *_] = json.loads(output("plan", card.folder / "conf.yml", "--set", "seed=20,21", "--json", "--quiet"))
    assert planned["memory"] == {kind: max(record(job)[kind] for job in jobs) for kind in ("gpu", "host")} | {"source": "earlier runs"}


@pytest.mark.parametrize("card", [pytest.param(OWN_PIDS, marks=pytest.mark.in_ci), NO_PIDS], indirect=True)
def test_jobs_of_5_gb_run_two_at_a_time_also_among_small_ones(card):
    jobs = card.train({"train_step.always": [0, 5], "seed": [1, 2, 3]})
    small, large = jobs[:3], jobs[3:]
    card.await_at("growth", *small)
    assert "runs another job of yours" in reason(large[0])  # The small jobs say nothing about its size.
    card.open("growth", *small)
    card.open("end", *small)
    card.await_at("growth", *large[:2])
    wait_for(lambda: "MiB needed" in reason(large[2]), SECONDS)
    assert card.finish(jobs) == [State.SUCCEEDED] * 6 and (most_at_once(small), most_at_once(large)) == (3, 2)
    assert all(record(job, "exit.json")["attempts"] == 1 for job in jobs) and all(4768 < record(job)["gpu"] < 5600 for job in large)


@pytest.mark.in_ci
def test_only_a_job_that_fails_alone_has_failed(card):
    jobs = greedy, victim, too_large = card.train({"train_step.late": [8.0, 7.0, 20.0]})
    card.await_at("growth", *jobs)
    card.open("growth", greedy)
    card.await_at("end", greedy)
    card.open("growth")
    wait_for(lambda: all("waits to run again alone" in reason(job) for job in (victim, too_large)), SECONDS)
    assert card.finish(jobs) == [State.SUCCEEDED, State.SUCCEEDED, State.FAILED]
    assert [record(job, "exit.json")["attempts"] for job in jobs] == [1, 2, 2] and record(too_large, "exit.json")["error_cause"] == "memory"
    curves = [[(each["step"], each["digest"]) for each in events(job.run_dir, "evaluation")] for job in (greedy, victim)]
    assert curves[0] == curves[1] and len(curves[0]) >= 4


@pytest.mark.in_ci
@pytest.mark.parametrize("decider", ["clock", "duration", "tuning"])
def test_jobs_that_wall_time_decides_never_share(card, decider):
    if decider == "tuning":
        jobs = card.run_script({"tune": {"over": "script.flags.level", "by": "time_to_target"}}, {"stop_at": {"top_1": 99}})
    elif decider == "duration":
        jobs = card.run_script({}, limits={"duration": "1h"})
    else:
        jobs = card.train({"seed": [1, 2, 3]}, {"clock": "wall"})
    assert card.finish(jobs) == [State.SUCCEEDED] * 3 and most_at_once(jobs) == 1
    assert all(record(job)["gpu"] and not record(job)["has_shared"] for job in jobs)


@pytest.mark.parametrize(("card", "study", "keys"), [
    pytest.param(HOST_PIDS, {}, {}, marks=pytest.mark.in_ci), (OWN_PIDS, {"on_workers": True}, {"worker_ips": ["localhost"]}), (OWN_PIDS, {"parallel": 1}, {}),
], indirect=["card"], ids=["in a container", "on workers", "parallel 1"])
def test_scripts_share_after_the_first_has_ended_and_their_times_are_not_ranked(card, study, keys):
    if keys and len(os.sched_getaffinity(0)) < 2:
        pytest.skip("needs two cores")
    jobs, shares = card.run_script(study, **keys), "parallel" not in study
    assert card.finish(jobs) == [State.SUCCEEDED] * 3
    assert [record(job)["has_shared"] for job in jobs] == [False, shares, shares] and all(953 < record(job)["gpu"] < 1800 for job in jobs)
    runs = kuiper.load(str(card.folder / "logs/job"))
    times, scores = kuiper.table(runs, value="clock"), kuiper.table(runs)
    assert any(entry.best for entry in times.cells.values()) != shares and any(entry.best for entry in scores.cells.values())
    assert ("shared GPU" in str(times), "study.parallel: 1" in " ".join(map(str, times.notes)), "shared GPU" in str(scores)) == (shares, shares, False)
