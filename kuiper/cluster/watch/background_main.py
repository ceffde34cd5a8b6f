"""The background watcher: `wait --recover` without a terminal.

Its input is JSON: a log_path, a file descriptor of that folder, and run directories, among them its own.
"""

import json
import os
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from kuiper.agent import processes, timeouts
from kuiper.cluster.files import WATCHER_MARKER, read_json, records_locked, write_json
from kuiper.cluster.launchers.batch import Batch
from kuiper.cluster.restart.recover import Recovery
from kuiper.cluster.runs import ledger
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.study.search.state import searches_among
from kuiper.cluster.watch.frozen_code import freeze_code
from kuiper.cluster.watch.watcher import Watcher
from kuiper.errors import KuiperError

SHORTEST_PAUSE, LONGEST_PAUSE, PAUSE_SHARE = 0.5, 5.0, 0.02
"""The pause between two refreshes is this share of the watcher's age, so a short job is not kept waiting."""
SCHEDULER_PAUSE = 60.0
"""Seconds between two questions to a scheduler while the files of its jobs show no change."""
ERRORS = 10
"""Refreshes in a row that may fail before the watcher gives up."""


def main() -> None:
    """Watch the jobs until they have ended, or until another watcher has taken their place."""
    os.environ.pop(WATCHER_MARKER, None)  # The jobs that it starts must not inherit it.
    log_path, log_folder, run_dirs = json.load(sys.stdin)
    known = _loaded(list(map(Path, run_dirs)), Path(log_path), log_folder)  # The project may have moved already.
    if not (jobs := [job for job, _ in _own_records(known)]):
        return
    freeze_code()
    Batch.quiet_interval = SCHEDULER_PAUSE
    threading.Thread(target=_beat, daemon=True).start()
    try:
        while jobs:
            of_search = searches_among(known).get(jobs[0].series, set()) - {job.run_id for job in jobs}
            _watch([*jobs, *(job for job in known if job.run_id in of_search)])  # A search needs the runs it reuses.
            if any(_own_records(jobs)):
                break
            known = _loaded([job.run_dir for job in known], jobs[0].paths.log_path, log_folder)
            jobs = [job for job, _ in _own_records(known)]
    except KuiperError as error:
        _log(f"the watcher has failed: {error}")
        sys.exit(error.exit_code)
    with records_locked():
        for job, record in _own_records(jobs):
            write_json(job.paths.watcher, {**record, "ended": time.time()})
    sys.stdout.flush()
    os._exit(0)  # a thread may still be calling a dead host


def _loaded(run_dirs: Sequence[Path], old: Path, descriptor: int) -> list[Job]:
    """Load jobs from the present path of their open log_path, which may have been renamed."""
    with suppress(OSError):
        if os.path.samestat(os.fstat(descriptor), old.stat()):
            return list(filter(None, map(ledger.load, run_dirs)))
    try:
        working_directory = os.open(os.curdir, os.O_RDONLY)
        os.fchdir(descriptor)
        new = Path.cwd()
        os.fchdir(working_directory)
    except OSError:  # It was deleted.
        return []
    _log(f"{old} was moved to {new}: watching the jobs there")
    ledger.register(new)
    paths = (new / path.relative_to(old) if path.is_relative_to(old) else path for path in run_dirs)
    return list(filter(None, map(ledger.load, paths)))


def _beat() -> None:
    """Keep touching the log, from which other machines can tell that this process is alive."""
    while True:
        with suppress(OSError):
            os.utime(sys.stdout.fileno())
        time.sleep(timeouts.WATCHER_HEARTBEAT)


def _watch(jobs: Sequence[Job]) -> None:
    watcher = Watcher(jobs, tell=_log, checkpoints=True, in_background=True)
    watcher.recover_with(Recovery(jobs, in_background=True))
    began, errors = time.monotonic(), 0
    while any(_own_records(jobs)):
        try:
            seen, errors = list(zip(jobs, watcher.refresh(), strict=False)), 0
        except Exception as error:  # Nobody is there to start another watcher, so even a bug gets more tries.
            if (errors := errors + 1) == ERRORS:
                raise
            watcher.warn(str(error) if isinstance(error, KuiperError) else repr(error))
        else:
            ended = (status.settled or (job.paths.stopped.exists() and not status.reached) for job, status in seen)
            if all(ended) and not watcher.busy:
                return
        time.sleep(min(max(SHORTEST_PAUSE, PAUSE_SHARE * (time.monotonic() - began)), LONGEST_PAUSE))


def _own_records(jobs: Sequence[Job]) -> Iterator[tuple[Job, dict[str, Any]]]:
    """Yield the jobs whose watcher.json names this process, with its content."""
    for job in jobs:
        if (record := read_json(job.paths.watcher)) and processes.same(record["process"], processes.myself()):
            yield job, record


def _log(text: str) -> None:
    with suppress(OSError):  # a full disk
        os.write(sys.stdout.fileno(), f"{time.strftime('%F %T')} {' '.join(text.split())}\n".encode(errors="replace"))
