"""What only Slurm has: a queue, a time limit, `scancel`, nodes without a login. The rest is in test_launchers."""

import json
import os
import re
import signal
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
import yaml

from kuiper.agent import processes
from kuiper.agent.files import read
from tests.cluster.conftest import slurm_lab_or_skip
from tests.cluster.jobs import LONG, SHORT, asleep, cmdline, nothing_left, status, submit
from tests.cluster.lab import Lab
from tests.cluster.sites import Site, Slurm
from tests.cluster.slurm_lab import SlurmLab
from tests.support import forked
from tests.support.faults import wait_for
from tests.support.jobs import events, manager, trajectory, write_spec

pytestmark = [pytest.mark.slurm, pytest.mark.usefixtures("forked_jobs")]
CONF = {**LONG, "dataset": "iris", "num_workers": 4, "checkpoint_interval": 10, "silence": 5}
PEERS = {**{key: value for key, value in SHORT.items() if key not in ("aggregator", "f")}, "algorithm": "all_reduce"}
step, trains = Site().step, Site().trains
EXAMPLE = Path(__file__).parents[2] / "configs" / "slurm_example.yml"
LOADER = """
import torch

def load(root):
    x = torch.linspace(-1, 1, 4 * int(open(root + "/count").read())).reshape(-1, 4)
    both = torch.utils.data.TensorDataset(x, (x.sum(1) > 0).long())
    return both, both
"""
STRAYS = ["setsid -f sleep 987", "trap '' TERM; setsid -f sleep 987; trap - TERM"]


def spec(lab: SlurmLab, folder: Path, name: str, workers: int = 2, **more: Any) -> Path:
    return Slurm(lab).spec(folder, name, CONF, workers=workers, **{"limits": {"grace": 2}, **more})


def states(name: str) -> list[str]:
    seen = status(name)
    return [seen["state"], *(process["state"] for process in seen["processes"])]


