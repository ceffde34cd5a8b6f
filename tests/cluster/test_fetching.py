"""A watcher brings the results of a job over ssh to the submitter, and forwards its metrics to wandb from there."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest

from kuiper.record.checkpoints import CheckpointManager
from tests.cluster.jobs import SHORT, begin, few, held, spec, there
from tests.cluster.lab import Lab
from tests.support.faults import wait_for
from tests.support.jobs import events, manager, only
from tests.wandb_server import KEY, WandbServer, log_in, serve  # noqa: F401 - the fixture `server`

pytestmark = pytest.mark.usefixtures("forked_jobs")


def test_results_come_home_and_reach_wandb_once(lab: Lab, server: WandbServer, tmp_path: Path) -> None:
    log_in(server)
    lab, limit = few(lab, 2), held(tmp_path)
    limit.write_text("5")
    conf = {**SHORT, "dataset": "iris", "num_workers": 2, "f": 0, "steps": 8, "schedule": "held", "checkpoint_interval": 2,
            "worker_momentum": "damped", "tracker": {"wandb": {"mode": "forward"}}}
    path = spec(lab, tmp_path, "home", conf, allow=["held"])
    job = only(manager("submit", str(path), "--json"))
    run_dir, name = Path(job["run_dir"]), f"ann/kuiper/{job['run_id']}"

    first = begin("wait", "home", "--checkpoints", stdout=subprocess.DEVNULL)
    try:
        wait_for(lambda: all((run_dir / one / "checkpoint" / "4.checkpoint").exists() for one in ("ps", "worker_1")))
        wait_for(lambda: name in server.runs and server.runs[name].points("train/loss"))
    finally:
        first.kill()
        first.wait()
    assert CheckpointManager(run_dir / "ps" / "checkpoint").undamaged() == [4]
    limit.write_text("99")
    waited = manager("wait", "home")
    assert waited.returncode == 0 and not waited.stderr, waited.stderr

    run = server.runs[name]
    assert run.points("train/loss") == [(one["step"], one["loss"]) for one in events(run_dir, "step")] and len(run.lines) == 9
    assert run.points("seconds/compute") == [(one["step"], one["compute"]) for one in events(run_dir, "step", "worker_1")]
    timed = [(row["test/clock"], row["by_time/top_1"]) for row in map(json.loads, run.lines) if "by_time/top_1" in row]
    assert timed == [(one["clock"], one["top_1"]) for one in events(run_dir, "evaluation")]
    assert f"wandb: {server.url}" in manager("status", "home").stdout
    server.requests.clear()
    assert manager("wait", "home").returncode == 0 and not server.requests
    on_hosts = [file for host in lab.hosts for file in Path(host.home).rglob("*") if file.is_file()]
    assert not [file for file in on_hosts if KEY.encode() in file.read_bytes()]
    remote = there(lab.hosts[0], job, "ps")
    assert not (remote / "wandb").exists()

    perf = run_dir / "ps" / "training_perf"
    perf.unlink()
    assert "nothing to do" in manager("submit", str(path), "--needed").stdout
    assert perf.read_bytes() == (remote / "training_perf").read_bytes()
    perf.unlink()
    shutil.rmtree(remote.parent)
    again = manager("submit", str(path), "--needed", "--follow")
    assert again.returncode == 0 and "no longer has them" in again.stderr and "training_perf: " in again.stdout, again.stderr


@pytest.mark.parametrize("fetched_by", ["wait", "collect"])
def test_a_job_that_has_ended_and_was_fetched_needs_no_host(fetched_by: str, lab: Lab, tmp_path: Path) -> None:
    lab = few(lab, 2)
    job = only(manager("submit", str(spec(lab, tmp_path, "tiny", {**SHORT, "dataset": "iris", "num_workers": 2, "f": 0})), "--json"))
    folders = [there(host, job, name) for host, name in zip(lab.hosts, ("ps", "worker_1"), strict=True)]
    wait_for(lambda: all((folder / "exit.json").exists() for folder in folders))
    lines = sum(len((folder / "log").read_text().splitlines()) for folder in folders)
    assert manager(fetched_by, "tiny").returncode == 0

    def check() -> None:
        for words in (["status"], ["status", "-w"], ["logs"], ["logs", "-f"], ["logs", "--phases"]):
            done = manager(*words, "tiny")
            assert done.returncode == 0 and "worker_1" in done.stdout, done.stdout + done.stderr
            assert "local copies" in done.stderr or "--phases" in words
        assert len(manager("logs", "tiny", "--json").stdout.splitlines()) == lines
        seen = only(manager("status", "tiny", "--json"))
        assert seen["state"] == "SUCCEEDED" and {(one["state"], one["step"]) for one in seen["processes"]} == {("SUCCEEDED", 6)}

    for host in lab.hosts:
        host.stop()
    check()
    for host, folder in zip(lab.hosts, folders, strict=True):
        host.start()
        shutil.rmtree(folder.parent)
    if fetched_by == "wait":
        check()


def test_the_copy_of_a_stopped_job_is_shown_without_hosts_only_until_it_is_resumed(lab: Lab, tmp_path: Path) -> None:
    lab, limit = few(lab, 2), held(tmp_path)
    limit.write_text("3")
    conf = {**SHORT, "dataset": "iris", "num_workers": 2, "f": 0, "schedule": "held", "checkpoint_interval": 2}
    job = only(manager("submit", str(spec(lab, tmp_path, "tiny", conf, allow=["held"])), "--json"))
    wait_for((there(lab.hosts[0], job, "ps") / "checkpoint" / "2.checkpoint").exists)
    assert manager("collect", "tiny").returncode == 0 and manager("stop", "tiny", "--grace", "1").returncode == 0

    def without_hosts(verb: str) -> subprocess.CompletedProcess:
        for host in lab.hosts:
            host.stop()
        done = manager(verb, "tiny", "--json") if verb == "logs" else manager(verb, "tiny")
        for host in lab.hosts:
            host.start()
        return done

    done = without_hosts("status")
    assert done.returncode == 0 and "STOPPED" in done.stdout and "without a checkpoint" not in done.stdout, done.stderr
    logs = [there(host, job, name) / "log" for host, name in zip(lab.hosts, ("ps", "worker_1"), strict=True)]
    assert without_hosts("logs").stdout.count("\n") == sum(log.read_text().count("\n") for log in logs)
    assert manager("resume", "tiny").returncode == 0
    codes = [without_hosts(verb).returncode for verb in ("status", "logs")]
    manager("stop", "tiny", "--grace", "0")
    assert codes == [104, 104]
