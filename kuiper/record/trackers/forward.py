"""The process on the submitter that sends fetched metrics to wandb; see kuiper/cluster/watch/forwarder.py.

Each line of its input is {rank 0's folder: order}. An order has `config`, the path of config.yaml; `score`; `limit`,
the bytes of metrics.jsonl to send; `failed`, which is null until the job has ended; and `stopped`. It ends with its
input, or with the first error, whose text is its last line.
"""

import fcntl
import json
import sys
import threading
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import wandb

from kuiper.files.yaml_text import parse
from kuiper.record.atomic import write_json
from kuiper.record.trackers.points import PointReader
from kuiper.record.trackers.wandb import start_forwarded
from kuiper.results.wandb_run import STATE, forwarded_bytes
from kuiper.results.wandb_trial import leave_trial

_POLL_SECONDS = 0.1


class _Upload:
    """One job's open run. It has a lock, since two watchers would both append the same steps.

    Raises:
        BlockingIOError: another process has the lock.
    """

    def __init__(self, folder: Path, order: Mapping[str, Any]) -> None:
        config = {**parse(Path(order["config"]).read_bytes()), "score": order["score"]}
        (folder / "wandb").mkdir(exist_ok=True)
        with ExitStack() as stack:
            fcntl.flock(stack.enter_context(open(folder / "wandb" / ".lock", "a")), fcntl.LOCK_EX | fcntl.LOCK_NB)
            self.tracker = start_forwarded(folder, config)
            self._lock = stack.pop_all()
        self.reader = PointReader.of(folder, config)

    def close(self, failed: bool, stopped: bool = False) -> None:
        with self._lock:
            self.tracker.finish(failed, stopped)


def _follow(folder: Path, order: Mapping[str, Any], uploads: dict[Path, _Upload]) -> None:
    """Send a job's new steps, and close its run if it has ended."""
    if folder not in uploads:
        if forwarded_bytes(folder) == order["limit"]:
            return
        try:
            uploads[folder] = _Upload(folder, order)
        except BlockingIOError:  # the order is repeated until the job is done
            return
    for point in uploads[folder].reader.new(order["limit"]):
        uploads[folder].tracker.log(*point)
    if order["failed"] is not None:
        uploads.pop(folder).close(order["failed"], order["stopped"])
        write_json(folder / STATE, {**json.loads((folder / STATE).read_bytes()), "forwarded": order["limit"]})


def main() -> None:
    """Follow orders until the input ends. Only the newest order of each job counts."""
    leave_trial()
    orders: dict[str, Any] = {}
    uploads: dict[Path, _Upload] = {}

    def read() -> None:
        with open(sys.stdin.fileno(), "rb", closefd=False) as lines:  # the lock of sys.stdin would block the exit
            for line in lines:
                orders.update(json.loads(line) if line.endswith(b"\n") else {})

    reading = threading.Thread(target=read, daemon=True)
    reading.start()
    try:
        while reading.is_alive():
            for folder in list(orders):
                if reading.is_alive():
                    _follow(Path(folder), orders.pop(folder), uploads)
            reading.join(_POLL_SECONDS)
        for upload in uploads.values():
            upload.close(failed=False)
    except Exception as error:  # of any kind that wandb raises
        wandb.teardown(exit_code=1)
        sys.exit(" ".join(str(error).split()) or type(error).__name__)
    wandb.teardown()