def test_what_waits_in_the_queue(slurm: SlurmLab, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for command in ("SBATCH", "SQUEUE", "SCANCEL"):  # as in a user's profile
        monkeypatch.setenv(f"{command}_PARTITION", "another")
    submit(spec(slurm, tmp_path, "first", workers=4))
    for name in ("second", "third"):
        submit(spec(slurm, tmp_path, name))
    wait_for(lambda: status("second")["reason"] == "in Slurm's queue: Resources")
    assert sorted(slurm.run("squeue", "-h", "-o", "%5j").split()) == ["first", "secon", "third"]
    assert status("third")["state"] == "QUEUED"
    slurm.run("scancel", slurm.job(status("second")["run_id"], "%i"))
    assert states("second") == ["STOPPED"] * 4
    assert manager("stop", "third").returncode == 0 and states("third") == ["STOPPED"] * 4
    assert manager("stop", "first").returncode == 0 and states("first") == ["STOPPED"] * 6


@pytest.fixture(params=["linuxproc", "cgroup"])
def tracking(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[SlurmLab]:
    """A cluster of two nodes, with a way in which Slurm finds processes."""
    request.getfixturevalue("trust")
    lab = slurm_lab_or_skip(2, track=request.param)
    monkeypatch.setenv("SLURM_CONF", str(lab.conf))
    yield lab
    lab.down()


def agent_of(job: dict[str, Any], process: str) -> int:
    found = processes.marked(KUIPER_RUN=job["run_id"], KUIPER_PROCESS=process)
    [pid] = [who["pid"] for who in found if " supervise " in cmdline(who["pid"])]
    return pid


def test_orphans_are_found(tracking: SlurmLab, tmp_path: Path) -> None:
    """By `stop`, by `scancel`, and by `clean` or `stop` where Slurm has killed all that would have found them."""
    for name in ("stopped", "cancelled", "killed", "killed-and-stopped"):
        job = submit(spec(tracking, tmp_path, name, 1, setup_commands=STRAYS))
        wait_for(lambda job=job: step(job) > 0)
        number = tracking.job(job["run_id"], "%i")
        agent = agent_of(job, "worker_1")
        _, task, _ = processes.stat(agent)
        if name == "cancelled":  # until `scancel` wakes it: it would end the worker at once
            os.kill(task, signal.SIGSTOP)
        elif name != "stopped":
            os.kill(agent_of(job, "ps"), signal.SIGSTOP)  # or it might record that the worker is lost
            os.kill(task, signal.SIGKILL)
        with suppress(ProcessLookupError):  # in a cgroup it ends with its task
            os.kill(agent, signal.SIGKILL)
        if name == "stopped":
            assert manager("stop", name).returncode == 0
        elif name == "cancelled":
            tracking.run("scancel", number)
            assert manager("wait", name).returncode == 103
            wait_for(lambda job=job: not processes.marked(KUIPER_RUN=job["run_id"]))
        else:
            tracking.run("scancel", "--signal=KILL", "--full", number)
            assert manager("wait", name).returncode == 103
            wait_for(lambda: tracking.idle == 2)
            wait_for(lambda job=job: asleep(job) == processes.marked(KUIPER_RUN=job["run_id"]))
            left = asleep(job)
            found = json.loads(manager("clean", "--older-than", "0s", "--dry-run", "--json").stdout)
            print(left, found)
            assert sum(len(one["pids"]) for one in found["leftovers"] if one["host"] in tracking.nodes) == len(left)
            done = manager("clean", "--older-than", "0s", "--yes", "--json") if name == "killed" else manager("stop", name)
            assert done.returncode == 0, done.stdout
        nothing_left(job)


def test_a_time_limit_and_a_lost_server(slurm: SlurmLab, tmp_path: Path) -> None:
    """At its time limit a job is queued again, and continues; without its server's node it ends, and is resumed."""
    job = submit(spec(slurm, tmp_path, "day"))  # without `time`: the limit is the cluster's
    wait_for(lambda: step(job) > 20)
    number = slurm.job(job["run_id"], "%i")
    slurm.run("scontrol", "update", f"JobId={number}", "EndTime=now+115")  # seconds; Slurm looks at limits every 30
    wait_for(lambda: status("day")["reason"].endswith("in Slurm's queue: BeginTime; interrupted by Slurm: time limit"))
    slurm.run("scontrol", "update", f"JobId={number}", "StartTime=now+2")  # seconds; a node refuses a start in the same second
    endpoint = str(Path(job["run_dir"], "ps", "endpoint.json"))
    wait_for(lambda: (read(endpoint) or {}).get("start") == f"{number}.1")
    before = step(job)
    trains(job)
    assert step(job) > before >= 20 and states("day") == ["RUNNING"] * 4
    assert "Requeue=0" in slurm.run("scontrol", "show", "job", number)  # by anybody else it would wait as STOPPED

    slurm.fail(status("day")["processes"][0]["host"])
    assert manager("wait", "day").returncode == 100
    assert states("day")[:2] == ["LOST"] * 2
    assert manager("resume", "day").returncode == 0
    trains(job)
    assert manager("stop", "day").returncode == 0


def test_accounts_tell_what_the_controller_has_forgotten(accounted: SlurmLab, tmp_path: Path) -> None:
    def held(account: str) -> Path:
        return write_spec(tmp_path, account, CONF, 0, ps_ip=[], launcher={"slurm": {"account": account, "extra": ["--hold"]}})

    assert verdicts(held("nobody"))["slurm"] == "wrong"
    job = submit(held("root"))
    number = accounted.job(job["run_id"], "%i")
    wait_for(lambda: job["run_id"] in accounted.run("sacct", "-Pj", number))  # cancelled earlier, it has no name there
    accounted.run("scancel", number)
    wait_for(lambda: "CANCELLED" in accounted.run("sacct", "-Pj", number))
    accounted.stop_controller()
    accounted.start_controller(forget=True)
    assert not accounted.job(job["run_id"]) and states("root") == ["STOPPED"] * 3


def output(*words: str) -> str:
    done = manager(*words)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def verdicts(path: Path, *words: str) -> dict[str, str]:
    done = manager("doctor", str(path), "--json", *words)
    print(done.stdout, done.stderr)
    return {one["subject"]: one["verdict"] for one in json.loads(done.stdout)}


def test_a_study_through_a_login_node(slurm: SlurmLab, login: Lab, tmp_path: Path) -> None:
    """The example as a study: it runs while the submitter is away, one job at a time, and ends in a report."""
    [host], path, gate = login.hosts, tmp_path / "conf.yml", tmp_path / "gate"
    example = yaml.safe_load(EXAMPLE.read_text())
    example["launcher"]["slurm"] |= {"partition": "all", "workers": 1, "memory": "2G", "login": {"host": host.address, "port": host.port}}
    example["setup_commands"] += [f'until [ "$KUIPER_PROCESS" != ps ] || [ -e "{gate}" ]; do sleep 0.1; done']
    path.write_text(yaml.safe_dump(example | {
        "auth": login.spec("")["auth"], "log_path": str(tmp_path / "logs"), "job_conf": {**SHORT, "seed": [1, 2]},
        "study": {"grid": {"batch_size": [4, 8]}, "parallel": 1}}))
    before = slurm.run("squeue", "-h", "-t", "all", "-o", "%i").split()
    assert verdicts(path)["nodes"] == "warning" and {*slurm.run("squeue", "-h", "-t", "all", "-o", "%i").split()} <= {*before}
    found = verdicts(path, "--probe")
    assert "wrong" not in found.values() and found["partition"] == found["slurm"] == found["nodes"] == found["node versions"] == "ok"
    assert "#SBATCH --partition=all" in output("plan", str(path))

    jobs = submit(path)
    wait_for(lambda: [slurm.job(job["run_id"], "%T", "%r") for job in jobs] == ["RUNNING|None", *["PENDING|Dependency"] * 3])
    host.stop()
    gate.touch()
    wait_for(lambda: not slurm.run("squeue", "-h"), 300)
    assert [slurm.job(job["run_id"]) for job in jobs] == ["COMPLETED"] * 4
    host.start()

    output("wait", "slurm-example")
    output("collect", "slurm-example")
    report = json.loads(output("report", "slurm-example", "-o", "report.md", "--json"))
    assert report["runs"] == 4 and "| batch_size" in Path(report["output"]).read_text()
    assert any(Path(file).suffix in (".png", ".svg") and Path(file).stat().st_size for file in report["files"])


def test_five_nodes_train_to_the_end_with_the_bits_of_a_simulation(slurm: SlurmLab, tmp_path: Path) -> None:
    conf = {**SHORT, "num_workers": 4, "engine": "sequential"}
    job = submit(Slurm(slurm).spec(tmp_path, "five", conf, workers=4))
    output("wait", "five")
    wait_for(lambda: slurm.job(job["run_id"]) == "COMPLETED")
    assert states("five") == ["SUCCEEDED"] * 6
    assert sorted(process["host"] for process in status("five")["processes"]) == slurm.nodes
    assert trajectory(job["run_dir"]) == trajectory(forked.follow(write_spec(tmp_path, "alone", conf, 0), simulate=True))


@pytest.fixture
def wide(trust: object, monkeypatch: pytest.MonkeyPatch) -> Iterator[SlurmLab]:
    """A cluster of three nodes with more cores than GPUs."""
    lab = slurm_lab_or_skip(3, cpus=4)
    monkeypatch.setenv("SLURM_CONF", str(lab.conf))
    yield lab
    lab.down()


def test_each_worker_has_a_gpu_and_the_server_none(wide: SlurmLab, tmp_path: Path) -> None:
    """Slurm hands out GPUs that torch does not find: `doctor` says so, and `device: auto` trains without them."""
    note = f'echo "$SLURMD_NODENAME:$CUDA_VISIBLE_DEVICES" > "{tmp_path}/$KUIPER_PROCESS.gpu"'
    options = {"workers": 4, "gpus": 1, "extra": ["--exclude n0", "--no-requeue"]}
    path = write_spec(tmp_path, "gpus", CONF, 0, ps_ip=[], launcher={"slurm": options},
                      setup_commands=[note, "export CUDA_VISIBLE_DEVICES="])
    found = verdicts(path, "--probe", "-o", "device=cuda")
    assert [subject for subject, verdict in found.items() if verdict == "wrong"] == ["node gpus"]
    assert (tmp_path / "survey.gpu").read_text() == "n1:0\n"
    [planned] = json.loads(output("plan", str(path), "--json"))
    assert [process["device"] for process in planned["hosts"][0]["processes"]] == ["cpu", *["auto"] * 4]
    assert "launcher.slurm.gpus" in manager("check", str(path), "-o", "device=cpu").stderr

    job = submit(path)
    trains(job)
    assert (tmp_path / "ps.gpu").read_text() == "n1:\n"
    assert sorted(file.read_text().strip() for file in tmp_path.glob("worker_*.gpu")) == ["n1:0", "n1:1", "n2:0", "n2:1"]
    output("stop", "gpus")
    assert states("gpus") == ["STOPPED"] * 6 and "error" not in Path(job["run_dir"], "slurm.log").read_text()
    nothing_left(job)


@pytest.mark.parametrize("conf", [SHORT, {**PEERS, "transport": "collective"}], ids=["server", "observer"])
def test_ps_shares_a_gpu_and_ranks_survive_export_none(conf: dict, wide: SlurmLab, tmp_path: Path,
                                                      monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SBATCH_EXPORT", "NONE")
    monkeypatch.setenv("NOT_EXPORTED", "leaked")
    seen = "$SLURMD_NODENAME:$CUDA_VISIBLE_DEVICES ${KUIPER_SCORE_THREADS-none} $OMP_NUM_THREADS $NOT_EXPORTED"
    options = {"workers": 3, "gpus": 1, "share_gpu": True, "cpus": 2, "extra": ["--export=NONE", "--exclude=n0"]}
    job = submit(write_spec(tmp_path, "shared", {**conf, "num_workers": 4}, 0, ps_ip=[], launcher={"slurm": options},
                            setup_commands=[f'echo "{seen}" >> "{tmp_path}/$KUIPER_PROCESS.seen"', "export CUDA_VISIBLE_DEVICES="]))
    output("wait", "shared")
    assert {path.stem: path.read_text().strip() for path in tmp_path.glob("[pw]*.seen")} == {
        "ps": "n1:0 2 1", "worker_1": "n1:0 none 1", "worker_2": "n1:1 none 1", "worker_3": "n2:0 none 1"}
    wait_for(lambda: wide.job(job["run_id"]) == "COMPLETED")
    nothing_left(job)


@pytest.mark.parametrize("limit", [["account", "root", "set", "MaxSubmitJobs=2"], ["qos", "normal", "set", "MaxSubmitJobsPerUser=2"],
                                   ["qos", "normal", "set", "MaxSubmitJobsPerAccount=2"]], ids=["association", "qos", "qos per account"])
def test_a_study_is_submitted_in_parts_at_a_submit_limit(limit: list[str], accounted: SlurmLab, tmp_path: Path) -> None:
    def queue() -> list[list[str]]:
        return [line.split("|") for line in accounted.run("squeue", "-h", "-S", "i", "-o", "%i|%j|%E").splitlines()]

    accounted.run("sacctmgr", "-i", "modify", *limit)
    wait_for(lambda: re.search(r"MaxSubmitJobs(PU|PA)?=2\b", accounted.run("scontrol", "show", "assoc_mgr")))
    path = write_spec(tmp_path, "grid", {**SHORT, "seed": [1, 2, 3]}, 0, ps_ip=[], study={"parallel": 1},
                      launcher={"slurm": {"extra": ["--hold"]}})
    first = manager("submit", str(path))
    assert first.returncode == 104 and "2 of 3 jobs were accepted and go on, 1 left" in first.stderr, first.stderr
    accepted = queue()
    assert [name.partition("@")[0] for _, name, _ in accepted] == ["grid/seed=1", "grid/seed=2"]
    assert "not submitted" in status("grid/seed=3")["reason"]
    full = manager("submit", str(path))
    assert full.returncode == 104 and "the job was not submitted" in full.stderr and queue() == accepted

    accounted.run("scontrol", "release", accepted[0][0])
    output("wait", "grid/seed=1")
    wait_for(lambda: len(queue()) == 1)
    last = manager("submit", str(path))
    assert last.returncode == 0 and "1 of 3 jobs are already queued or running" in last.stderr, last.stderr
    kept, added = queue()
    assert kept[0] == accepted[1][0] and added[1].startswith("grid/seed=3@") and added[2].startswith(f"afterany:{kept[0]}")
    assert manager("submit", str(path)).returncode == 5
    accounted.run("scontrol", "release", f"{kept[0]},{added[0]}")
    output("wait", "grid")
    assert len(list(tmp_path.glob("logs/grid/*/*/job.json"))) == 3


@pytest.mark.parametrize("verb", ["resume", "retry"])
def test_a_study_that_starts_again_is_not_chained(verb: str, slurm: SlurmLab, tmp_path: Path) -> None:
    output("submit", str(write_spec(tmp_path, "grid", {**SHORT, "seed": [1, 2]}, 0, ps_ip=[], launcher={"slurm": {"extra": ["--hold"]}})))
    output("stop", "grid")
    output(verb, "grid")
    assert slurm.run("squeue", "-h", "-o", "%E").split() == ["(null)"] * 2
    output("stop", "grid")


def test_an_interrupted_study_continues_with_other_resources(slurm: SlurmLab, tmp_path: Path) -> None:
    study = {"on_workers": True, "grid": {"seed": [1]}}
    path = str(write_spec(tmp_path, "grid", CONF, 0, ps_ip=[], study=study, launcher={"slurm": {"time": "1h"}}))
    output("submit", path)
    first = Path(status("grid/seed=1")["run_dir"])
    wait_for(lambda: list(first.glob("ps/checkpoint/*.checkpoint")))
    output("stop", "grid")
    reached = max(int(file.stem) for file in first.glob("ps/checkpoint/*.checkpoint"))
    assert manager("submit", path, "-o", "launcher.slurm.partition=typo").returncode == 4
    slurm.run("scontrol", "create", "PartitionName=short", "Nodes=ALL", "MaxTime=10")
    try:
        assert "may never start" in manager("submit", path, "-o", "launcher.slurm.partition=short").stderr
    finally:
        output("stop", "grid")
        slurm.run("scontrol", "delete", "PartitionName=short")
    assert list(first.parent.iterdir()) == [first]
    held = "-o", "launcher.slurm.extra=[--hold]"
    output("submit", path, *held, "-o", "batch_size=3")  # This newer run must not take the place of the first.
    output("stop", "grid")
    output("submit", path, "-o", "launcher.slurm.time=2h")
    assert slurm.run("squeue", "-h", "-o", "%j %l").split() == [f"grid/seed=1@{first.name}", "2:00:00"]
    wait_for(lambda: [event["step"] for event in events(first, "resumed")] == [reached])
    output("submit", path, *held, "--set", "seed=1,2")
    assert json.loads(manager("status", "grid", "--json").stdout)[0]["run_id"] == first.name
    output("stop", "grid")


def test_a_study_with_parallel_ends_at_a_submit_limit(accounted: SlurmLab, tmp_path: Path) -> None:
    accounted.run("sacctmgr", "-i", "modify", "account", "root", "set", "MaxSubmitJobs=1")
    wait_for(lambda: re.search(r"MaxSubmitJobs=1\b", accounted.run("scontrol", "show", "assoc_mgr")))
    study = {"on_workers": True, "parallel": 2, "grid": {"seed": [1, 2]}}
    output("submit", str(write_spec(tmp_path, "grid", SHORT, 0, ps_ip=[], recover=True, study=study, launcher={"slurm": {}})))
    output("wait", "grid")


def test_one_watcher_submits_what_a_submit_limit_leaves_over(accounted: SlurmLab, tmp_path: Path) -> None:
    accounted.run("sacctmgr", "-i", "modify", "account", "root", "set", "MaxSubmitJobs=1", "MaxWall=10")
    wait_for(lambda: re.search(r"MaxSubmitJobs=1\b", accounted.run("scontrol", "show", "assoc_mgr")))
    path = write_spec(tmp_path, "grid", SHORT, 0, ps_ip=[], recover=True, study={"on_workers": True, "grid": {"seed": [1, 2]}},
                      launcher={"slurm": {"time": "5m"}})
    too_long = manager("submit", str(path), "-o", "launcher.slurm.time=1h", "-o", "job_name=long", "--set", "seed=1")
    assert too_long.returncode == 0 and re.search("warning: .*AssocMaxWall", too_long.stderr), too_long.stderr
    first = manager("submit", str(path))  # The job that never starts has the only place.
    assert first.returncode == 0 and "2 of 2 jobs" in first.stderr and "warning" not in first.stderr, first.stderr
    earlier = status("grid/seed=1")["watcher"]["pid"]
    output("submit", str(path), "--set", "seed=1,2,3")
    seen = json.loads(manager("status", "grid", "--json").stdout)
    assert len(seen) == 3 and len({job["watcher"]["pid"] for job in seen} - {earlier}) == 1
    wait_for(lambda: "background_main" not in cmdline(earlier))
    wait_for(lambda: status("grid/seed=3")["state"] == "QUEUED" and "MaxSubmit" in status("grid/seed=3")["reason"])
    output("stop", "long")
    output("wait", "grid")
    assert trajectory(seen[2]["run_dir"]) == trajectory(forked.follow(write_spec(tmp_path, "alone", {**SHORT, "seed": 3}, 0), simulate=True))


@pytest.mark.parametrize("recover", [True, False])
def test_a_queued_job_on_relative_data_survives_the_move_of_its_project(recover: bool, slurm: SlurmLab, tmp_path: Path) -> None:
    old, new = tmp_path / "old", tmp_path / "new"
    (old / "data").mkdir(parents=True)
    (old / "data" / "count").write_text("64")
    (old / "loader.py").write_text(LOADER)
    conf = {**SHORT, "dataset": {"_target_": "loader.load", "root": "data"}}
    path = write_spec(old, "job", conf, 0, ps_ip=[], recover=recover, allow=["loader"], launcher={"slurm": {"workers": 1}})
    expected = trajectory(forked.follow(path, "job_name=alone", "recover=false", simulate=True))
    slurm.run("scontrol", "update", "PartitionName=all", "State=DOWN")
    try:
        number = slurm.job(run_id := submit(path)["run_id"], "%i")
        old.rename(new)
        os.chdir(new)
        if not recover:
            assert re.search(f"cannot start.*was moved.* resume {run_id}", status("job")["reason"])
            output("resume", "job")
        wait_for(lambda: slurm.run("squeue", "-h", "-o", "%i") not in ("", number), 25)
    finally:
        slurm.run("scontrol", "update", "PartitionName=all", "State=UP")
    output("wait", "job")
    assert trajectory(status("job")["run_dir"]) == expected


def test_a_job_that_fails_because_its_project_has_moved_says_so(slurm: SlurmLab, tmp_path: Path) -> None:
    (old := tmp_path / "old").mkdir()
    job = submit(spec(slurm, old, "job"), "-o", "launcher.slurm.extra=[--hold]")
    os.chdir(old.rename(tmp_path / "new"))
    slurm.run("scontrol", "release", slurm.job(job["run_id"], "%i"))
    wait_for(lambda: slurm.job(job["run_id"]) == "FAILED")
    assert f"{job['run_dir']} was moved" in manager("status", "job").stdout


def test_a_job_named_as_by_release_0_3_is_watched_stopped_and_resumed(slurm: SlurmLab, tmp_path: Path) -> None:
    job = submit(spec(slurm, tmp_path, "old", 1), "-o", "launcher.slurm.extra=[--hold]")
    number = slurm.job(job["run_id"], "%i")
    slurm.run("scontrol", "update", f"JobId={number}", f"JobName={job['run_id']}")
    assert slurm.job(job["run_id"], "%j") == job["run_id"] and status("old")["state"] == "QUEUED"
    slurm.run("scontrol", "release", number)
    wait_for(lambda: step(job) > 20)
    output("stop", "old")
    output("resume", "old")
    assert status("old")["state"] == "QUEUED"
    output("stop", "old")


def test_submit_warns_of_a_time_beyond_the_limit_of_the_partition(slurm: SlurmLab, tmp_path: Path) -> None:
    slurm.run("scontrol", "update", "PartitionName=all", "MaxTime=10")
    try:
        done = manager("submit", str(spec(slurm, tmp_path, "long", time="1h")), "-o", "launcher.slurm.extra=[--hold]")
    finally:
        slurm.run("scontrol", "update", "PartitionName=all", "MaxTime=INFINITE")
    assert done.returncode == 0 and re.search("warning: long .*(10:00|PartitionTimeLimit)", done.stderr), done.stderr
    output("stop", "long")


def test_slurm_receives_the_time_and_the_comment_as_written(slurm: SlurmLab, tmp_path: Path) -> None:
    comment = """my run #1: it's "5%" of $HOME, a\\b"""
    options = {"time": "2-03:04:00", "extra": ["--hold", f"--comment={comment}"]}
    job = submit(write_spec(tmp_path, "text", CONF, 0, ps_ip=[], launcher={"slurm": options}))
    assert slurm.job(job["run_id"], "%l|%k") == f"2-03:04:00|{comment}"
    assert manager("stop", "text").returncode == 0
