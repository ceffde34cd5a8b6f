"""The phases of a run. `active.phase_of` derives one from each observation, and commands decide from it."""

from enum import Enum, auto


class Phase(Enum):
    """What happens to a run next. Unlike its `State`, this is neither stored nor shown."""

    STARTING = auto()  # A command is starting an attempt.
    LIVE = auto()  # An attempt is queued or has processes.
    ENDING = auto()  # What is left of an attempt is about to end, and nothing will recover it.
    DEFUNCT = auto()  # An attempt holds resources but can never train. The next `submit` or `resume` ends it.
    RECOVERING = auto()  # A watcher replaces an attempt that has not ended yet, or the next one is being started.
    AWAITS_RECOVERY = auto()
    AWAITS_SEARCH = auto()  # It is paused, and a watcher drives a search that may continue it.
    AWAITS_PLACE = auto()  # A watcher will submit it once the scheduler's submit limit allows that.
    IDLE = auto()  # It has ended, and `wait --recover` would take care of any failure or missing results.
    CLOSED = auto()  # It has ended on purpose, or for a cause that would recur. Only a user starts it again.

    @property
    def has_attempt(self) -> bool:
        """True if another attempt must not start now."""
        return self in (Phase.STARTING, Phase.LIVE, Phase.ENDING, Phase.DEFUNCT, Phase.RECOVERING)

    @property
    def is_active(self) -> bool:
        """True if the run has processes, or may get some without another `submit` or `resume`."""
        return self not in (Phase.IDLE, Phase.CLOSED)

    @property
    def is_recoverable(self) -> bool:
        """True if a watcher may start the run again."""
        return self not in (Phase.ENDING, Phase.CLOSED)
