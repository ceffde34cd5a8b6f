"""description.json in the run directory on each host, from which other machines can show, stop and collect the run.

Its reader does not trust it. It holds no command, login or path, and a host in it counts only if the reader's own spec
names that host.
"""

import json
import os
import re
import time
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from kuiper.cluster.paths import check_job_name
from kuiper.cluster.runs.ledger import Job
from kuiper.errors import SpecError
from kuiper.spec.placement import FIRST

_FOLDER = re.compile(r"(?:([^/]+)/)?(\d{8}-\d{6}-[0-9a-f]{4})(?:\+\d+)?")
_PROCESS = re.compile(r"(ps|worker)(_\d+)?")
_FIELDS = {"mode": str, "created": float, "grace": float, "position": int, "smoke": bool, "resumes": int, "cell": dict}
"""The attributes of `Job` that are taken over, with their types."""


def submitter_of(spec: str | os.PathLike[str]) -> str:
    """Return this machine and the folder of a spec, as messages name a submitter."""
    return f"{os.uname().nodename}:{os.path.dirname(spec)}"


def user_here() -> str:
    """Return the home folder on this machine. It tells apart people who share an account on the hosts."""
    return os.path.expanduser("~")


def describe(job: Job, setup: Mapping[str, Any]) -> bytes:
    """Return the description of a job's next attempt, given the content of its setup.json."""
    about = {
        "submitter": submitter_of(setup.get("path", job.paths.log_path)),
        "user": user_here(),
        "spec": sorted(setup.get("files", {}).values()),
        "staged": time.time(),
        "launcher": job.host_runs[0].address.launcher,
        "processes": {process.name: process.host for process in job.processes},
    }
    return json.dumps(about | {name: getattr(job, name) for name in _FIELDS}).encode()


@dataclass(frozen=True)
class Description:
    """A run as one host describes it.

    Attributes:
        folder: its directory, relative to the host's folder of runs.
        user: `user_here` of its submitter; "" for a run of release 0.8.0.
        spec: the digests of the settings in the files of its spec.
        staged: unix seconds on the submitter. The newest description of a run that has moved is the valid one.
        processes: the host of each process by its name, in the order of ranks.
        config: the text of config.yaml.
        is_open: True if it may not have ended.
    """

    job_name: str
    run_id: str
    folder: str
    submitter: str
    user: str
    spec: list[str]
    staged: float
    launcher: str
    processes: dict[str, str]
    fields: dict[str, Any]
    config: str
    is_open: bool


def parse(name: str, path: str, entry: Any) -> Description | None:
    """Check one entry of the agent's `described_runs` for a job or study. Return None if it is malformed."""
    try:
        about, found = entry["about"], _FOLDER.fullmatch(path)
        processes = {process: _printable(host) for process, host in about["processes"].items()}
        if not (found and list(processes)[:1] == [FIRST] and all(map(_PROCESS.fullmatch, processes))):
            return None
        return Description(
            job_name=check_job_name(f"{name}/{found[1]}" if found[1] else name),
            run_id=found[2],
            folder=f"{name}/{path}",
            submitter=_printable(about["submitter"]),
            user=str(about.get("user", "")),
            spec=list(about["spec"]),
            staged=float(about["staged"]),
            launcher=str(about["launcher"]),
            processes=processes,
            fields={key: kind(about[key]) for key, kind in _FIELDS.items()},
            config=str(entry["config"]),
            is_open=bool(entry["open"]),
        )
    except KeyError, TypeError, ValueError, AttributeError, OverflowError, SpecError:
        return None


def _printable(text: str) -> str:
    return "".join(filter(str.isprintable, text))
