"""A run that is killed and resumed ends with the bits of one that was not: losses, scores, models, clocks."""

import json
import shutil
from pathlib import Path
from typing import Any

import pytest
import yaml

from kuiper.agent.processes import marked
from kuiper.errors import JobFailed
from kuiper.record import load_perf
from kuiper.record.metrics import read_metrics
from tests.support import forked
from tests.support.families import COMMON, FAMILIES
from tests.support.faults import at_step, kill, start, wait_for
from tests.support.jobs import events, manager, only, trajectory, write_spec
from tests.support.resuming import dying_spec, forget_last_checkpoint, killed_and_resumed
from tests.support.simulating import simulate

NOT_OF_THE_MODEL = ("wall", "phases", "clock", "train_clock", "bytes_in", "bytes_out")


def evaluations(run_dir: Path, without: tuple[str, ...] = ("wall", "phases")) -> list[dict[str, Any]]:
    perf = load_perf(run_dir / "ps" / "training_perf")["perf"]
    for entry in perf.values():
        for key in without:
            entry.get("peers", {}).pop(key, None)
    return [{key: value for key, value in entry.items() if key not in without} for entry in perf.values()]


def clocks(run_dir: Path) -> list[float]:
    return [event["clock"] for event in events(run_dir, "step")]


@pytest.mark.parametrize("processes", [0, 2])
def test_the_compression_errors_of_stale_clients_are_those_of_the_checkpoint(processes: int, tmp_path: Path) -> None:
    algorithm = {"fedbuff": {"buffer": 2, "concurrency": 8, "local_steps": 2}}
    conf = {**COMMON, **FAMILIES["fedbuff"], "algorithm": algorithm, "compressor": "top_k", "num_workers": 8, "rounds": 7, "checkpoint_interval": 4}
    spec = write_spec(tmp_path, "job", conf, processes)
    job = forked.Forked(spec, simulate=not processes)
    whole = trajectory(job.succeeded())
    assert max(events(job.run_dir, "step")[4]["staleness"]) > 0
    forget_last_checkpoint(job.run_dir)
    job.resume()
    assert [event["step"] for event in events(job.run_dir, "resumed")] == [4] and trajectory(job.run_dir) == whole


