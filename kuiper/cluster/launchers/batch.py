"""The base class of launchers for batch schedulers: a run is one job, on nodes that share the run directory.

A subclass writes the job script, and submits, lists and cancels jobs.
"""

import json
import shlex
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import PurePosixPath
from typing import Any, NamedTuple

from kuiper.agent import timeouts
from kuiper.agent.protocol import STATE_FILES, Exit, Identity, ProcessFacts
from kuiper.cluster.hosts.host import Host, Result
from kuiper.cluster.hosts.parallel import in_batches
from kuiper.cluster.launchers.base import Check, Observed, Request, SubmitLimit
from kuiper.cluster.launchers.direct import Direct, agent_report
from kuiper.errors import HostError

SCRIPT, LOG = "batch.sh", "scheduler.log"
REFUSED = "try again once it answers, or correct the options of launcher"
WAITS, RUNS, ENDED = "waiting", "running", "over"
ASK_TIMEOUT = 30.0
PAUSE = 0.5
"""Seconds after which a scheduler is asked once more for a job that it does not know."""
FRESH = 5.0
"""Seconds for which `look` reuses a listing. It still sees at once, in the files, that a process has ended."""
BY_ITSELF, GONE = 5.0, 60.0
"""Seconds that a job may take to end once its processes have, and once it was cancelled."""
ENDING = 15.0
"""Seconds for which `resume` waits for a job whose processes have ended."""
POLL, MAX_POLL = 0.2, 4.0
"""Seconds between two listings while a job ends. The pause doubles, to spare the scheduler."""
CANCELLED = Exit(code=None, signal=None, reason="stopped", first_error=None, started=None, ended=0.0)
"""The end of a process whose job was cancelled before it could write it down."""


class Entry(NamedTuple):
    """A job of the scheduler.

    Attributes:
        number: its id.
        state: WAITS, RUNS or ENDED; a subclass may keep the scheduler's own words.
        reason: why it waits.
        nodes: that it has, or had at its end; "" where the scheduler does not say.
        place: in the queue, from 1; 0 where it is not known.
    """

    number: int | str
    state: str
    reason: str = ""
    nodes: str = ""
    place: int = 0

    @property
    def waits(self) -> bool:
        return self.state == WAITS

    @property
    def is_active(self) -> bool:
        """True while it waits or has processes."""
        return self.state != ENDED

    def was_cancelled(self, node: str) -> bool:
        """Return whether a process that has no exit.json was stopped; `node` is where it began, "" if it did not."""
        return not node

    def has_lost(self, node: str) -> bool:
        """Return whether a node has failed that the job had; False where the scheduler does not say."""
        return False


def _signs(facts: ProcessFacts, now: float) -> object:
    """Return a value that changes when a process starts, is asked to stop, or ceases to write heartbeats."""
    is_silent = now - (facts["heartbeat"] or {}).get("time", now) > 5 * timeouts.HEARTBEAT
    return facts["agent"], facts["proc.json"], facts["stop"], is_silent


def output_of(scheduler: str, host: Host, done: Result) -> str:
    """Return the output of a scheduler's command, or raise HostError with its last line if it has failed."""
    if done.code:
        said = done.err.strip().splitlines() or [f"exit code {done.code}"]
        raise HostError(f"{host.name}: {scheduler} says: {said[-1]}", REFUSED)
    return done.out


