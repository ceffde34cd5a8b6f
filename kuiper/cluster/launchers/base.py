"""The interface of a launcher, which starts, watches and stops processes: directly, or through a batch scheduler."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, TypedDict

from kuiper.agent.protocol import ProcessFacts
from kuiper.cluster.hosts.host import Host, Result
from kuiper.errors import HostError

if TYPE_CHECKING:
    from typing_extensions import ReadOnly


class Observed(TypedDict):
    """The agent's `Report`, in which a launcher may replace the facts of a folder by an error text."""

    boot_id: str
    time: float
    folders: ReadOnly[Mapping[str, ProcessFacts | str]]


class Check(NamedTuple):
    """Result of one check: what was checked, ok, warning or wrong, what was found, and what to do about it."""

    subject: str
    verdict: str
    detail: str
    remedy: str = ""


class SubmitLimit(HostError):
    """The scheduler accepts no more jobs of this user for now. `left` has the ids of the runs that it did not get."""

    left: Sequence[str] = ()


class Request(NamedTuple):
    """The resources that a spec requests from its batch scheduler; the defaults stand for a spec without one.

    Attributes:
        ram: bytes on each node; None if not known.
        ram_key: the spec key that sets `ram`.
        gpu_per_worker: True if every worker is certain to get a GPU.
        may_have_gpus: True if any option mentions GPUs.
        gpu_remedy: how to request a GPU.
        node_kind: the options that select the kind of node.
        withheld: variables of the submitter's environment that the nodes do not inherit.
    """

    ram: int | None = None
    ram_key: str = ""
    gpu_per_worker: bool = False
    may_have_gpus: bool = False
    gpu_remedy: str = "request a GPU in the options of launcher"
    node_kind: Mapping[str, Any] = {}
    withheld: tuple[str, ...] = ()


class Launcher(Protocol):
    """Starts, watches and stops processes whose folders, RUN_DIR/PROCESS, are on a host.

    `config` is the resolved configuration of a run. Methods that take a host raise HostError if the host or its
    scheduler does not answer, except for `look`.

    Attributes:
        whole: True if all processes of a run start at once and then find each other. Otherwise the first process
            starts alone, and the others once it listens.
    """

    whole: bool

    def prepare(self, config: Mapping[str, Any], python: str, agent: str, folders: Sequence[str]) -> dict[str, bytes]:
        """Return the launcher's own files for the run directory, by name. `folders` are in the order of ranks."""

    def command(self, python: str, agent: str, folders: Sequence[str]) -> list[str]:
        """Return the command that starts staged processes; those of one run if `whole` is set."""

    def reach(self, host: Host) -> None:
        """Check that processes could be started now."""

    def start(self, host: Host, folders: Sequence[str], at_once: int = 0) -> Result:
        """Start staged processes, and leave running ones alone. At most `at_once` runs run at a time; 0: no limit.

        Raises:
            SubmitLimit: the scheduler has accepted only the first runs, or none.
        """

    def look(self, host: Host, folders: Sequence[str]) -> Observed | str:
        """Return the state of the processes in these folders, or an error text."""

    def stop(self, host: Host, folders: Mapping[str, str], grace: float) -> None:
        """Stop processes, given as {folder: run id}, with `grace` seconds between TERM and KILL.

        Returns once nothing of them is left, and raises HostError if something survives.
        """

    def renew(self, host: Host, folders: Mapping[str, str]) -> str:
        """Make processes that have ended ready for another start. Return "", or a text on those that are alive."""

    def probe_command(self, config: Mapping[str, Any]) -> list[str]:
        """Return a prefix that runs a command at once on a worker's node; [] if the launcher cannot do that."""

    def check(self, host: Host, config: Mapping[str, Any], folder: str, probe: bool) -> list[Check]:
        """Check the launcher's own requirements, and leave nothing behind.

        Args:
            folder: an existing folder that will hold the run directories.
            probe: allow a short job that checks a compute node.
        """

    def on_nodes(self, host: Host, config: Mapping[str, Any], nodes: Sequence[str], words: Sequence[str]) -> list[str]:
        """Run a command of the agent on compute nodes and return its lines. Raises HostError if a node is busy."""

    def fetch(self, host: Host, folders: Sequence[str]) -> Result:
        """Print the files of these folders as JSON: {folder: {name: [size, SHA-256]}}."""