@pytest.mark.quick
def test_damaged_checkpoints_are_passed_over(tmp_path: Path, capsys: pytest.CaptureFixture) -> None:
    conf = {**COMMON, **FAMILIES["gossiping_sgd"], "checkpoint_interval": 2}
    spec = write_spec(tmp_path, "job", conf, 0)
    whole = simulate(tmp_path / "whole", spec=spec)
    expected = trajectory(whole)
    kept = whole / "ps" / "checkpoint"
    assert {path.name for path in kept.iterdir() if path.suffix != ".state"} == {"6.checkpoint", "8.checkpoint", "10.checkpoint", "evaluations.jsonl"}
    for step in (10, 8, 6):
        path = kept / f"{step}.checkpoint"
        data = bytearray(path.read_bytes())
        data[len(data) // 2] ^= 1
        path.write_bytes(data)
        capsys.readouterr()
        if step == 6:  # the last: going on would be beginning again
            with pytest.raises(JobFailed, match="ended at step 10.*\n.*`kuiper retry run`"):
                simulate(whole, spec=spec, resume=True)
        else:
            simulate(whole, spec=spec, resume=True)
        assert "checksum" in capsys.readouterr().err
        assert trajectory(whole) == expected
        for later in range(step, 12, 2):  # it was made again: damage it for the next round
            (kept / f"{later}.checkpoint").write_bytes(b"")


def killed(folder: Path, conf: dict[str, Any], processes: int, step: int) -> Path:
    """The run directory of a job that was killed whole at a step."""
    spec = dying_spec(folder, conf, processes, step)
    how = [] if processes else ["--simulate"]
    assert manager("submit", str(spec), "--follow", *how).returncode == 100
    [run_dir] = (folder / "logs" / "job").iterdir()
    assert not (folder / "die_at").exists() and not marked(KUIPER_RUN=run_dir.name)
    return run_dir


@pytest.mark.parametrize("family", ["parameter_server", "all_reduce", "elastic_gossip", "scaffold"])
def test_processes_go_on_with_the_same_bits(family: str, tmp_path: Path) -> None:
    conf = {**COMMON, **FAMILIES[family], "checkpoint_interval": 2, "eval_interval": 2}
    if family == "parameter_server":
        conf |= {"algorithm": family, "worker_momentum": "mu2", "optimizer": "anytime"}
    whole = forked.follow(write_spec(tmp_path, "whole", conf, 0), simulate=True)
    step, expected = (5, 4) if "rounds" in conf else (8, 6)
    if "rounds" in conf:  # one worker may begin round 5 while the other still writes its checkpoint
        (tmp_path / "die_after").write_text("4.checkpoint")
    if family != "parameter_server":
        run_dir = killed_and_resumed(tmp_path, conf, 2, step)
    else:  # as a user; the newest is damaged at one process only: the one before it is taken by all
        run_dir = killed(tmp_path, conf, 2, step)
        newest = max((run_dir / "worker_1" / "checkpoint").glob("*.checkpoint"), key=lambda path: int(path.stem))
        newest.write_bytes(newest.read_bytes()[:-1])
        expected = int(newest.stem) - 2
        done = manager("resume", "job", "--follow", "--json")
        assert done.returncode == 0, done.stdout + done.stderr
        assert only(done)["state"] == "SUCCEEDED"
    assert trajectory(run_dir) == trajectory(whole)
    assert evaluations(run_dir, NOT_OF_THE_MODEL) == evaluations(whole, NOT_OF_THE_MODEL)
    for process in ("ps", "worker_1", "worker_2"):
        assert [event["step"] for event in events(run_dir, "resumed", process)] == [expected]
    if family == "parameter_server":
        assert "checksum" in (run_dir / "worker_1" / "log").read_text()
        assert f"step {expected + 2} is not whole at worker_1" in (run_dir / "ps" / "log").read_text()
    assert clocks(run_dir) == sorted(clocks(run_dir))


def test_a_worker_that_was_gone_takes_part_again(tmp_path: Path) -> None:
    conf = {**COMMON, **FAMILIES["parameter_server"], "aggregator": "median", "num_workers": 4, "num_byzantine": 0,
            "attack": "none", "f": 1, "steps": 100_000, "eval_interval": 1000, "checkpoint_interval": 5,
            "schedule": "paced"}
    job = start(write_spec(tmp_path, "gone", conf, 4))
    kill(job, "worker_2")
    before = at_step(job)
    wait_for(lambda: at_step(job) > before + 25)
    assert manager("stop", "gone").returncode == 0
    assert manager("resume", "gone").returncode == 0
    wait_for(lambda: events(job["run_dir"], "resumed"))
    [resumed] = events(job["run_dir"], "resumed")
    assert resumed["step"] > before + 25
    wait_for(lambda: events(job["run_dir"], "step")[-1]["step"] > resumed["step"])
    assert events(job["run_dir"], "step")[-1]["rows"] == 4
    said = (Path(job["run_dir"]) / "worker_2" / "log").read_text()
    assert f"for step {resumed['step']}, the newest state that this process has is of step" in said
    assert manager("stop", "gone").returncode == 0


def test_resume_as_a_user_sees_it(tmp_path: Path) -> None:
    conf = {**COMMON, **FAMILIES["parameter_server"], "checkpoint_interval": 3}
    run_dir = killed(tmp_path, conf, 0, 6)
    assert manager("resume", "nobody").returncode == 102
    done = manager("resume", run_dir.name, "--follow", "--json")
    assert done.returncode == 0, done.stderr
    assert [event["step"] for event in events(run_dir, "resumed")] == [3]
    again = manager("resume", "job")
    assert again.returncode == 5 and "has succeeded" in again.stderr

    long = {**conf, "steps": 1_000_000, "eval_interval": 1000, "schedule": "paced"}
    other = write_spec(tmp_path, "job", long, 0)
    assert manager("submit", str(other), "--simulate").returncode == 0
    for key, why in (("job", "is RUNNING"), (run_dir.name, "has succeeded")):
        refused = manager("resume", key)
        assert refused.returncode == 5 and why in refused.stderr
    [*_, last] = sorted((tmp_path / "logs" / "job").iterdir())
    wait_for(lambda: at_step({"run_dir": last}) > 3)
    assert manager("stop", "job").returncode == 0  # which keeps a checkpoint first
    stopped = events(last, "step")[-1]["step"]
    assert (last / "ps" / "checkpoint" / f"{stopped}.checkpoint").exists()
    assert manager("resume", "job").returncode == 0
    wait_for(lambda: at_step({"run_dir": last}) > stopped)
    assert [event["step"] for event in events(last, "resumed")] == [stopped]
    assert manager("stop", "job").returncode == 0

    path = last / "config.yaml"
    config = yaml.safe_load(path.read_text())
    config["conf"]["checkpoint_interval"] = None
    path.write_text(yaml.safe_dump(config))
    shutil.rmtree(last / "ps" / "checkpoint")  # with one, it would continue, as a paused job does
    refused = manager("resume", "job")
    assert refused.returncode == 3 and "keeps no checkpoints" in refused.stderr


def test_a_job_without_a_checkpoint_is_not_begun_again_quietly(tmp_path: Path) -> None:
    conf = {**COMMON, **FAMILIES["parameter_server"], "checkpoint_interval": 1_000_000}
    run_dir = killed(tmp_path, conf, 2, 4)
    before = (run_dir / "ps" / "metrics.jsonl").read_bytes()
    refused = manager("resume", "job", "--json")
    told = json.loads(refused.stdout)
    assert refused.returncode == told["exit_code"] == 5 and f"retry {run_dir.name}`" in told["remedy"]
    assert "without a checkpoint" in told["error"] and "every 1000000 steps" in told["error"]
    assert (run_dir / "ps" / "metrics.jsonl").read_bytes() == before
    assert manager("retry", "job", "--follow").returncode == 0

    long = write_spec(tmp_path, "two", {**conf, "steps": 1_000_000, "seed": [1, 2], "schedule": "paced"}, 2)
    assert manager("submit", str(long)).returncode == 0
    [first] = (tmp_path / "logs" / "two/seed=1").iterdir()
    wait_for(lambda: at_step({"run_dir": first}) > 0)
    assert manager("stop", "two").returncode == 0
    for file in first.glob("*/checkpoint/*.checkpoint"):  # as after a stop that reaches no checkpoint
        file.unlink()
    earlier = events(first, "start")
    begun = manager("resume", "two")
    assert begun.returncode == 0 and "two/seed=1 has no checkpoint: it begins again" in begun.stderr, begun.stderr
    assert "two/seed=2 had not trained yet" in begun.stderr
    wait_for(lambda: events(first, "start") not in ([], earlier))  # the old record stays until the process cuts it
    wait_for(lambda: at_step({"run_dir": first}) > 0)
    lines = read_metrics(first / "ps" / "metrics.jsonl")
    assert next(event["step"] for event in lines if event["event"] == "step") == 1
    assert sum(event["event"] == "start" for event in lines) == 1
    assert manager("stop", "two").returncode == 0
