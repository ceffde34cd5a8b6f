"""Output that verbs share: JSON, ages, numbers, and the status of a job as data."""

import json
import os
import sys
import time
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn

from kuiper._base.score import ATTACK_SUCCESS, CLIENT_MEANS, CLIENTS, PEERS, SERVER, Score
from kuiper._base.score.holders import other_holder
from kuiper._base.score.names import NODES_MEAN, label_of, name_fault
from kuiper.display.called import all_as_called
from kuiper.display.wrapping import wrapped
from kuiper.results.degraded import degraded_text
from kuiper.results.early_end import early_end_text
from kuiper.results.notes import Note

if TYPE_CHECKING:
    from rich.console import Console

    from kuiper.cluster.runs.ledger import Job
    from kuiper.cluster.runs.states import JobStatus
    from kuiper.errors import KuiperError

COLOURS = {"SUCCEEDED": "green", "RUNNING": "cyan", "FAILED": "red", "LOST": "red", "STOPPED": "yellow"}
LINE_INTERVAL = 30.0
"""Minimum seconds between two progress lines in a file or pipe."""
_HOLDERS = {SERVER: "server ", PEERS: "common ", CLIENTS: "common "}
"""The word that tells the test metrics from a mean over the clients' own samples."""
_NOT_LISTED = ("loss", "top_1", "top_5", "r2")
_MOST_LISTED = 4  # metrics beside the primary one, in a line about an evaluation


def print_json(value: Any, indent: int | None = 2) -> None:
    """Print one JSON value on standard output; commands that it names are as the user called them."""
    print(json.dumps(all_as_called(value), indent=indent), flush=True)


def error_json(error: KuiperError) -> dict[str, Any]:
    """Return an error as every verb prints it with --json; `problems` lists each problem of a spec."""
    problems = getattr(error, "problems", None)
    each = (
        [{"where": one.location, "key": one.key, "message": one.message, "remedy": one.remedy} for one in problems]
        if problems
        else [{"where": "", "key": "", "message": error.message, "remedy": error.remedy}]
    )
    return {"error": error.message, "remedy": error.remedy, "exit_code": error.exit_code, "problems": each}


def fail(error: KuiperError, as_json: bool) -> NoReturn:
    """End with an error; with --json, whose one value has been printed, by message and exit code alone."""
    if not as_json:
        raise error
    note(f"error: {error}")
    sys.exit(error.exit_code)


def console(stderr: bool = False, quiet: bool = False) -> Console:
    """Return a console that prints strings literally: `[red]` and `:smile:` may be part of a user's name for something.

    It crops nothing, and wraps only tables and `Wrapped` texts. Outside a terminal it is wide enough for any table.
    """
    from rich.console import Console

    made = Console(stderr=stderr, quiet=quiet, markup=False, emoji=False, highlight=False, soft_wrap=True)
    if not (made.is_terminal or made.is_jupyter):
        made.width = 250
    return made


def note(*lines: str | Note) -> None:
    """Tell the user something beside the result."""
    try:
        text = "".join(wrapped(str(line), sys.stderr) + "\n" for line in lines)
        sys.stderr.write(text)  # at once: several threads may write
        sys.stderr.flush()
    except BrokenPipeError:  # A reader that has left, as in `submit 2>&1 | head`, must not cancel the command.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stderr.fileno())


def job_json(job: Job, status: JobStatus) -> dict[str, Any]:
    """Return a job as every verb prints it with --json; times are unix seconds."""
    return {
        "job_name": job.job_name,
        "run_id": job.run_id,
        "run_dir": str(job.run_dir),
        "created": job.created,
        "smoke": job.smoke,
        "state": status.state.value,
        "reason": status.reason,
        "awaits_recovery": status.awaits_recovery,
        "exit_code": status.state.exit_code if status.state.final else None,
        "evaluation": status.evaluation,
        "diverged": status.diverged,
        "degraded": status.degraded,
        "early_end": status.early_end,
        "caveats": status.caveats,
    }


def exit_code_of(statuses: Sequence[JobStatus]) -> int:
    """The exit code for several jobs: of one that failed, else has not ended, else was stopped, else 0."""
    return min((status.state.exit_code for status in statuses if status.state.exit_code), default=0)


def exit_code_after(statuses: Sequence[JobStatus], failure: KuiperError | None) -> int:
    """Print the failure of a watch, if any. Return the exit code of its jobs, or else that of the failure."""
    if failure:
        note(f"error: {failure}")
    return exit_code_of(statuses) or (failure.exit_code if failure else 0)


def status_json(job: Job, status: JobStatus) -> dict[str, Any]:
    """`job_json` with every process."""
    internal = (
        "began",
        "blamed",
        "stopped_by",
        "last_active",
        "has_stepped",
        "_cause",
        "stopped_elsewhere",
        "skipped_checkpoint",
        "saving",
        "disk_full",
        "is_copy",
        "is_behind_job",
        "script",
    )
    processes = [{key: value for key, value in asdict(one).items() if key not in internal} for one in status.processes]
    return {**job_json(job, status), "processes": processes}


