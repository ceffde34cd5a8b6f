"""After the commands that kuiper prints, a wandb group has each run of its report exactly once."""

import json
import math
import re
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support.faults import wait_for
from tests.support.jobs import events, manager
from tests.wandb_server import WandbServer, log_in, serve  # noqa: F401 - the fixture `server`

CONF = {"algorithm": "fedavg", "num_workers": 10, "dataset": "iris", "model": "softmax", "rounds": 4, "eval_interval": 2, "seed": 1}
ONLINE = {"wandb": {"mode": "online", "project": "p"}}
STUDY = {"grid": {"seed": [1, 2]}}
GATE = """
import os, time, torch

def step(model, batch, step, gate):
    while step == 3 and not os.path.exists(gate):
        time.sleep(0.05)
    return torch.nn.functional.cross_entropy(model(batch[0]), batch[1])
"""


@pytest.fixture(autouse=True)
def project(tmp_path: Path, server: WandbServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    log_in(server)


def submit(name: str, tracker: Any, *words: str, conf: dict[str, Any] = CONF, **top: Any) -> str:
    Path(f"{name}.yml").write_text(json.dumps({"job_name": name, "mode": "simulate", "job_conf": conf | {"tracker": tracker}, **top}))
    done = manager("submit", f"{name}.yml", *words)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stderr + done.stdout


def upload_as_advised(output: str) -> None:
    command = re.search(r"[^\s`]+ -m kuiper\.record\.trackers\.upload [^`\n]+", output)
    assert command, output
    subprocess.run(shlex.split(command[0]), check=True, timeout=120)


def curves(server: WandbServer, project: str, group: str) -> list[tuple[int, list[tuple[int, float]]]]:
    """Return the seed and the test loss of each complete run of a group."""
    runs = [run for path, run in server.runs.items() if path.split("/")[1] == project and run.group == group]
    assert all(run.exit_code == 0 for run in runs)
    return sorted((json.loads(run.config)["seed"]["value"], run.points("test/loss")) for run in runs)


def recorded(pattern: str) -> list[tuple[int, float]]:
    [run_dir] = Path("logs").glob(f"{pattern}/2*")
    return [(event["step"], event["loss"]) for event in events(run_dir, "evaluation")]


def test_reused_runs_are_named_until_they_are_in_the_group(server: WandbServer) -> None:
    submit("try", ONLINE, "--follow")
    output = submit("study", ONLINE, "--follow", study=STUDY)
    expected = [(1, recorded("try")), (2, recorded("study/seed=2"))]
    assert "(seed=1)" in output and "(seed=1)" in manager("status", "study").stdout
    upload_as_advised(output)
    assert curves(server, "p", "study") == expected and curves(server, "p", "try") == expected[:1]
    assert {run.name for run in server.runs.values() if run.group == "study"} == {"seed=1", "seed=2"}
    assert "upload" not in submit("study", ONLINE, study=STUDY) + manager("status", "study").stdout

    upload_as_advised(submit("final", ONLINE, "-o", "tracker.wandb.project=paper", study=STUDY))
    assert curves(server, "paper", "final") == expected and len(server.runs) == 5


def test_the_destination_is_that_of_the_last_submit(server: WandbServer, monkeypatch: pytest.MonkeyPatch) -> None:
    tracker = {"wandb": {"mode": "online"}}
    assert "upload" not in submit("study", tracker, "--follow", study=STUDY)
    assert "upload" not in submit("study", tracker, "-o", "tracker.wandb.entity=ann", study=STUDY)  # the default one
    assert "upload" in submit("study", tracker, "-o", "tracker.wandb.group=mistyped", study=STUDY)
    assert "upload" not in submit("study", tracker, study=STUDY) + manager("status", "study").stdout
    monkeypatch.setenv("WANDB_PROJECT", "exported")
    output = submit("study", tracker, study=STUDY)
    monkeypatch.delenv("WANDB_PROJECT")
    upload_as_advised(output)
    assert curves(server, "exported", "study") == [(seed, recorded(f"study/seed={seed}")) for seed in (1, 2)]
    assert len(server.runs) == 4


@pytest.mark.parametrize("synced_by_hand", [False, True])
def test_an_outage_at_the_end_leaves_one_run(synced_by_hand: bool, server: WandbServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WANDB_FINISH_TIMEOUT", "1")
    monkeypatch.setenv("WANDB_X_FILE_STREAM_TRANSMIT_INTERVAL", "0.1")
    Path("gate.py").write_text(GATE)
    step = {"_target_": "gate.step", "gate": str(Path("open").absolute())}
    conf = {"algorithm": "parameter_server", "num_workers": 2, "dataset": "iris", "model": "softmax", "steps": 6, "eval_interval": 1,
            "task": "classification", "train_step": step, "self_check": False, "seed": 1}
    submit("one", ONLINE, conf=conf, allow=["gate"])
    try:
        wait_for(lambda: any(run.lines for run in list(server.runs.values())))
        server.failures = math.inf
    finally:
        Path("open").touch()
    assert manager("wait", "one").returncode == 0
    server.failures = 0
    [(path, partial)] = server.runs.items()
    assert len(partial.points("test/loss")) < 7 and "went offline" in manager("status", "one").stdout
    if synced_by_hand:
        subprocess.run([sys.executable, "-m", "wandb", "sync", *Path("logs").glob("one/*/ps/wandb/offline-run-*")], check=True, timeout=120)

    upload_as_advised(manager("collect", "one").stdout)

    assert curves(server, "p", "one") == [(1, recorded("one"))] and partial.group == "one"
    assert len(server.runs) == 1 + synced_by_hand
    shown = manager("status", "one").stdout + manager("collect", "one").stdout
    assert f"/runs/{path.split('/')[2]}\n" in shown and "upload" not in shown
