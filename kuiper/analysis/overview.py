"""A run as plain data: its configuration, code, environment and result; and what differs between two."""

import math
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from kuiper._base.score import Score
from kuiper.analysis.labels import settings
from kuiper.cluster.prepare.used_code import UsedCode
from kuiper.cluster.runs.states import JobStatus
from kuiper.cluster.runs.watch import incomplete_copy
from kuiper.compat.formats import read_json
from kuiper.identity.code_digest import LAYOUT, changes
from kuiper.identity.configuration import forked_at
from kuiper.record.perf import load_perf, scores_by_name
from kuiper.results.display_names import dotted_keys

OF_ITS_OWN = ("job.run_id", "job.spec_folder", "job.code", "job.git", "code", "hostname", "executable")
"""What may differ between runs of the same experiment."""


def overview(folder: Path, job: Mapping[str, Any], config: Mapping[str, Any], status: JobStatus) -> dict[str, Any]:
    """Return a run as plain data, from its run directory, to which `collect` brings what is on hosts.

    Args:
        job: job_name, run_id, retry_of, smoke, spec_hash.
        config: its config.yaml.
        status: with its processes, for the seconds that rank 0 ran.

    Returns:
        What `job` has; run_dir; config (its keys dotted), code (digest and files, None when not on record),
        environment (environment.json, its keys dotted, None when not here), result: state, reason, evaluations
        (their number; None where training_perf is not here), step, the last and the best value of the leading score
        (top_1 and best_top_1, percent, in a classification), loss, clock (seconds, of the last evaluation; virtual in
        simulations), seconds, diverged (the step at which it did, None where it did not), non_finite (which of these
        are not finite, as text), degraded (the absences of nodes), early_end, caveats, train_clock, disturbances.

    Raises:
        RecordError: its training_perf is damaged.
    """
    environment = read_json(folder / "environment.json")
    perf = folder / config["processes"][0]["name"] / "training_perf"
    return {
        **job, "run_dir": str(folder), "result": _result(perf, status, forked_at(config)), "config": settings(config),
        "environment": environment and dotted_keys(environment), "code": _code(folder),
    }  # fmt: skip


def _code(folder: Path) -> dict[str, Any] | None:
    """Return the record of a run's code, without the files of its work folder that it has not read."""
    record = read_json(folder / "code.json")
    if record and LAYOUT in record.get("files", ()):
        unread = UsedCode(folder).unread_extra_files()
        record["files"] = {name: digest for name, digest in record["files"].items() if name not in unread}
        record.pop("layout", None)
    return record or None


def differences(first: Mapping[str, Any], second: Mapping[str, Any]) -> dict[str, Any]:
    """Return what differs between two overviews: {part: {key: [value in the first, value in the second]}}.

    Under `code`: same (None when it is not known), and files: what became of each that differs.
    """
    compared = ("config", "environment", "result")
    parts = {part: _differing(first[part] or {}, second[part] or {}) for part in compared}
    codes = first["code"], second["code"]
    known = None not in codes
    code = {
        "same": not changes(*codes) if known else None,
        "digests": [code and code["digest"] for code in codes],
        "files": changes(*codes) if known else {},
    }
    return {**parts, "code": code}


def _differing(first: Mapping[str, Any], second: Mapping[str, Any]) -> dict[str, list[Any]]:
    keys = [key for key in {**first, **second} if key not in OF_ITS_OWN]
    return {key: [first.get(key), second.get(key)] for key in keys if first.get(key) != second.get(key)}


def _result(perf: Path, status: JobStatus, inherited: int) -> dict[str, Any]:
    content = load_perf(perf) if perf.exists() and not incomplete_copy(perf.parents[1]) else None
    evaluations = None if content is None else list(scores_by_name(content).values())
    last = status.evaluation or {}
    score, first = Score.of(content or last), status.processes[0]
    seconds = first.ended - first.started if first.ended is not None and first.started is not None else None
    end = math.inf if status.diverged is None else status.diverged
    best = score.best(each[score.name] for each in evaluations or () if inherited < each["round"] < end)
    return {
        "state": status.state.value, "reason": status.reason,
        "evaluations": None if evaluations is None else len(evaluations),
        "step": last.get("step"), score.name: last.get(score.name),
        f"best_{score.name}": None if math.isnan(best) else best,
        "loss": last.get("loss"), "clock": last.get("clock"), "seconds": seconds,
        "diverged": status.diverged, "degraded": status.degraded, "early_end": status.early_end,
        "caveats": status.caveats, "non_finite": last.get("non_finite", {}),
        "train_clock": last.get("train_clock"), "disturbances": (content or {}).get("disturbances", []),
    }  # fmt: skip
