"""Recovery of jobs that a lost process cannot join again: all processes end, and go on from their last checkpoint.

Their agents start them again, as `on_failure.retry` allows. No process takes a step without the lost one, so the result
is that of a run without the loss.
"""

from __future__ import annotations

import logging
import os

from kuiper.link.transport.attendance import FAILED, LEFT

log = logging.getLogger(__name__)


class Rollback:
    """Ends this process when another one is lost.

    Attributes:
        restarts: that this process has left; once all have agreed, the fewest that any has.
    """

    def __init__(self, restarts: float) -> None:
        self.restarts = restarts
        self._possible = True

    def ended(self, name: str, reason: str) -> None:
        """Handle the end of a peer, in a thread of the mesh and before any role learns of it."""
        if reason in (LEFT, FAILED):  # it is not started again
            self._possible = False
        if self._possible and self.restarts > 0:
            log.warning("%s is lost: all processes go back to their last checkpoint", name)
            os._exit(os.EX_TEMPFAIL)
