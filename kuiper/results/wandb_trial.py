"""The trial of a sweep that `wandb agent` has started this process for."""

import os
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from kuiper.files.yaml_text import parse
from kuiper.results.wandb_run import TRIAL_VARIABLES

_CLAIM = "# kuiper: "


class Trial(NamedTuple):
    """The ids of the sweep and of the trial's run, and the file in which the agent lists its parameters."""

    sweep: str
    run_id: str
    file: Path

    @classmethod
    def current(cls) -> Trial | None:
        """Return the trial of this process; None outside an agent."""
        sweep, run_id, file = (os.environ.get(name) for name in TRIAL_VARIABLES)
        return cls(sweep, run_id, Path(file)) if sweep and run_id and file and os.path.isfile(file) else None

    def parameters(self) -> dict[str, Any]:
        """Return the values that the sweep has chosen."""
        return {key: item["value"] for key, item in parse(self.file.read_bytes()).items() if isinstance(item, dict)}

    def scripts_run(self) -> Any:
        """Return the trial's run if the calling script has opened it, or None."""
        run = getattr(sys.modules.get("wandb"), "run", None)
        return run if run is not None and run.id == self.run_id else None

    def claim(self, job_id: str) -> bool:
        """Reserve the trial's run for a job or its study. Return False if an earlier submit of this trial has it.

        The claim is a comment in the agent's file, so it ends when the agent starts the trial again.
        """
        claims = [line for line in self.file.read_text().splitlines() if line.startswith(_CLAIM)]
        if not claims:
            with open(self.file, "a") as file:
                file.write(f"\n{_CLAIM}{job_id}\n")
        return claims[:1] in ([], [_CLAIM + job_id])

    def options(self, job: Mapping[str, Any], is_only_job: bool) -> dict[str, Any]:
        """Return `job.wandb` for a job of this trial. The trial's own run has to be in the sweep's project."""
        place = {name: value for name in ("project", "entity") if (value := os.environ.get(f"WANDB_{name.upper()}"))}
        options = {"mode": "online", **place, **job.get("wandb", {})}
        if not is_only_job or self.scripts_run() or not self.claim(job["run_id"]):
            return {"group": f"{job['job_name'].partition('/')[0]} {self.run_id}", **options}
        trial = {"sweep": self.sweep, "id": self.run_id, "job": job["run_id"], "parameters": self.parameters()}
        return {**options, **place, "trial": trial}


def trial_of(config: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the trial whose run a job writes, or {}. A job that `retry` has copied from it gets its own run."""
    trial = config["job"].get("wandb", {}).get("trial", {})
    return trial if trial and trial["job"] == config["job"]["run_id"] else {}


def leave_trial() -> None:
    """Let this process choose the ids of its runs."""
    for name in TRIAL_VARIABLES if TRIAL_VARIABLES[1] in os.environ else ():
        os.environ.pop(name, None)
