"""A study continues by itself only if its code keeps nothing outside the checkpoints."""

import json
from pathlib import Path
from typing import Any

import pytest

from kuiper.config import compose
from kuiper.results.caveats import STATE_LOST, caveats_in
from tests.support import forked
from tests.support.faults import wait_for
from tests.support.jobs import events, manager, only, trajectory, write_spec

CODE = """
import functools, itertools, logging, os, pathlib, random, time, warnings
import numpy as np, safetensors.torch, torch
from torch.nn import functional as F

COUNT, SEEN, TOTAL, RNG = 0, [], torch.zeros(1), np.random.default_rng(0)
FILE = pathlib.Path({folder!r}, ".file.pt")
FILE.write_text("1")

def train(model, batch, step, memo=[]):
    global COUNT
    if step == 3:  # Trial calls do not get here.
        {statement}
    time.sleep(0.02 * os.path.exists({folder!r} + "/.slow"))
    return F.cross_entropy(model(batch[0]), batch[1]) / (1 + COUNT)

def with_state(model, batch, state):
    state["calls"] = state.get("calls", 0) + 1
    return F.cross_entropy(model(batch[0]), batch[1]) / state["calls"]

def update(model, batches):
    optimizer = torch.optim.Adam(model.parameters())
    for x, y in batches:
        optimizer.zero_grad()
        F.cross_entropy(model(x), y).backward()
        optimizer.step()

def net():
    return torch.nn.Sequential(torch.nn.Linear(4, 8), torch.nn.BatchNorm1d(8), torch.nn.Dropout(), torch.nn.Linear(8, 3))

class Samples(torch.utils.data.Dataset):
    def __len__(self):
        return 40

    def __getitem__(self, index):
        return torch.randn(4), index % 3

def load():
    return Samples(), Samples()

def jitter(step, steps):
    return random.random()

def remembering(step, steps, seen):
    seen.append(step)
    return 1 / len(seen)

def counting(gradients, f):
    SEEN.append(1)
    return gradients.mean(0)

def select(available, seen=None):
    seen and seen.append(1)
    return available

def message(model, seen=None):
    seen and seen.append(1)
    return dict(scale=1.0)

def receiving(model, batches, received):
    update(model, batches)

class Keeping:
    optimizer = None

    def __call__(self, model, others):
        self.optimizer = self.optimizer or torch.optim.SGD(model.parameters(), 0.1, 0.9)
        self.optimizer.zero_grad()
        model(torch.ones(2, 4)).square().mean().backward()
        self.optimizer.step()

LOG, LOGGER = open(FILE.with_suffix(".log"), "a"), logging.getLogger("mine")

class Graph:
    degree = functools.cached_property(lambda self: 2)

GRAPH, double = Graph(), functools.lru_cache(lambda step: 2 * step)

class Optimizer(torch.optim.SGD):
    pass
"""
CONF = {
    "algorithm": {"fedavg": {"clients_per_round": 2, "overcommit": 1.0, "local_steps": 1}}, "num_workers": 2, "dataset": "iris",
    "model": "softmax", "task": "classification", "batch_size": 8, "rounds": 6, "eval_interval": 2, "train_step": {"_target_": "mine.train"},
}


def spec_with(folder: Path, statement: str, conf: dict[str, Any], processes: int = 0, **keys: Any) -> Path:
    (folder / "mine.py").write_text(CODE.format(folder=str(folder), statement=statement))
    conf = {key: value for key, value in (CONF | conf).items() if value is not None}
    return write_spec(folder, "job", conf, processes, allow=["mine", "late", "torch.optim"], **keys)


