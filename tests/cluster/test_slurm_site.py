"""Slurm as sites configure it: default time and memory, typed GPUs, and refusals with a reason."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.cluster.conftest import slurm_lab_or_skip
from tests.cluster.jobs import SHORT, submit
from tests.cluster.slurm_lab import SlurmLab
from tests.support.jobs import manager, write_spec

pytestmark = [pytest.mark.slurm, pytest.mark.usefixtures("forked_jobs")]
SETTINGS = """
SelectTypeParameters=CR_Core_Memory
DefMemPerNode=600
PartitionName=small Nodes=ALL MaxTime=2-0 DefaultTime=30 DefMemPerCPU=256 MaxMemPerNode=3000
PartitionName=gpu Nodes=ALL DefMemPerCPU=1000 DefMemPerGPU=100
"""


@pytest.fixture(scope="module")
def configured() -> Iterator[SlurmLab]:
    lab = slurm_lab_or_skip(2, cpus=6, settings=SETTINGS, gpu_type="a100")
    yield lab
    lab.down()


@pytest.fixture(autouse=True)
def at_site(configured: SlurmLab, trust: object, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setenv("SLURM_CONF", str(configured.conf))
    yield
    configured.clear()


def spec(folder: Path, options: dict[str, Any], **more: Any) -> Path:
    conf = {**SHORT, "dataset": "iris", "num_workers": 4}
    return write_spec(folder, "site", conf, 0, ps_ip=[], launcher={"slurm": {"workers": 2, **options}}, **more)


def test_a_refusal_has_its_reason(tmp_path: Path) -> None:
    done = manager("submit", str(spec(tmp_path, {"memory": "64G"})))
    assert done.returncode and "Memory specification" in done.stderr and "see the logs" not in done.stderr


def test_doctor_names_the_defaults_that_a_job_gets(configured: SlurmLab, tmp_path: Path) -> None:
    path = spec(tmp_path, {"partition": "small", "extra": ["--hold"]})
    found = {each["subject"]: each for each in json.loads(manager("doctor", str(path), "--json").stdout)}
    assert "limit 2-00:00:00" in found["partition"]["detail"]
    assert all(text in found["defaults"]["detail"] for text in ("time 00:30:00", "256M per CPU", "limit 3000M per node"))
    manager("submit", str(path))
    assert configured.run("squeue", "-h", "-o", "%l %m").split() == ["30:00", "256M"]


@pytest.mark.parametrize("options", [{"gpus": "a100:1"}, {"gpus": 1, "extra": ["--gpus-per-task=a100:1"]}], ids=["key", "extra"])
def test_each_worker_gets_its_own_gpu_of_a_type(options: dict[str, Any], configured: SlurmLab, tmp_path: Path) -> None:
    note = f'echo "$SLURMD_NODENAME:$CUDA_VISIBLE_DEVICES" > "{tmp_path}/$KUIPER_PROCESS.gpu"'
    job = submit(spec(tmp_path, {**options, "workers": 3, "memory": "2G"}, setup_commands=[note, "export CUDA_VISIBLE_DEVICES="]))
    assert "a100" in configured.run("scontrol", "show", "job", configured.job(job["run_id"], "%i"))
    assert manager("wait", "site").returncode == 0
    gpus = {file.read_text().strip() for file in tmp_path.glob("worker_*.gpu")}
    assert len(gpus) == 3 and gpus <= {"n0:0", "n0:1", "n1:0", "n1:1"}
