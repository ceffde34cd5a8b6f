"""Interface of a launcher: what starts, watches and stops processes. `direct` and, for schedulers, `batch` have it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple, Protocol

from kuiper.cluster.hosts.host import Host, Result

START_TIMEOUT = 30.0


class Check(NamedTuple):
    """Result of one check: what was checked, ok, warning or wrong, what was found, and what to do about it."""

    subject: str
    verdict: str
    detail: str
    remedy: str = ""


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

    Attributes:
        whole: True if it starts all processes of a run at once, which then find each other; otherwise the others are
            started once the first one listens.
    """

    whole: bool

    def prepare(self, config: Mapping[str, Any], python: str, agent: str, folders: Sequence[str]) -> dict[str, bytes]:
        """Return the files that it needs in the run directory, by name.

        Args:
            config: the resolved configuration of the run.
            folders: of its processes there, by rank.
        """

    def command(self, python: str, agent: str, folders: Sequence[str]) -> list[str]:
        """Return the command that starts staged processes; for one that starts runs whole, those of one run."""

    def reach(self, host: Host) -> None:
        """Ask it whether it would start anything now.

        Raises:
            HostError: it does not answer.
        """

    def start(self, host: Host, folders: Sequence[str], at_once: int = 0) -> Result:
        """Start staged processes; those that already run are left alone.

        Args:
            at_once: how many of these runs may run at a time; 0: as many as there is room for.

        Raises:
            HostError: the host cannot be reached.
        """

    def look(self, host: Host, folders: Sequence[str]) -> dict[str, Any] | str:
        """Return what remote/look.py reports of folders, or why it is not known; that may also stand for one folder."""

    def stop(self, host: Host, folders: Mapping[str, str], grace: float) -> None:
        """Stop processes, and return once nothing of them is left.

        Args:
            folders: each with the id of its run.
            grace: seconds between TERM and KILL.

        Raises:
            HostError: the host cannot be reached, or something is left.
        """

    def renew(self, host: Host, folders: Mapping[str, str]) -> str:
        """Make processes that have ended ready to be started again; a text says which of them are alive instead.

        Raises:
            HostError: the host cannot be reached.
        """

    def probe_command(self, config: Mapping[str, Any]) -> list[str]:
        """Return the words that run a command at once on a worker's node; [] where it has no such way."""

    def check(self, host: Host, config: Mapping[str, Any], folder: str, probe: bool) -> list[Check]:
        """Check what it needs there, apart from the host itself; leaves nothing behind.

        Args:
            config: the resolved configuration of a run.
            folder: in which run directories will be; it is there.
            probe: True if it may run a short job to look from a node.

        Raises:
            HostError: the host cannot be reached.
        """

    def on_nodes(self, host: Host, config: Mapping[str, Any], nodes: Sequence[str], words: Sequence[str]) -> list[str]:
        """Run the agent with these words on nodes that only the launcher can reach; returns the lines that it prints.

        Args:
            config: the resolved configuration of a run that was there.

        Raises:
            HostError: a node is down or busy, or the agent fails there.
        """

    def fetch(self, host: Host, folders: Sequence[str]) -> Result:
        """Have printed what folders have on record, as JSON: {folder: {name: [size, SHA-256]}}; the host has the files.

        Raises:
            HostError: the host cannot be reached.
        """
