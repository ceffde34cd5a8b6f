"""Recovery by rollback: all processes end, their agents start them again, and they go on from their last checkpoint.

Every job with `on_failure.retry` and checkpoints rolls back when rank 0 is lost. A job that a restarted process cannot
join (see `registry.rolls_back`) does so at any loss. A rollback uses a restart of rank 0 and of the lost process only.
Under `recover`, every job rolls back at any loss, and the agents decide how often (see kuiper/agent/budget.py).
"""

import json
import logging
import os
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import numpy as np

from kuiper import registry
from kuiper._base.roles import WORKER
from kuiper.agent import files, timeouts
from kuiper.agent.protocol import FOLLOWS
from kuiper.errors import Cause
from kuiper.link.placement import Placement
from kuiper.link.transport.attendance import FAILED, LEFT, Attendance
from kuiper.link.transport.inbox import Inbox
from kuiper.link.transport.mesh.peers import Mesh

log = logging.getLogger(__name__)


class Rollback:
    """Ends this process when the loss of another one calls for a rollback.

    Args:
        retry: restarts of each process.
        used: restarts that this process has used.
        folder: of this process, for an error.json that names the lost one.

    Attributes:
        restarts: that this process has left; once all have agreed, the fewest that any has.
        at_any_loss: False if only the loss of rank 0 calls for a rollback.
        before_exit: called before the process ends, which may be for the last time.
    """

    def __init__(self, retry: int, used: int, at_any_loss: bool, folder: Path) -> None:
        self._folder = folder
        self.restarts: float = retry - used
        self.at_any_loss = at_any_loss
        self.before_exit: Callable[[], None] = lambda: None
        self._retry = retry
        self._possible = True
        self._ending = threading.Lock()

    def ended(self, mesh: Mesh, name: str, reason: str) -> None:
        """Handle the end of a peer, in a thread of the mesh and before any role learns of it."""
        if reason in (LEFT, FAILED):  # it is not started again
            self._possible = False
            return
        if name == mesh.names[0]:
            rolls_back = mesh.first_attempt < self._retry
        else:
            rolls_back = self.at_any_loss and self._possible and self.restarts > 0
        if rolls_back:
            self._ending.acquire()  # for good: only the first loss is reported
            if not mesh.is_stopping:
                log.warning("%s is lost: all processes go back to their last checkpoint", name)
            cause = Cause.SERVER_GONE if name == mesh.names[0] else Cause.QUORUM_LOST
            report = {"type": "JobFailed", "message": f"{name} is lost: it {reason}", "cause": cause, "peers": [name]}
            with suppress(OSError):
                files.write(str(self._folder / "error.json"), report, sync=False)
            self.before_exit()
            os._exit(FOLLOWS if mesh.rank else os.EX_TEMPFAIL)


def mesh_name(config: Mapping[str, Any]) -> str:
    """Return the name by which a run's processes know each other. It keeps out those from before a move.

    With TLS, each attempt has certificates of its own for that.
    """
    moves = config["conf"]["security"] != "tls" and config["job"].get("moves")
    return str(config["job"]["run_id"]) + (f"+{moves}" if moves else "")


def report_failure(config: Mapping[str, Any], run_dir: Path, rank: int) -> None:
    """Join the mesh under the rank of a process that has failed for good, only to report that.

    It joins as the last possible attempt, so that no process waits for another attempt.

    Raises:
        HostError: rank 0 refuses it: it knows of that process and its end already.
    """
    last, names = registry.restarts(config), [process["name"] for process in config["processes"]]
    tls = run_dir / names[rank] / "tls" if config["conf"]["security"] == "tls" else None
    endpoint = json.loads((run_dir / "ps" / "endpoint.json").read_text())
    nobody = Placement((np.empty(0, np.int64),) * len(names), (WORKER,) * len(names))
    inbox = Inbox(rank, Attendance(nobody, names), ())
    mesh = Mesh(rank, names, (), nobody, inbox, mesh_name(config), tls, last, last)
    mesh.join(endpoint["host"], endpoint["port"], timeouts.END_REPORT)
    mesh.close(failed=True)
