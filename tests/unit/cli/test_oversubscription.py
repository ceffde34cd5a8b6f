"""`check` says when a job has more threads or processes than the machine has cores."""

import os
from pathlib import Path

import pytest
import yaml
from typer.testing import CliRunner

from kuiper.cli.app import app

CONF = {
    "algorithm": "all_reduce", "num_workers": 4, "dataset": "iris", "model": "softmax", "batch_size": 1, "steps": 2,
}  # fmt: skip


def check(folder: Path, simulate: bool = True, workers: int = 4, **values: object) -> tuple[int, str]:
    spec = {"job_name": "x", "log_path": str(folder), "ps_ip": "localhost", "worker_ips": [f"localhost:{workers}"],
            "job_conf": {**CONF, **values}}
    (folder / "conf.yml").write_text(yaml.safe_dump(spec))
    done = CliRunner().invoke(app, ["check", str(folder / "conf.yml"), *["--simulate"] * simulate])
    return done.exit_code, done.output


@pytest.mark.parametrize(
    ("settings", "said"),
    [({"pool": 3}, "pool is 3, and this machine has 2 cores"), ({"pool": 2}, ""), ({}, ""),
     ({"pool": 2, "threads": 2}, "pool is 2 with 2 threads each"), ({"threads": 3}, "threads is 3"),
     ({"simulate": False}, "4 processes compute on this machine, which has 2 cores"),
     ({"simulate": False, "workers": 2}, ""),
     ({"simulate": False, "workers": 2, "threads": 2}, "2 processes of 2 threads each")],
)  # fmt: skip
def test_more_computing_than_cores_is_said(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, settings: dict, said: str
) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda pid: {0, 1})
    code, output = check(tmp_path, **settings)
    assert code == 0 and said in output and ("cores" in output) == bool(said)
