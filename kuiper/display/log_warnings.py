"""Warnings, inferences and the progress of preparing data in the logs of a job that is followed."""

import re
from collections.abc import Iterator, Sequence
from typing import Any

from kuiper.cluster.commands.logs import Line, read_new, readers
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.states import parse_events
from kuiper.display.cells import cell_name
from kuiper.display.once import Told

MAX_SHOWN = 20
"""Different warnings of a job that are shown; `logs` has the others."""
MAX_SHOWN_OF_STUDY = 6
BUNYAN_WARNING, BUNYAN_FATAL = 40, 60
PREPARING = "preparing data: "
"""Prefix of the messages of `kuiper.data.progress`."""
SHOWN_ELSEWHERE = "diverged at ", "device: auto fell back"
"""Beginnings of the warnings that are shown from metrics.jsonl and from the status."""


class LogWarnings:
    """Reads the warnings of a job's processes, each once, from the process that gives it first."""

    def __init__(self, job: Job) -> None:
        self._job = job
        self._sources = readers(job)
        self._shown: set[str] = set()
        self._inferred = Told()
        self._errors = Told()

    def skip(self) -> LogWarnings:
        """Pass over what an earlier attempt has logged; returns itself."""
        read_new(self._sources, whole=True)
        return self

    def new(self, whole: bool = False) -> list[str]:
        """Lines to show of what was logged since the last call; none of a host that cannot be reached.

        Args:
            whole: also an unfinished last line; for a job that has ended.
        """
        logged = [line for found in read_new(self._sources, whole) for line in found]
        lines, progress = self._new_errors(logged), []
        for line in logged:
            if self._errors and (line.record or {}).get("peer_event"):  # a consequence of that error
                continue
            if (message := str((line.record or {}).get("msg"))).startswith(PREPARING):
                progress = [f"{line.process}: {message}"]
            text = _text(line.record or {})
            if not text and (line.record or {}).get("inferred"):
                lines += self._inferred.new([f"inferred: {message}"])
            if not text or text in self._shown or len(self._shown) > MAX_SHOWN:
                continue
            self._shown.add(text)
            lines.append(
                f"warning of {line.process}: {text}"
                if len(self._shown) <= MAX_SHOWN
                else f"more warnings: `kuiper logs {self._job.run_id} --grep WARN`"
            )
        return lines + progress

    def _new_errors(self, logged: list[Line]) -> list[str]:
        """Return the exceptions that have ended processes of a job with `recover`, which may go on for long."""
        lines = []
        for line in logged if self._job.paths.watcher.exists() else ():
            record = line.record or {}
            if record.get("level") == BUNYAN_FATAL and "err" in record and self._errors.new([str(record.get("msg"))]):
                lines.append(f"error of {line.process}: {record.get('msg')}")
        return lines


def study_lines(jobs: Sequence[Job], study: str) -> Iterator[str]:
    """Yield the inferences and warnings in the logs on this machine, each once, with the jobs that logged it.

    Of messages that differ only in their numbers, the first is shown.
    """
    found: dict[tuple[str, str], dict[str, str]] = {}
    for job in jobs:
        for log in (job.paths.process(process.name).log for process in job.processes):
            for record in parse_events(log.read_text(errors="replace") if log.exists() else ""):
                if _text(record) or record.get("inferred"):
                    kind, message = "warning" if _text(record) else "inferred", str(record.get("msg"))
                    found.setdefault((kind, re.sub(r"\d+", "", message)), {}).setdefault(cell_name(job), message)
    for kind, pattern in ("inferred", "inferred"), ("warning", "WARN"):
        groups = [by_job for key, by_job in found.items() if key[0] == kind]
        for by_job in groups[:MAX_SHOWN_OF_STUDY]:
            (name, message), *others = by_job.items()
            where = f"{name} and {len(others)} more" if others else name
            if differs := len(set(by_job.values())) > 1:
                where = f"{name}; similar in {len(others)} more"
            is_common = len(by_job) == len(jobs) and not differs
            yield f"{kind}: {message}" if is_common else f"{kind} ({where}): {message}"
        if len(groups) > MAX_SHOWN_OF_STUDY:
            yield f"and {len(groups) - MAX_SHOWN_OF_STUDY} more: `kuiper logs {study} --grep {pattern}`"


def _text(record: dict[str, Any]) -> str:
    """Return the message of a warning, "" for any other record."""
    message = str(record.get("msg", ""))
    return message if record.get("level") == BUNYAN_WARNING and not message.startswith(SHOWN_ELSEWHERE) else ""
