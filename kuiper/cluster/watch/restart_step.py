"""Start the waiting jobs of a study again after a reboot has emptied the queue of one of their hosts."""

import time
from collections.abc import Callable, Sequence

from kuiper.agent import timeouts
from kuiper.cluster.runs.incomplete import due_for_restart, incomplete
from kuiper.cluster.runs.watch import Seen, observe
from kuiper.errors import Cause, KuiperError


class RestartStep:
    """The step of a `Watcher` for jobs without `recover`. No work is repeated, because they have not begun."""

    busy = False

    def __init__(self) -> None:
        self._tries, self._next_try = 0, 0.0

    def act(self, seen: Sequence[Seen], tell: Callable[[str], None], warn: Callable[[str], None]) -> bool:
        ended = [job for job, status in seen if job.series and not status.processes and Cause.REBOOTED in status.causes]
        detailed = [*seen, *zip(ended, observe(ended, detailed=True), strict=True)]
        due = [job for job in due_for_restart(incomplete(detailed), seen) if not job.origin]
        if not due or time.monotonic() < self._next_try:
            return False
        from kuiper.cluster.restart.changes import Changes  # Only a reboot pays for these imports.
        from kuiper.cluster.restart.resume import resume

        own = [job for job in due if job.lock == due[0].lock]  # Other studies follow in the next refreshes.
        try:
            count = len(resume(own, changes=Changes(is_automatic=True)))
        except KuiperError as error:
            self._tries += 1
            self._next_try = time.monotonic() + timeouts.recovery_pause(self._tries)
            warn(f"warning: a host was rebooted, and the waiting jobs of {own[0].lock} cannot start again: {error}")
        else:
            tell(f"a host was rebooted: {count} waiting job{'s' * (count > 1)} of {own[0].lock} queued again")
        return True
