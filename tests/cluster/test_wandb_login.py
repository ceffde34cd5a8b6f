"""The key of `wandb login` reaches a host only through `secrets`, and a run that stayed offline there is uploaded here."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cluster.jobs import SHORT, few, spec, status
from tests.cluster.lab import Lab
from tests.support.jobs import manager
from tests.wandb_server import KEY, WandbServer, serve  # noqa: F401 - the fixture `server`

pytestmark = [pytest.mark.cluster, pytest.mark.usefixtures("forked_jobs")]


def wandb(*words: str) -> None:
    done = subprocess.run([sys.executable, "-m", "wandb", *words], capture_output=True, text=True, timeout=120)
    assert done.returncode == 0 and "ERROR" not in done.stderr, done.stderr


def test_the_login_travels_only_as_a_secret(lab: Lab, server: WandbServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    wandb("login", "--host", server.url, KEY)
    monkeypatch.delenv("WANDB_BASE_URL")  # the login knows its server
    confined = [name for name in server.environment() if name in os.environ]
    conf = {**SHORT, "dataset": "iris", "num_workers": 2, "f": 0, "tracker": {"wandb": {"mode": "online", "entity": "team"}}}

    def run(name: str, secrets: list[str]) -> tuple[str, str]:
        path = spec(few(lab, 2), tmp_path, name, conf, secrets=secrets)
        done = manager("submit", str(path), "--follow")
        assert done.returncode == 0, done.stderr
        return done.stderr, f"team/kuiper/{status(name)['run_id']}"

    said, run_path = run("unnamed", confined)
    assert "`secrets: [WANDB_API_KEY]` sends yours" in said and not server.runs
    assert "wandb went offline (No API key" in manager("status", "unnamed").stdout
    command = shlex.split(manager("collect", "unnamed").stdout.splitlines()[-1])
    assert command[:2] == ["wandb", "sync"]
    wandb(*command[1:])
    assert [step for step, _ in server.runs[run_path].points("train/loss")] == list(range(1, 7))
    assert "wandb sync" not in manager("collect", "unnamed").stdout

    said, run_path = run("named", [*confined, "WANDB_API_KEY"])
    assert f"wandb: {server.url}/{run_path.replace('kuiper', 'kuiper/runs')}\n" in said
    assert [step for step, _ in server.runs[run_path].points("train/loss")] == list(range(1, 7))
    assert "wandb sync" not in manager("collect", "named").stdout
    folders = [tmp_path / "logs", *(Path(host.home) for host in few(lab, 2).hosts)]
    assert not [path for folder in folders for path in folder.rglob("*") if path.is_file() and KEY.encode() in path.read_bytes()]
