"""Submit the jobs that a scheduler's submit limit has left over, as places become free."""

import time
from collections.abc import Callable, Sequence

from kuiper.agent import timeouts
from kuiper.cluster.restart.changes import Changes
from kuiper.cluster.restart.resume import resume
from kuiper.cluster.runs.active import is_left_over
from kuiper.cluster.runs.ledger import is_alive
from kuiper.cluster.runs.phase import Phase
from kuiper.cluster.runs.watch import Seen
from kuiper.errors import KuiperError


class Backlog:
    """Tries to submit left-over jobs whenever a watched job has ended.

    The user's other jobs count towards the limit too, so it also tries in between, with growing pauses.
    """

    def __init__(self) -> None:
        self._placed: set[str] = set()  # ids of the runs that the scheduler had at the last call
        self._tries, self._tried_at = 1, time.monotonic()

    def submit(self, seen: Sequence[Seen], tell: Callable[[str], None], warn: Callable[[str], None]) -> bool:
        """Submit waiting jobs in their order until one is refused. Return True if any was tried."""
        placed = {job.run_id for job, status in seen if status.phase.has_attempt}
        self._tries, self._placed = 1 if self._placed - placed else self._tries, placed
        waiting = [job for job, status in seen if status.phase is Phase.AWAITS_PLACE and not is_alive(job.submitter)]
        if not waiting or time.monotonic() < self._tried_at + timeouts.recovery_pause(self._tries):
            return False
        for job in sorted(waiting, key=lambda job: (job.created, job.position)):
            try:
                resume([job], changes=Changes(accept_loss=True, is_recovery=True))
            except KuiperError as error:
                warn(f"{job.job_name} cannot be submitted: {error}")
                break
            if is_left_over(job):
                break
            self._placed.add(job.run_id)
            tell(f"{job.job_name} was submitted")
        self._tries, self._tried_at = self._tries + 1, time.monotonic()
        return True
