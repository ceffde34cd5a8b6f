"""The errors of kuiper: each class has an exit code, and each message has a remedy."""

from collections.abc import Iterable
from enum import StrEnum
from typing import Self


class Cause(StrEnum):
    """Why a process ended without success. The values are stored in error.json, exit.json and job.json."""

    NONE = ""
    ERROR = "error"  # any other error, such as an exception in the user's code
    REPEATED = "repeated"  # under `recover`, the same exception in the user's code at the same step as before
    DEVICE = "device"  # an error of a GPU or its driver
    MEMORY = "memory"  # an allocation has failed, on a GPU or on the host
    DISK_FULL = "disk_full"  # kuiper could not write a record or a checkpoint
    DIVERGED = "diverged"  # under `on_divergence: stop`
    DURATION = "duration"  # `limits.duration` is over
    TIME_LIMIT = "time_limit"  # of a scheduler
    NO_CHECKPOINT = "no_checkpoint"
    DIFFERENT_DATA = "different_data"
    SERVER_GONE = "server_gone"
    QUORUM_LOST = "quorum_lost"
    TOO_MANY_BYZANTINE = "too_many_byzantine"  # among the nodes that are left
    KILLED = "killed"  # by a signal
    NOT_STARTED = "not_started"
    REBOOTED = "rebooted"
    GIVEN_UP = "given_up"  # its host was silent for too long
    LOST = "lost"  # it is gone without a record of its end


class KuiperError(Exception):
    """Base of every error that kuiper raises on purpose.

    Args:
        message: what is wrong, naming the key or thing, its value and the bound it breaks.
        remedy: what the user can do about it.
        key: the spec key that is at fault. The message then begins with it.

    Attributes:
        key, reason: that key, or "", and the message without it.
        cause: what a process records if this error ends it.
        peers, hosts: the names of the other processes and of the hosts that it concerns.
    """

    exit_code = 100
    cause = Cause.ERROR
    peers: tuple[str, ...] = ()
    hosts: tuple[str, ...] = ()

    def __init__(self, message: str, remedy: str = "", *, key: str = "") -> None:
        self.message = f"{key}: {message}" if key else message
        super().__init__(self.message)
        self.key, self.reason = key, message
        self.remedy = remedy

    def because(self, cause: Cause, peers: Iterable[str] = ()) -> Self:
        """Set the cause of this error and the processes that it concerns, and return it."""
        self.cause, self.peers = cause, tuple(peers)
        return self

    def __str__(self) -> str:
        return f"{self.message}\n  -> {self.remedy}" if self.remedy else self.message


class UsageError(KuiperError):
    """The command line is wrong."""

    exit_code = 2


class SpecError(KuiperError):
    """The job spec is wrong; nothing was started."""

    exit_code = 3


class TooManyByzantine(SpecError):
    """A rule was asked to tolerate more Byzantine rows than it can."""

    cause = Cause.TOO_MANY_BYZANTINE


class HostError(KuiperError):
    """A host cannot be reached or refuses the login."""

    exit_code = 4


class Unreachable(HostError):
    """There is no connection to a host, or none any more."""


class ConflictError(KuiperError):
    """A conflict with something that exists: a job that runs or has succeeded, a run directory, a port, a file."""

    exit_code = 5


class JobFailed(KuiperError):
    """The job ran and failed."""

    exit_code = 100


class NotEnded(KuiperError):
    """The job has not ended yet."""

    exit_code = 101


class QuorumLost(JobFailed):
    """Fewer live senders than the gather needs."""

    cause = Cause.QUORUM_LOST


class DifferentData(JobFailed):
    """A process holds another data set than the run."""

    cause = Cause.DIFFERENT_DATA


class ProtocolError(JobFailed):
    """A peer sent something that its channel does not allow."""


class RecordError(JobFailed):
    """A record cannot be written, or a file is not a record of kuiper."""


class NewerFormat(RecordError):
    """A stored file was written by a newer kuiper, in a format that this one does not know."""


class UnknownJob(KuiperError):
    """No job of that name or run id."""

    exit_code = 102


class JobStopped(KuiperError):
    """The job was stopped before its end."""

    exit_code = 103


class PartlyDone(KuiperError):
    """Some hosts could not be reached; the rest was done."""

    exit_code = 104


FINAL = (SpecError, ConflictError, JobFailed)
"""Errors after which a process is not started again."""


def ungrouped(error: BaseException) -> BaseException:
    """Return the first exception within nested exception groups, or the error itself if it is no group."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error
