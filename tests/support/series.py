"""Read what a series of jobs reports."""

import json
from pathlib import Path
from typing import Any

import yaml

from kuiper.cluster.paths import log_path_of
from kuiper.cluster.runs import watch
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.states import JobStatus
from kuiper.config.load import load
from kuiper.spec.job import Spec
from kuiper.spec.placement import PlacedProcess, assign_processes
from tests.support.jobs import manager
from tests.support.stand_in_jobs import launch


def says(*arguments: str, code: int = 0) -> Any:
    done = manager(*arguments, "--json")
    assert done.returncode == code, done.stdout + done.stderr
    return json.loads(done.stdout)


def series(folder: Path, does: str, seeds: list[int] | int, spoil: str = "") -> list[Job]:
    """Jobs whose one process is a line of sh, $0 being the job's name; the agent of `spoil` cannot start."""
    path = folder / "job.yml"
    content = {"job_name": "job", "mode": "simulate", "log_path": str(folder / "logs"),
               "limits": {"grace": "2s"}, "job_conf": {"seed": seeds}}
    if isinstance(seeds, list):
        content["study"] = {"parallel": 1}
    path.write_text(yaml.safe_dump(content))

    def configure(one: Spec) -> dict[str, Any]:
        return {"job": {"job_name": one.job_name, "mode": "simulate"}, "processes": [process.record() for process in assign_processes(one, 1, 1, simulate=True, device="cpu")],
                "conf": {"num_workers": 1, "ports": None, "threads": 1, "join_timeout": 60, "seed": one.job_conf["seed"]}}

    def argv(process: PlacedProcess, run_dir: Path) -> list[str]:
        if job_of(run_dir) == spoil:
            (run_dir / "ps" / "log").mkdir(parents=True, exist_ok=True)
        return ["sh", "-c", does, job_of(run_dir)]

    return launch(load(path), configure, argv=argv)


def job_of(run_dir: Path) -> str:
    return str(run_dir.parent.relative_to(log_path_of(run_dir)))


def seen(jobs: list[Job]) -> list[JobStatus]:
    return watch.observe(jobs, detailed=True)