class Batch(Direct):
    """Submits each run as a job of a batch scheduler; see `Direct`.

    Attributes:
        name: of the scheduler, for users.
        quiet_interval: seconds for which `look` reuses a listing of active jobs whose files show no change.
    """

    whole = True
    name = "the scheduler"
    quiet_interval = FRESH

    def __init__(self) -> None:
        self._said: dict[Host, tuple[float, dict[str, Entry], dict[str, object]]] = {}

    def script(self, options: Mapping[str, Any], name: str, processes: int, command: str) -> str:
        """Return the script of a job.

        Args:
            options: of the launcher in the spec.
            name: that the job must have.
            processes: how often `command` is to run at the same time, each with a number from 0 in KUIPER_RANK.
            command: a line for a shell.
        """
        raise NotImplementedError

    def submit(self, host: Host, script: str, after: str) -> str:
        """Submit a script and return the id of its job.

        Args:
            after: id of a job that must have ended before; "" for none.

        Raises:
            HostError: the scheduler refuses it or does not answer. `jobs` and `cancel` raise it too.
        """
        raise NotImplementedError

    def jobs(self, host: Host, names: Sequence[str]) -> Mapping[str, Entry]:
        """Return the newest job of each name that the scheduler knows; other jobs do no harm."""
        raise NotImplementedError

    def cancel(self, host: Host, numbers: Sequence[str]) -> None:
        """Cancel jobs; one that has ended meanwhile is no error."""
        raise NotImplementedError

    def ask(self, host: Host, *words: str) -> str:
        """Run a command of the scheduler on the host and return its output; raises HostError if it fails."""
        return output_of(self.name, host, host.run(words, ASK_TIMEOUT))

    def _request(self, options: Mapping[str, Any]) -> Request:
        """Describe the resources that the launcher's options request, as far as their names tell."""
        words = [*(key for key, value in options.items() if value), *(options.get("extra") or ())]
        return Request(
            may_have_gpus=any("gpu" in str(word) for word in words),
            node_kind={key: options.get(key) for key in ("partition", "constraint", "extra")},
        )

    def prepare(self, config: Mapping[str, Any], python: str, agent: str, folders: Sequence[str]) -> dict[str, bytes]:
        [options] = config["job"]["launcher"].values()
        log = shlex.quote(str(PurePosixPath(folders[0]).with_name(LOG)))
        command = f"{shlex.join([python, '-I', agent, 'task', *folders])} >> {log} 2>&1"
        return {SCRIPT: self.script(options, config["job"]["run_id"], len(folders), command).encode()}

    def command(self, python: str, agent: str, folders: Sequence[str]) -> list[str]:
        return ["submit", str(PurePosixPath(folders[0]).with_name(SCRIPT))]

    def reach(self, host: Host) -> None:
        self.jobs(host, ["none"])

    def start(self, host: Host, folders: Sequence[str], at_once: int = 0) -> Result:
        _ = host.agent  # sends it: the scripts name it, and the first one may start at once
        run_dirs = list(dict.fromkeys(PurePosixPath(folder).parent for folder in folders))
        numbers = self._active_in_study(host, run_dirs[0].parents[1].name) if at_once else []
        for index, run_dir in enumerate(run_dirs):
            after = numbers[-at_once] if 0 < at_once <= len(numbers) else ""
            try:
                numbers.append(self.submit(host, str(run_dir / SCRIPT), after))
            except SubmitLimit as limit:
                limit.left = [one.name for one in run_dirs[index:]]
                raise
            except HostError as error:  # it may have been accepted all the same
                found = self.entries(host, [run_dir.name]).get(run_dir.name)
                if found is None or not found.is_active:
                    return Result(1, "", error.message.removeprefix(f"{host.name}: "))
                numbers.append(str(found.number))
        return Result(0, "", "")

    def _active_in_study(self, host: Host, study: str) -> list[str]:
        """Return the ids of a study's queued and running jobs, oldest first. They count towards `at_once`."""
        return []

    def entries(self, host: Host, run_ids: Iterable[str]) -> dict[str, Entry]:
        """Return the newest job of each run, by run id; one that the scheduler does not know is asked for twice."""
        names = sorted(set(run_ids))
        found: dict[str, Entry] = {}
        for pause in (0.0, PAUSE):
            if missing := [name for name in names if name not in found]:
                time.sleep(pause)
                said = self.jobs(host, missing)
                found |= {name: said[name] for name in missing if name in said}
        return found

    def look(self, host: Host, folders: Sequence[str]) -> Observed:
        report = agent_report(host, folders)
        runs = {
            folder: PurePosixPath(folder).parent.name
            for folder, facts in report["folders"].items() if not facts["exit.json"]
        }  # fmt: skip
        try:
            signs = {folder: _signs(report["folders"][folder], report["time"]) for folder in runs}
            found = self._recent(host, set(runs.values()), signs)
            over = [folder for folder, run_id in runs.items() if run_id not in found or not found[run_id].is_active]
        except HostError as error:
            return {**report, "folders": {**report["folders"], **dict.fromkeys(runs, error.message)}}
        again = agent_report(host, over) if over else report  # they may have ended between the two questions
        each = (report["folders"] | again["folders"]).items()
        now = report["time"]
        return {**report, "folders": {at: self.facts(one, found.get(runs.get(at, "")), now) for at, one in each}}

    def _recent(self, host: Host, run_ids: set[str], signs: dict[str, object]) -> dict[str, Entry]:
        """Return the jobs of runs, as they were asked for a moment ago or now. `signs` has `_signs` by folder."""
        if not run_ids:
            return {}
        asked, found, before = self._said.get(host, (0.0, {}, {}))
        is_known = run_ids <= found.keys()
        is_quiet = is_known and signs == before and all(found[run_id].is_active for run_id in run_ids)
        if not is_known or time.monotonic() - asked > (self.quiet_interval if is_quiet else FRESH):
            found = self.described(host, run_ids)
            self._said[host] = time.monotonic(), found, signs
        return found

    def described(self, host: Host, run_ids: Iterable[str]) -> dict[str, Entry]:
        """Return what users are shown of the jobs of runs, which may take more questions than `entries`."""
        return self.entries(host, run_ids)

    def facts(self, facts: ProcessFacts, entry: Entry | None, now: float) -> ProcessFacts:
        """Return the facts about a process on another machine: of its files, and of its job.

        Args:
            facts: of agent/look.py, which looks for pids on its own machine.
            now: unix seconds on that machine's clock.
        """
        agent = facts["agent"]
        known = facts | {"alive": False, "agent_alive": False, "elsewhere": None, "after": None}
        known["node"] = agent.get("node") if agent else None
        if facts["exit.json"]:
            return known
        if entry is None:  # it is being submitted, or has been forgotten
            return known | {"lost": f"{self.name} does not know its job any more"} if agent else known
        if entry.waits:
            place = f"number {entry.place} " if entry.place else ""
            why = entry.reason or (entry.state.lower() if agent else "submitted")
            return known | {"agent_alive": True, "stop": False, "queue": f"{place}in {self.name}'s queue: {why}"}
        if entry.is_active:
            beat = facts["heartbeat"] or {}
            if (silent := now - beat.get("time", now)) > timeouts.NODE_SILENCE and not beat.get("requeues"):
                return known | {"lost": f"no sign from its node for {silent:.0f} s"}
            return known | {"agent_alive": True, "alive": facts["proc.json"] is not None}
        if entry.was_cancelled(node_of(agent)):
            return known | {"exit.json": {**CANCELLED, "ended": now}}
        ended, node = f"{self.name}'s job {entry.number} is {entry.state}", node_of(agent)
        return known | {"lost": f"node failure of {node}; {ended}" if entry.has_lost(node) else ended}

    def stop(self, host: Host, folders: Mapping[str, str], grace: float) -> None:
        self._said.clear()
        try:
            found = self.entries(host, folders.values())
        except HostError:
            with suppress(HostError):  # agents see a file that asks them to stop, and what starts later ends at once
                super().stop(host, folders, grace)
            raise
        if waiting := [str(entry.number) for entry in found.values() if entry.waits]:
            self.cancel(host, waiting)
        active = {name: entry for name, entry in found.items() if entry.is_active}  # one that waits may be suspended
        alive = {name: entry for name, entry in active.items() if not entry.waits}
        if own := {folder: run_id for folder, run_id in folders.items() if run_id in alive}:
            with suppress(HostError):  # a node does not answer; the job is cancelled below
                self.stop_processes(host, own, grace, alive)
        start, cancelled, pause = time.monotonic(), False, POLL
        while left := [str(entry.number) for entry in self.entries(host, found).values() if entry.is_active]:
            waited = time.monotonic() - start
            if waited > GONE:
                raise HostError(f"{host.name}: {self.name} has not ended its job {', '.join(left)} yet", "")
            if waited > BY_ITSELF and not cancelled:
                with suppress(HostError):  # it may have been accepted all the same
                    self.cancel(host, left)
                    cancelled, pause = True, PAUSE
            time.sleep(pause)
            pause = min(2 * pause, MAX_POLL)
        self._stop_forgotten(host, [folder for folder, run_id in folders.items() if run_id not in alive], grace)
        self._end(host, folders, active)

    def _stop_forgotten(self, host: Host, folders: Sequence[str], grace: float) -> None:
        """Stop processes that have a heartbeat and no job: a scheduler that has crashed may forget what it started."""
        deadline = time.monotonic() + grace + GONE
        while folders:
            report = agent_report(host, folders)
            each, since = report["folders"], report["time"] - 2 * timeouts.HEARTBEAT
            folders = [
                folder for folder in folders
                if not each[folder]["exit.json"] and (each[folder]["heartbeat"] or {}).get("time", since) > since
            ]  # fmt: skip
            if folders and time.monotonic() > deadline:
                raise HostError(f"{host.name}: {folders[0]} has a heartbeat, though {self.name} has no job for it", "")
            for folder in folders:
                if not each[folder]["stop"]:
                    host.put(json.dumps({"grace": grace}).encode(), PurePosixPath(folder, "stop"))
            time.sleep(POLL if folders else 0.0)

    def stop_processes(self, host: Host, folders: Mapping[str, str], grace: float, jobs: Mapping[str, Entry]) -> None:
        """Ask the processes of running jobs to end, and wait for that; `jobs` has them by run id."""
        super().stop(host, folders, grace)

    def _end(self, host: Host, folders: Mapping[str, str], stopped: Mapping[str, Entry]) -> None:
        """Write the end of processes that never began, and of those of stopped jobs that could not do so.

        Args:
            stopped: jobs as they were before, by run id. What ran on a node that was lost by then stays LOST.
        """
        report = agent_report(host, list(folders))
        own = {
            folder: folders[folder] for folder, facts in report["folders"].items()
            if not facts["exit.json"] and (not facts["agent"] or _ran_in(stopped.get(folders[folder]), facts["agent"]))
        }  # fmt: skip
        self._forget(host, own)
        super().stop(host, own, 0.0)

    def renew(self, host: Host, folders: Mapping[str, str]) -> str:
        self._said.clear()
        deadline, pause = time.monotonic() + ENDING, PAUSE
        while left := [entry for entry in self.entries(host, folders.values()).values() if entry.is_active]:
            if left[0].waits or time.monotonic() > deadline:
                return f"{self.name}'s job {left[0].number} is {left[0].state}"
            time.sleep(pause)
            pause = min(2 * pause, MAX_POLL)
        self._stop_forgotten(host, list(folders), 0.0)
        self._forget(host, folders)
        return ""

    def _forget(self, host: Host, folders: Iterable[str]) -> None:
        """Remove what processes on nodes have written of themselves: they have ended, and cannot be looked for here."""
        for some in in_batches([str(PurePosixPath(folder, name)) for folder in folders for name in STATE_FILES]):
            host.run(["rm", "-f", "--", *some], timeouts.START).checked(host.name, "check the permissions there")

    def check(self, host: Host, config: Mapping[str, Any], folder: str, probe: bool) -> list[Check]:
        try:
            self.jobs(host, [])
        except HostError as error:
            return [Check("launcher", "wrong", error.message, "install its commands there, or name another `login`")]
        return [Check("launcher", "ok", f"{self.name} answers")]


def _ran_in(job: Entry | None, agent: Identity | None) -> bool:
    """Return whether a process was there until its job was stopped; `agent` is what its agent wrote of itself."""
    return job is not None and not job.has_lost(node_of(agent))


def node_of(agent: Identity | None) -> str:
    """Return the node where a process began, as schedulers name it; "" if it did not."""
    return (agent.get("slurm_node") or agent.get("node", "").partition(".")[0]) if agent else ""