def short(path: Path) -> str:
    """A path as the user would type it: relative where it lies below the current folder."""
    relative = os.path.relpath(path)
    return str(path) if relative.startswith("..") else relative


def age(since: float) -> str:
    """Return the time since a unix time: "3 min ago"."""
    return f"{span(max(0.0, time.time() - since))} ago"


def span(seconds: float) -> str:
    """As seconds, minutes, hours or days."""
    for size, unit in ((86400, "d"), (3600, "h"), (60, "min")):
        if seconds >= size:
            return f"{seconds / size:.0f} {unit}"
    return f"{seconds:.0f} s"


def number(value: float | None, pattern: str = "{:.4g}", unit: str = "") -> str:
    """A number with its unit, '' for none."""
    return "" if value is None else pattern.format(value) + unit


def loss_text(line: Mapping[str, Any], pattern: str, name: str) -> str:
    """The loss of a line of metrics.jsonl behind its name, also one that is not finite; '' for none."""
    text = line.get("non_finite", {}).get("loss")
    return f"{name} {text}" if text else number(line.get("loss"), f"{name} {pattern}")


def divergence_text(step: int | None, unit: str = "step") -> str:
    """Return "diverged at step 40" for a run that diverged, '' for any other."""
    return "" if step is None else f"diverged at {unit} {step}"


def marks_text(status: JobStatus, unit: str = "step") -> str:
    """Return where a run diverged, why it is degraded or ended early, and its caveats; '' for a valid result."""
    recovery = "awaits recovery" if status.awaits_recovery else ""
    marks = recovery, divergence_text(status.diverged, unit), degraded_text(status.degraded, unit)
    return "; ".join(filter(None, [*marks, early_end_text(status.early_end, unit), *status.caveats]))


def score_text(evaluation: Mapping[str, Any], before: str = "") -> str:
    """The leading score of an evaluation behind its name, "accuracy 91.25%", and a backdoor's; '' for none."""
    score = Score.of(evaluation)
    value = evaluation.get(score.name)
    leading = "" if value is None else f"{before}{score.label} {score.text(value)}"
    return ", ".join(filter(None, [leading, _attack_text(evaluation)]))


def dated_score_text(status: JobStatus, unit: str) -> str:
    """Return a job's score, with its step unless it is the final one: "accuracy 91.25% at round 40"."""
    evaluation = status.evaluation or {}
    score = score_text(evaluation)
    return f"{score} at {unit} {evaluation.get('step')}" if score and status.state.exit_code else score


def _attack_text(evaluation: Mapping[str, Any]) -> str:
    value = evaluation.get(ATTACK_SUCCESS.name)
    return "" if value is None else f"{ATTACK_SUCCESS.label} {ATTACK_SUCCESS.text(value)}"


def evaluation_text(evaluation: Mapping[str, Any], unit: str = "step") -> str:
    """One line about an evaluation: its primary metric, the user's metrics and its loss, and any divergence."""
    score = Score.of(evaluation)
    average = "average model" + " on the test set" * (score.name in CLIENT_MEANS)
    of_server = (
        {score._averaged: score.of_server().label} if score._is_optional and score._common_model == SERVER else {}
    )
    names = {score.name: score.label, **of_server, "worst": "worst node", "average_model": average}
    parts = [
        f"{label} {score.text(evaluation[key])}" for key, label in names.items() if evaluation.get(key) is not None
    ]
    others = [key for key, value in evaluation.items() if isinstance(value, float) and not name_fault(key)]
    others = [key for key in others if key not in (*names, *_NOT_LISTED)]
    holders = {key: _HOLDERS.get(other_holder(key, score), "") for key in (*others, "loss", ATTACK_SUCCESS.name)}
    for key in others[:_MOST_LISTED]:
        mean = evaluation.get(NODES_MEAN + key) if score.name in CLIENT_MEANS else None
        if mean is not None and mean != evaluation[score.name]:
            parts.append(f"client {label_of(key)} {mean:.4g}")
        parts.append(f"{holders[key]}{label_of(key)} {evaluation[key]:.4g}")
    if attack := _attack_text(evaluation):
        parts.append(holders[ATTACK_SUCCESS.name] + attack)
    if evaluation.get("consensus_distance") is not None:
        parts.append(f"RMS distance to consensus {evaluation['consensus_distance'] ** 0.5:.3g}")
    pattern = "{:.4f}" if abs(evaluation.get("loss") or 0) < 1e6 else "{:.4g}"
    parts += [
        loss_text(evaluation, pattern, f"{holders['loss']}test loss"),
        divergence_text(evaluation.get("diverged"), unit),
    ]
    return ", ".join(filter(None, parts))
