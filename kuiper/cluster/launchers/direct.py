"""The launcher without a scheduler: it sends the commands of agent/protocol.py to the agent on each host."""

from __future__ import annotations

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


def agent_report(host: Host, folders: Sequence[str]) -> Report | str:
    """Return the agent's report on these folders, or an error text."""
    if host.name == LOCAL:  # starting the agent would take longer than its work
        try:
            return look.report(folders)
        except (OSError, KeyError, TypeError, ValueError) as error:  # a damaged file of one job
            return f"{host.name}: the agent cannot look: {error!r}"
    facts: dict[str, ProcessFacts] = {}
    for some in in_batches(folders) if folders else ([],):
        try:
            result = host.run([host.python, "-I", host.agent, "look", *some], timeouts.ANSWER)
        except HostError as error:
            return error.message
        if result.code:
            return f"{host.name}: the agent cannot look: {result.err.strip()}"
        try:
            report: Report = result.json()
        except ValueError:
            return f"{host.name}: the agent's answer cannot be read: {result.out.strip()[-200:]!r}"
        facts |= report["folders"]
    return {**report, "folders": facts}


class Direct:
    """Runs processes on the host that has their folders; see `Launcher`."""

    whole = False

    def prepare(self, config: Mapping[str, Any], python: str, agent: str, folders: Sequence[str]) -> dict[str, bytes]:
        return {}

    def command(self, python: str, agent: str, folders: Sequence[str]) -> list[str]:
        return [python, "-I", agent, "start", *folders]

    def reach(self, host: Host) -> None:
        host.reach()

    def start(self, host: Host, folders: Sequence[str], at_once: int = 0) -> Result:
        done = Result(0, "", "")
        for some in in_batches(folders):
            done = host.run(self.command(host.python, host.agent, some), timeouts.START)
            if done.code:
                break
        return done

    def look(self, host: Host, folders: Sequence[str]) -> Observed | str:
        return agent_report(host, folders)

    def stop(self, host: Host, folders: Mapping[str, str], grace: float) -> None:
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
        return []

    def check(self, host: Host, config: Mapping[str, Any], folder: str, probe: bool) -> list[Check]:
        return []

    def on_nodes(self, host: Host, config: Mapping[str, Any], nodes: Sequence[str], words: Sequence[str]) -> list[str]:
        return []

    def fetch(self, host: Host, folders: Sequence[str]) -> Result:
        return host.run([host.python, "-I", host.agent, "digest", *folders], timeouts.FETCH)
