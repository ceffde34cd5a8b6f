"""The key of `wandb login` reaches a host only through `secrets`, and a run that stayed offline there is uploaded here."""

import os
import pickle
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from tests.cluster.jobs import SHORT, few, spec, status
from tests.cluster.lab import Lab
from tests.support.jobs import manager
from tests.support.pages import blocks
from tests.wandb_server import KEY, WandbServer, log_in, serve  # noqa: F401 - the fixture `server`


def wandb(*words: str) -> None:
    done = subprocess.run([sys.executable, "-m", "wandb", *words], capture_output=True, text=True, timeout=120)
    assert done.returncode == 0 and "ERROR" not in done.stderr, done.stderr


@pytest.mark.usefixtures("forked_jobs")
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


def test_the_job_of_the_readme_sends_its_training_perf_from_three_hosts(lab: Lab, server: WandbServer) -> None:
    log_in(server)
    files = {text.partition("\n")[0]: text for _, text in blocks("README.md")}
    job = yaml.safe_load(files["# conf.yml"]) | few(lab, 3).spec("demo", secrets=[*server.environment(), "WANDB_API_KEY"])
    job["job_conf"] |= {"tracker": {"wandb": {"mode": "online"}}, "rounds": 30, "optimizer": "sgd"}
    Path("conf.yml").write_text(yaml.safe_dump(job))
    done = manager("submit", "conf.yml", "--follow")
    assert done.returncode == 0 and "wandb gets the metrics, but" not in done.stderr, done.stderr
    [path], [run] = Path("logs/demo").glob("*/ps/training_perf"), server.runs.values()
    perf = pickle.loads(path.read_bytes())["perf"]
    for name, key in (("test/top_1", "top_1: "), ("test/loss", "loss"), ("test/clock", "clock")):
        assert run.points(name) == [(step, entry[key]) for step, entry in perf.items()]
    assert perf[30]["top_1: "] > 90