OWN_PARTS = {"model": {"_target_": "mine.net"}, "dataset": {"_target_": "mine.load"}, "optimizer": {"_target_": "torch.optim.Adam", "lr": 0.01}}
RECEIVING = {"train_step": None, "local_update": {"_target_": "mine.receiving"}}
CASES: dict[str, tuple[str, dict[str, Any], int, str]] = {
    "prints and draws": ("print(random.random()); logging.getLogger('mine').warning('x'); warnings.warn('x')", {}, 1, ""),
    "own parts": ("pass", OWN_PARTS | {"train_step": None}, 1, ""),
    "own parts in gossip": ("pass", OWN_PARTS | {"algorithm": "d_psgd", "topology": "ring", "num_workers": 3, "rounds": None, "steps": 6}, 0, ""),
    "state": ("pass", {"train_step": {"_target_": "mine.with_state"}}, 0, ""),
    "local_update": ("pass", {"train_step": None, "local_update": {"_target_": "mine.update"}}, 0, ""),
    "kept optimizers": ("pass", {"train_step": None, "local_update": {"_target_": "mine.Keeping"}, "server_update": {"_target_": "mine.Keeping"}}, 1, ""),
    "saved attribute": ("model.calls = 1", {}, 0, ""),
    "server functions": ("pass", RECEIVING | {"server_select": {"_target_": "mine.select"}, "server_message": {"_target_": "mine.message"}}, 0, ""),
    "server_message beside server_update": ("pass", RECEIVING | {"server_message": {"_target_": "mine.message"}, "server_update": {"_target_": "mine.Keeping"}}, 1, ""),
    "argument of server_select": ("pass", {"server_select": {"_target_": "mine.select", "seen": [0]}}, 0, "changes"),
    "argument of server_message": ("pass", RECEIVING | {"server_message": {"_target_": "mine.message", "seen": [0]}}, 0, "changes"),
    "pool": ("pass", {"pool": 2}, 0, ""),
    "global in a worker": ("COUNT += 1", {}, 1, "mine.COUNT"),
    "global in a pool": ("SEEN.append(1)", {"pool": 2}, 0, "mine.SEEN"),
    "tensor": ("TOTAL.data.add_(1)", {}, 0, "mine.TOTAL"),
    "generator": ("RNG.random()", {}, 0, "mine.RNG"),
    "default argument": ("memo.append(1)", {}, 0, "mine.train"),
    "unsaved attribute": ("model.calls = 1", {}, 1, "model.calls"),
    "unstorable attribute": ("model.calls = itertools.count()", {}, 0, "model.calls"),
    "cache": ("double(step)", {}, 0, "mine.double"),
    "late import": ("import late", {}, 0, "late is imported"),
    "write": ("FILE.write_text('2')", {}, 0, "mine.py:13 writes"),
    "torch.save": ("torch.save(TOTAL, FILE)", {}, 0, "mine.py:13 writes"),
    "safetensors": ("safetensors.torch.save_file({'a': TOTAL}, FILE)", {}, 0, "mine.py:13 writes"),
    "read in a pool": ("FILE.read_text()", {"pool": 2}, 0, "mine.py:13 reads"),
    "random schedule": ("pass", {"schedule": {"_target_": "mine.jitter"}}, 0, "schedule"),
    "argument of a schedule": ("pass", {"schedule": {"_target_": "mine.remembering", "seen": [0]}}, 0, "schedule"),
    "global on the server": ("pass", {"aggregator": {"_target_": "mine.counting"}}, 1, "mine.SEEN"),
    "own optimizer": ("pass", {"optimizer": {"_target_": "mine.Optimizer", "lr": 0.1}}, 0, "optimizer"),
}


