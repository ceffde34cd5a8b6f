"""Tell from the files that `wandb sync` leaves beside an offline log whether it has uploaded only a part of it.

`wandb sync` cannot complete such a run. It skips the log, or else it uploads the first steps a second time.
"""

from pathlib import Path

from kuiper.results.wandb_run import OFFLINE_RUNS

_EARLY = "synced-early"
"""File beside a log that was synced before its end. Unlike modification times, it survives a copy."""
UPLOADED = "wandb.uploaded"
"""File in rank 0's folder with the `record_stamp` of the last upload from the record."""
OFFLINE_COPY = "-offline"
"""Suffix of the id under which a job logs offline once it has been online. A sync would make that a second run."""


def offline_logs(folder: Path, run_id: str = "*") -> list[Path]:
    """List the logs in rank 0's folder, oldest first."""
    return sorted(folder.glob(f"{OFFLINE_RUNS}/run-{run_id}.wandb"))


def sync_marks(log: Path) -> list[Path]:
    """List the files that a sync has left: `.syncstate` from its start, and `.synced` from its end."""
    return [path for suffix in ("syncstate", "synced") if (path := Path(f"{log}.{suffix}")).exists()]


def is_partly_synced(log: Path) -> bool:
    """Return True if a sync of a log has failed, or if the log has grown since."""
    if not (marks := sync_marks(log)):
        return False
    has_grown = log.with_name(_EARLY).exists() or marks[0].stat().st_mtime < log.stat().st_mtime
    return has_grown or marks[-1].suffix != ".synced"


def note_partial_syncs(folder: Path) -> None:
    """On the job's host, record which logs were partly synced."""
    for log in filter(is_partly_synced, offline_logs(folder)):
        log.with_name(_EARLY).touch()


def record_stamp(folder: Path) -> bytes:
    """Return the end of metrics.jsonl. Its lines have times, so every attempt changes it."""
    with open(folder / "metrics.jsonl", "rb") as file:
        file.seek(max(file.seek(0, 2) - 4096, 0))
        return file.read()
