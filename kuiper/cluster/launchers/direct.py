"""The launcher without a scheduler: it sends the commands of agent/protocol.py to the agent on each host."""

from collections.abc import Mapping, Sequence
from typing import Any

from kuiper.agent import look, timeouts
from kuiper.agent.grace import grace_word
from kuiper.agent.protocol import STILL_SAVING, Identity, ProcessFacts, Report, Survivors
from kuiper.cluster.hosts.host import Host, Result
from kuiper.cluster.hosts.parallel import in_batches
from kuiper.cluster.launchers.base import Check, Observed
from kuiper.errors import HostError
from kuiper.spec.hostnames import LOCAL


def run_stop(host: Host, words: Sequence[str], timeout: float) -> Result:
    """Run the agent's `stop`, and repeat it for as long as a process makes progress in saving its work."""
    while (result := host.run(words, timeout)).code == STILL_SAVING:
        pass
    return result


def agent_report(host: Host, folders: Sequence[str]) -> Report:
    """Return the agent's report on these folders, or raise HostError."""
    if host.name == LOCAL:  # starting the agent would take longer than its work
        try:
            return look.report(folders)
        except (OSError, KeyError, TypeError, ValueError) as error:  # a damaged file of one job
            raise HostError(f"{host.name}: the agent cannot look: {error!r}") from error
    facts: dict[str, ProcessFacts] = {}
    for some in in_batches(folders) if folders else ([],):
        result = host.run([host.python, "-I", host.agent, "look", *some], timeouts.ANSWER)
        report: Report = result.answer(f"{host.name}: the agent cannot look")
        facts |= report["folders"]
    return {**report, "folders": facts}


class Direct:
    """Starts, watches and stops processes whose folders, RUN_DIR/PROCESS, are on a host.

    This class runs them on that host itself. The launchers for batch schedulers are its subclasses.

    `config` is the resolved configuration of a run. Methods that take a host raise HostError if the host or its
    scheduler does not answer.

    Attributes:
        whole: True if all processes of a run start at once and then find each other. Otherwise the first process
            starts alone, and the others once it listens.
    """

    whole = False

    def prepare(self, config: Mapping[str, Any], python: str, agent: str, folders: Sequence[str]) -> dict[str, bytes]:
        """Return the launcher's own files for the run directory, by name. `folders` are in the order of ranks."""
        return {}

    def command(self, python: str, agent: str, folders: Sequence[str]) -> list[str]:
        """Return the command that starts staged processes; those of one run if `whole` is set."""
        return [python, "-I", agent, "start", *folders]

    def reach(self, host: Host) -> None:
        """Check that processes could be started now."""
        host.reach()

    def start(self, host: Host, folders: Sequence[str], at_once: int = 0) -> Result:
        """Start staged processes, and leave running ones alone. At most `at_once` runs run at a time; 0: no limit.

        Raises:
            SubmitLimit: the scheduler has accepted only the first runs, or none.
        """
        done = Result(0, "", "")
        for some in in_batches(folders):
            done = host.run(self.command(host.python, host.agent, some), timeouts.START)
            if done.code:
                break
        return done

    def look(self, host: Host, folders: Sequence[str]) -> Observed:
        """Return the state of the processes in these folders."""
        return agent_report(host, folders)

    def stop(self, host: Host, folders: Mapping[str, str], grace: float) -> None:
        """Stop processes, given as {folder: run id}, with `grace` seconds between TERM and KILL.

        Returns once nothing of them is left, and raises HostError if something survives.
        """
        left: list[Identity] = []
        for some in in_batches(list(folders)):
            run_ids = ",".join(dict.fromkeys(folders[folder] for folder in some))
            words = [host.python, "-I", host.agent, "stop", run_ids, grace_word(grace), *some]
            result = run_stop(host, words, grace + timeouts.STOP)
            if result.code:
                try:
                    survivors: Survivors = result.json()
                except ValueError:
                    raise HostError(f"{host.name}: {result.err.strip()}") from None
                left += survivors["left"]
        if others := {who["node"] for who in left if "node" in who}:
            raise HostError(f"{host.name}: it was started on {', '.join(sorted(others))} and has not stopped there yet")
        if left:
            raise HostError(f"{host.name}: pid {', '.join(str(who['pid']) for who in left)} survived KILL")

    def renew(self, host: Host, folders: Mapping[str, str]) -> str:
        """Make processes that have ended ready for another start. Return "", or a text on those that are alive."""
        for some in in_batches(list(folders)):
            run_ids = ",".join(dict.fromkeys(folders[folder] for folder in some))
            result = host.run([host.python, "-I", host.agent, "renew", run_ids, *some], timeouts.START)
            if result.code:
                try:
                    survivors: Survivors = result.json()
                except ValueError:
                    return (result.out or result.err).strip()
                return f"pid {', '.join(str(who['pid']) for who in survivors['left'])}"
        return ""

    def probe_command(self, config: Mapping[str, Any]) -> list[str]:
        """Return a prefix that runs a command at once on a worker's node; [] if the launcher cannot do that."""
        return []

    def check(self, host: Host, config: Mapping[str, Any], folder: str, probe: bool) -> list[Check]:
        """Check the launcher's own requirements, and leave nothing behind.

        Args:
            folder: an existing folder that will hold the run directories.
            probe: allow a short job that checks a compute node.
        """
        return []

    def on_nodes(self, host: Host, config: Mapping[str, Any], nodes: Sequence[str], words: Sequence[str]) -> list[str]:
        """Run a command of the agent on compute nodes and return its lines. Raises HostError if a node is busy."""
        return []