@pytest.mark.parametrize("case", CASES)
def test_a_process_names_what_its_checkpoints_lack(case: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def paused_in_a_study(*arguments: Any) -> dict[str, Any]:
        config = compose.compose(*arguments)
        config["job"] |= {"series": "job", "pause_at": 4}  # A pause writes a checkpoint.
        return config

    statement, conf, processes, expected = CASES[case]
    monkeypatch.setattr(forked, "compose", paused_in_a_study)
    (tmp_path / "late.py").touch()
    run_dir = forked.follow(spec_with(tmp_path, statement, conf, processes), simulate=not processes)
    doubts = [json.loads(path.read_text())["doubt"] for path in run_dir.glob("*/resume_check.json")]
    assert len(doubts) == processes + 1 and list(run_dir.glob("ps/checkpoint/*"))
    assert expected in "".join(doubts) and any(doubts) == bool(expected), doubts


LOGS = "print(step, file=LOG); FILE.write_text('2'); LOGGER.addHandler(logging.FileHandler(FILE))"


@pytest.mark.parametrize("statement, conf, processes, step, is_lost", [
    ("COUNT = 1", {}, 0, 3, True), ("COUNT = 1", {}, 1, 3, True), ("COUNT = 1", {}, 0, 2, False), ("COUNT = 1", {}, 1, 2, False),
    (LOGS, {}, 0, 3, False), (f"{LOGS}; TOTAL.add_(1); COUNT = 1", {}, 1, 3, True),
    ("GRAPH.degree; double(step); warnings.warn('x')", {}, 0, 3, False), ("GRAPH.degree; double(step); COUNT = 1", {}, 0, 3, True),
    ("pass", {"optimizer": {"_target_": "mine.Optimizer", "lr": 0.1}}, 0, 3, False),
])
def test_a_run_continues_exactly_or_with_a_caveat(statement, conf, processes, step, is_lost, tmp_path: Path) -> None:
    job = forked.Forked(spec_with(tmp_path, statement, conf | {"rounds": 4, "checkpoint_interval": 1}, processes), simulate=not processes)
    whole = events(job.succeeded(), "evaluation")[-1]["loss"]
    assert not caveats_in(job.run_dir)
    for later in range(step + 1, 5):
        (job.run_dir / f"ps/checkpoint/{later}.checkpoint").unlink()
    job.resume()
    assert (events(job.run_dir, "evaluation")[-1]["loss"] != whole) == is_lost
    assert {label: "mine.COUNT" in text for label, text in caveats_in(job.run_dir).items()} == ({STATE_LOST: True} if is_lost else {})


def test_a_rollback_and_a_fork_after_a_change_have_the_caveat(tmp_path: Path) -> None:
    crash = "COUNT = 1\n    if step == 5 and COUNT: os.kill(os.getpid(), 9)"
    spec = spec_with(tmp_path, crash, {"checkpoint_interval": 2}, mode="simulate", on_failure={"retry": 1})
    assert list(only(manager("submit", str(spec), "--follow", "--json"))["caveats"]) == [STATE_LOST]
    for step, expected in ((2, []), (4, [STATE_LOST])):
        fork = only(manager("fork", "job", "--from-step", str(step), "-o", f"rounds={step + 1}", "--follow", "--json"))
        assert list(fork["caveats"]) == expected


def interrupted(folder: Path, statement: str, processes: int = 0, **keys: Any) -> tuple[str, dict[str, Any], int]:
    """Submit and stop a job. Return its spec, the job, and the round of its checkpoint."""
    (folder / ".slow").touch()
    spec = str(spec_with(folder, statement, {"rounds": 400, "eval_interval": 50}, processes, **keys))
    job = only(manager("submit", spec, "--json"))
    wait_for(lambda: Path(job["run_dir"], "ps", "metrics.jsonl").exists() and len(events(job["run_dir"], "step")) > 4)
    for command in ("stop", "status"):
        assert ("mine.COUNT" in manager(command, "job").stdout) == ("COUNT" in statement)
    return spec, job, only(manager("status", "job", "--json"))["processes"][0]["checkpoint"]


def test_a_verified_study_continues_to_the_undisturbed_result(tmp_path: Path) -> None:
    spec, first, step = interrupted(tmp_path, "pass", 1, study={"grid": {"seed": [1]}})
    (tmp_path / ".slow").unlink()
    assert only(manager("submit", spec, "--follow", "--json"))["run_id"] == first["run_id"]
    assert [event["step"] for event in events(first["run_dir"], "resumed")] == [step]
    undisturbed = only(manager("retry", "job", "--follow", "--json"))
    assert trajectory(first["run_dir"])["evaluations"] == trajectory(undisturbed["run_dir"])["evaluations"]


@pytest.mark.parametrize("change", ["", "code", "settings"])
def test_an_unverified_run_begins_again_and_returns_to_its_study_if_resumed(change: str, tmp_path: Path) -> None:
    spec, first, _ = interrupted(tmp_path, "COUNT += 1", mode="simulate", study={"grid": {"seed": [1]}})
    if change == "code":
        (tmp_path / "mine.py").write_text(CODE.format(folder=str(tmp_path), statement="COUNT += 2"))
    said = manager("submit", spec, *(["-o", "batch_size=4"] if change == "settings" else [])).stderr
    assert change or said.index("job/seed=1") < said.index("mine.COUNT") < said.index(f"resume {first['run_id']}") < said.index("localhost")
    second = only(manager("stop", "job", "--json"))
    assert second["run_id"] != first["run_id"]
    (tmp_path / ".slow").unlink()
    assert (second["run_id"] in manager("resume", first["run_id"], "--follow").stderr) == bool(change)
    assert manager("wait", "job").returncode == (103 if change else 0)
    assert only(manager("status", "job", "--json"))["run_id"] == (second if change else first)["run_id"]
    assert "mine.COUNT" in Path(first["run_dir"], "ps", "resume_check.json").read_text()
    assert list(caveats_in(Path(first["run_dir"]))) == [STATE_LOST]
    if not change:
        done = manager("submit", spec, "--follow", "--json")
        assert only(done)["run_id"] != first["run_id"] and not only(done)["caveats"] and "mine.COUNT" in done.stderr


def test_a_single_job_names_its_checkpoint_before_it_begins_again(tmp_path: Path) -> None:
    spec, first, step = interrupted(tmp_path, "pass", mode="simulate")
    said = manager("submit", spec).stderr
    assert only(manager("stop", "job", "--json"))["run_id"] != first["run_id"]
    assert said.index(f"round {step};") < said.index(f"resume {first['run_id']}") < said.index("localhost")
