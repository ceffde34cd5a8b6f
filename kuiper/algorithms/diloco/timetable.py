"""The steps at which DiLoCo synchronizes each fragment."""

from collections.abc import Iterator
from typing import NamedTuple

from kuiper.errors import SpecError


class Synchronization(NamedTuple):
    """One outer step, and the inner steps since the previous one.

    Attributes:
        fragment, previous: indices of the fragment that is due, and of the one that was due before.
        before: inner steps before workers send their outer gradients.
        after: inner steps while they wait for the result. There are none at the end of the job.
    """

    fragment: int
    previous: int
    before: range
    after: range


class Timetable:
    """Fragment j is due at steps (j + 1) H / P + k H. If the job ends between two of these, the next one is due then.

    Attributes:
        period: H / P, the inner steps between two synchronizations.

    Raises:
        SpecError: the job ends before each fragment has been due.
    """

    def __init__(self, steps: int, local_steps: int, fragments: int, delay: int) -> None:
        if fragments > 1 and steps < local_steps:
            raise SpecError(
                f"is {local_steps}, and the job has {steps} steps, too few to train each fragment",
                f"write at most {steps}, or train for longer",
                key="algorithm.local_steps",
            )
        self.period = local_steps // fragments
        self._steps, self._fragments, self._delay = steps, fragments, delay

    def steps_after(self, step: int) -> Iterator[int]:
        """Iterate over the later steps at which a fragment is due, from 0 or from such a step."""
        return (min(begin + self.period, self._steps) for begin in range(step, self._steps, self.period))

    def at(self, step: int) -> Synchronization:
        """Return the synchronization that is due at a step."""
        earlier = (step - 1) // self.period
        first = earlier * self.period + 1
        sent = max(first, step - self._delay)
        after = range(sent + 1, step + 1) if step < self._steps else range(0)
        return Synchronization(
            earlier % self._fragments, (earlier - 1) % self._fragments, range(first, sent + 1), after
        )
