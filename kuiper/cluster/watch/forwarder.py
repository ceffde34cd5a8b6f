"""Forward the fetched metrics of jobs with `tracker.wandb.mode: forward` to wandb.

A process of its own talks to wandb (kuiper/record/trackers/forward.py). So a slow server never blocks the watch, and a
notebook's own wandb runs are left alone.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path
from typing import IO, Any

from kuiper.cluster.credentials import forbidding_mode
from kuiper.cluster.files import read_json, write_json
from kuiper.cluster.runs.ledger import Job, config_of
from kuiper.cluster.runs.relocation import recorded_spec
from kuiper.cluster.runs.states import State
from kuiper.cluster.runs.stop import stop_all
from kuiper.cluster.runs.watch import Seen
from kuiper.errors import KuiperError
from kuiper.results.early_end import is_paused
from kuiper.results.wandb_run import FORWARD, STATE, STOP_REQUEST, forwarded_bytes, is_forwarded, without_service

RETRY_SECONDS = 60.0
_PROGRAM = "import sys; sys.path[:] = sys.argv[1:]; from kuiper.record.trackers.forward import main; main()"


class Forwarder:
    """Tells the uploading process how much of each job's record to send.

    Attributes:
        busy: True while the last steps of a job that has ended are being sent.
    """

    def __init__(self, warn: Callable[[str], None]) -> None:
        self.busy = False
        self._tell = warn
        self._process: subprocess.Popen[bytes] | None = None
        self._errors: IO[bytes] | None = None
        self._retry_at = 0.0
        self._wanted: dict[str, bool] = {}
        self._sizes: dict[str, int] = {}
        self._done: dict[str, int] = {}
        self._pending: set[Path] = set()

    def update(self, seen: Sequence[Seen], fetched: bool) -> None:
        """Forward what is new of jobs that were just observed.

        Args:
            fetched: the records of running jobs were just fetched. Their steps are sent one such round later, when
                the workers' lines of these steps are here too.
        """
        orders, ending, running = {}, False, False
        for job, status in seen:
            first = job.paths.process(job.processes[0].name)
            if not (status.evaluation and self._is_wanted(job) and first.metrics.exists()):
                continue
            if (request := first.folder / STOP_REQUEST).exists():
                with suppress(KuiperError):  # The next update tries again.
                    stop_all([job])
                    request.unlink(missing_ok=True)
            size = limit = first.metrics.stat().st_size
            if status.settled and size == (self._done.get(job.run_id) or forwarded_bytes(first.folder)):
                self._done[job.run_id] = size
                self._pending.discard(first.folder)
                continue
            self._done.pop(job.run_id, None)
            self._pending.add(first.folder)
            ending, running = ending or status.state.final, True
            if fetched and not status.settled:
                limit, self._sizes[job.run_id] = self._sizes.get(job.run_id, 0), size
            if fetched or status.settled:
                clean = status.state is State.SUCCEEDED or is_paused(status.early_end)
                order = {"config": str(job.paths.config), "score": status.evaluation.get("score"), "limit": limit}
                order["stopped"] = not clean and status.state is State.STOPPED
                orders[str(first.folder)] = {**order, "failed": not clean if status.settled else None}
        if self._process and (self._process.poll() is not None or not running):
            self._close()
        if orders and time.monotonic() >= self._retry_at:
            self._send(orders)
        self.busy = ending and self._process is not None

    def _is_wanted(self, job: Job) -> bool:
        if job.run_id not in self._wanted:
            self._wanted[job.run_id] = False
            with suppress(OSError, KuiperError):  # the first test spares most jobs the parser
                if f"mode: {FORWARD}".encode() in job.paths.config.read_bytes() and is_forwarded(config_of(job)):
                    if mode := forbidding_mode((recorded_spec(job.paths) or Path()).parent):
                        self._warn(f"WANDB_MODE is {mode}" if os.environ.get("WANDB_MODE") else f"wandb is {mode}")
                    elif find_spec("wandb") is None:
                        folder = job.paths.process(job.processes[0].name).folder
                        self._warn("it is not installed here (`pip install wandb`)", [folder])
                    else:
                        self._wanted[job.run_id] = True
        return self._wanted[job.run_id]

    def _send(self, orders: dict[str, Any]) -> None:
        if self._process is None:
            self._errors = tempfile.TemporaryFile()  # noqa: SIM115 - until `_close`
            self._process = subprocess.Popen(
                [sys.executable, "-c", _PROGRAM, str(Path(__file__).parents[3]), *filter(None, sys.path)],
                stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=self._errors, bufsize=0,
                env={"WANDB_ERROR_REPORTING": "false", **without_service(os.environ)},
                start_new_session=True,  # after Ctrl-C it sees the end of its input, and closes its runs
            )  # fmt: skip
        assert self._process.stdin is not None
        with suppress(BrokenPipeError):  # the next update reports why it has ended
            self._process.stdin.write(json.dumps(orders).encode() + b"\n")

    def _close(self) -> None:
        """End the process, and report its error if it has failed."""
        assert self._process is not None and self._errors is not None
        self._process.communicate()
        with self._errors:
            if code := self._process.returncode:
                self._errors.seek(0)
                last_line = self._errors.read().decode(errors="replace").strip().rpartition("\n")[2]
                self._warn(last_line or f"exit code {code}", self._pending)
                self._retry_at = time.monotonic() + RETRY_SECONDS
        self._process = None

    def _warn(self, reason: str, folders: Iterable[Path] = ()) -> None:
        """Warn, and keep the reason for `status` in these folders until their runs are opened again."""
        for folder in folders:
            with suppress(KuiperError):  # The disk may be full.
                write_json(folder / STATE, {**(read_json(folder / STATE) or {}), "unsent": reason})
        self._tell(f"warning: cannot forward metrics to wandb: {reason.rstrip('.')}; a later `kuiper wait` sends them")
