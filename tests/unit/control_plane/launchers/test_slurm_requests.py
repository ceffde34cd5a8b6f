"""The cores and GPUs that a spec requests from Slurm, and the notes about them."""

from typing import Any

import pytest

from kuiper.cluster.launchers.slurm import script
from kuiper.cluster.prepare.preflight import oversubscription
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.spec.schema import InvalidSpec

CONF = {"algorithm": "parameter_server", "num_workers": 2, "dataset": "iris", "model": "mlp", "steps": 2}
LOADERS = {"threads": 2, "loader_workers": 3}


def config_of(options: dict[str, Any], conf: dict[str, Any]) -> dict[str, Any]:
    return compose(load({"job_name": "x", "launcher": {"slurm": {"workers": 2, **options}}, "job_conf": CONF | conf}))


@pytest.mark.parametrize(("options", "conf", "tasks", "cores", "device", "note"), [
    ({}, {}, 3, 1, "auto", ""),
    ({}, LOADERS, 3, 5, "auto", ""),
    ({"cpus": 4}, LOADERS, 3, 4, "auto", "need 5 cores"),
    ({"gpus": 1}, {}, 2, 1, "cpu", "share_gpu: true"),
    ({"gpus": "a100:1"}, {}, 2, 1, "cpu", "share_gpu: true"),
    ({"extra": ['--comment="not -M gpu"', "--cluster-constraint=new"]}, {}, 3, 1, "auto", ""),
    ({"gpus": 1, "share_gpu": False}, {}, 2, 1, "cpu", ""),
    ({"gpus": 1, "share_gpu": True}, {}, 2, 1, "auto", ""),
    ({"gpus": 1, "share_gpu": True}, {"transport": "collective"}, 3, 1, "auto", ""),
])
def test_request(options: dict[str, Any], conf: dict[str, Any], tasks: int, cores: int, device: str, note: str) -> None:
    config = config_of(options, conf)
    lines = script(config, "python", "agent", [f"/run/{process['name']}" for process in config["processes"]]).splitlines()
    assert {f"#SBATCH --ntasks={tasks}", f"#SBATCH --cpus-per-task={cores}"} <= set(lines)
    assert config["processes"][0]["device"] == device
    assert [note in line for line in oversubscription(config)] == ([True] if note else [])


@pytest.mark.parametrize(("options", "remedy"), [
    ({"share_gpu": True}, "gpus: 1"), ({"extra": ["--job-name=mine"]}, "job_name"), ({"extra": ["-J mine"]}, "job_name"),
    ({"gpus": "a100:2"}, "TYPE:1"), ({"gpus": "a100"}, "TYPE:1"),
    *(({"extra": [entry]}, "launcher.slurm.login") for entry in ("--clusters=gpu", "--cluster gpu", "-Mgpu", "-N 2 -M gpu"))])
def test_refused_options(options: dict[str, Any], remedy: str) -> None:
    with pytest.raises(InvalidSpec, match=remedy):
        config_of(options, {})
