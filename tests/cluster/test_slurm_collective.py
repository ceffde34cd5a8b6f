"""`transport: collective` under Slurm, with gloo between nodes that each have a network of their own."""

from pathlib import Path

import pytest

from kuiper.agent.files import read
from tests.cluster.conftest import slurm_lab_or_skip
from tests.cluster.jobs import SHORT, held, nothing_left, status, submit
from tests.cluster.sites import Slurm
from tests.cluster.slurm_lab import SlurmLab
from tests.support import forked
from tests.support.faults import wait_for
from tests.support.jobs import events, manager, trajectory, write_spec
from tests.support.trackers import event_files

pytestmark = pytest.mark.slurm
CONF = {**SHORT, "dataset": "iris", "num_workers": 4, "f": 0, "steps": 30, "eval_interval": 5, "checkpoint_interval": 10,
        "engine": "sequential", "schedule": "held", "transport": "collective", "optimizer": {"sgd": {"momentum": 0.9}}}
PEERS = {**{key: value for key, value in CONF.items() if key not in ("aggregator", "f")}, "algorithm": "all_reduce"}


@pytest.mark.usefixtures("forked_jobs")
@pytest.mark.parametrize("conf", [PEERS, CONF], ids=["all_reduce", "parameter_server"])
def test_a_requeued_job_equals_an_uninterrupted_one(conf: dict, slurm: SlurmLab, tmp_path: Path,
                                                    monkeypatch: pytest.MonkeyPatch) -> None:
    lab = slurm
    monkeypatch.setenv("WANDB_API_KEY", "not named in secrets")
    site, limit = Slurm(lab), held(tmp_path)
    limit.write_text("14")
    note = f'echo "${{WANDB_API_KEY-none}}" > "{tmp_path}/$KUIPER_PROCESS.key"'
    job = submit(site.spec(tmp_path, "group", {**conf, "tracker": "tensorboard"}, workers=2, allow=["held"],
                           setup_commands=[note], limits={"grace": 2}))
    wait_for(lambda: site.step(job) == 14)
    assert len({process["host"] for process in status("group")["processes"]}) == 3
    assert (tmp_path / "ps.key").read_text() == "none\n"

    number = lab.job(job["run_id"], "%i")
    lab.run("scancel", "--batch", "--signal=USR1", number)  # as Slurm does before the time limit
    wait_for(lambda: lab.job(job["run_id"]) == "PENDING")
    limit.write_text("30")
    lab.run("scontrol", "update", f"JobId={number}", "StartTime=now+2")  # a node refuses a start in the same second
    assert manager("wait", "group").returncode == 0
    folder = Path(job["run_dir"])
    assert read(str(folder / "ps" / "endpoint.json"))["start"] == f"{number}.1"
    assert [event["step"] for event in events(folder, "resumed")] == [10]
    assert (folder / "worker_2" / "log").read_text().count("backend gloo") == 2
    wait_for(lambda: lab.idle == len(lab.nodes))
    nothing_left(job)

    whole = trajectory(forked.follow(write_spec(tmp_path, "whole", conf, 2, allow=["held"])))
    assert trajectory(folder) == whole and [step for step, _ in whole["losses"]] == list(range(1, 31))
    assert [step for step, _ in event_files(folder / "ps", "train/loss")] == list(range(1, 31))


@pytest.mark.usefixtures("trust", "forked_jobs")
@pytest.mark.parametrize(("conf", "gpus"), [(CONF, {"ps", "worker_1", "worker_2"}), (PEERS, {"worker_1", "worker_2"})],
                         ids=["parameter_server", "all_reduce"])
def test_each_member_of_the_group_has_a_gpu_and_is_not_cut_off_from_the_others(
        conf: dict, gpus: set[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Slurm hands out GPUs that torch does not find, so the processes agree on gloo."""
    lab = slurm_lab_or_skip(2, cpus=4)
    try:
        monkeypatch.setenv("SLURM_CONF", str(lab.conf))
        seen = "$SLURMD_NODENAME:$CUDA_VISIBLE_DEVICES $SLURM_STEP_GPUS"
        note = f'test -z "$SLURM_STEP_GPUS" || echo "{seen}" > "{tmp_path}/$KUIPER_PROCESS.gpu"'
        submit(write_spec(tmp_path, "gpus", {**conf, "schedule": "constant"}, 0, ps_ip=[], setup_commands=[note],
                          launcher={"slurm": {"workers": 2, "gpus": 1}}))
        assert manager("wait", "gpus").returncode == 0
    finally:
        lab.down()
    notes = {path.stem: path.read_text().split() for path in tmp_path.glob("*.gpu")}
    assert set(notes) == gpus and len({gpu for gpu, _ in notes.values()}) == len(gpus)
    for gpu, allowed in notes.values():  # it uses one, and Slurm lets it reach all that the job has on that node
        node = gpu.partition(":")[0]
        assert sorted(other for other, _ in notes.values() if other.startswith(node)) == [
            f"{node}:{index}" for index in allowed.split(",")]
