"""Choose the step from which a run continues after a loss, and copy each process's files to where it runs next."""

import math
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from kuiper import registry
from kuiper._base.roles import WORKER
from kuiper.agent.fetch import HISTORY, intact_steps
from kuiper.agent.protocol import CHECKPOINTS, PRIVATE, STATE_FILES
from kuiper.cluster.files import read_json
from kuiper.cluster.hosts.connect import LocalHost
from kuiper.cluster.hosts.host import Host
from kuiper.cluster.hosts.parallel import in_parallel, on_host
from kuiper.cluster.runs.checkpoint_files import checkpoint_name, states_of, stored_steps
from kuiper.cluster.runs.collect import collect
from kuiper.cluster.runs.ledger import Job, config_of
from kuiper.cluster.runs.states import State, parse_events
from kuiper.config.bounds.privacy import noise_source
from kuiper.errors import ConflictError, HostError
from kuiper.results.degraded import absences_in, nodes_text
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.placement import PlacedProcess

TIMEOUT = 3600.0
OF_ATTEMPT = (*STATE_FILES, *PRIVATE, "tls")
OF_TRAINING = (CHECKPOINTS, "metrics.jsonl", "training_perf", "degraded.json", "caveats.json")
"""Files that a run does not keep when it starts again from step 0."""
COPY = """set -e; rm -rf -- "$1"; mkdir -p -- "$1"
[ -z "$2" ] || { cp -Rp -- "$2/." "$1"; echo {} > "$2/stop"; }"""
"""Makes the folder $1, as a copy of $2 if given. `stop` reaches an agent on a lost host that shares the file system."""
REMOVE = 'cd -- "$1" 2> /dev/null || exit 0; shift; rm -rf -- "$@"'


@dataclass(frozen=True)
class _Remains:
    """The checkpoints of one process that can still be read.

    Attributes:
        host: a host that has the folder of the process; None if it is gone.
        steps: of the undamaged checkpoints in that folder.
        copies: steps of the usable checkpoints on the submitter.
        damaged: steps of the other checkpoints in that folder.
    """

    host: Host | None
    steps: set[int]
    copies: set[int]
    damaged: Collection[int] = ()


class Carrier:
    """Brings the state of a run from its last attempt to its next one. No process of the run may be alive.

    Args:
        old, new: the job on its last hosts and on its next ones, which may be the same.
        dead: hosts of `old` that cannot be reached.

    Raises:
        HostError: the files of a process that leaves a live host cannot be read.
    """

    def __init__(self, old: Job, new: Job, config: Mapping[str, Any], dead: Collection[str] = ()) -> None:
        self._old, self._new, self._config = old, new, config
        left = {one.host for one, there in zip(old.processes, new.processes, strict=True) if one.host != there.host}
        for copied in collect(replace(old, host_runs=[run for run in old.host_runs if run.address.host not in dead])):
            if copied.failure and copied.host in left:
                with on_host(copied.host):
                    raise HostError(copied.failure, "try again")
        self._remains: list[_Remains] = in_parallel(lambda one: self._find(one, one.host in dead), old.processes)

    def _find(self, process: PlacedProcess, is_dead: bool) -> _Remains:
        folder = self._old.at(process).folder
        is_dead = is_dead or not self._old.host(process).exists(folder)
        there, home = self._new.processes[process.rank], self._old.paths.process(process.name)
        host = self._new.host(there) if is_dead else self._old.host(process)  # they may share a file system
        stored, copies = stored_steps(folder, host), intact_steps(str(home.folder))
        if not stored or (is_dead and there.host == LOCAL):
            events = parse_events(home.metrics.read_text(errors="replace")) if home.metrics.exists() else []
            recorded = max((event.get("step", 0) for event in events), default=0)
            copies = {step for step in copies if process.rank or step <= recorded}
            return _Remains(None if is_dead else host, set(), copies)
        steps = copies if folder == home.folder else _verified(host, folder)
        return _Remains(host, steps, {step for step in copies if step <= max(stored)}, stored - steps)

    def exact_step(self, refused: bool = False) -> float:
        """Return the newest step from which the run continues as if nothing had been lost; 0 if there is none.

        Infinity leaves the choice to the processes: without a full quorum, only they know whose state a step needs.

        Args:
            refused: the processes have found no usable checkpoint on their hosts, so only a fetched copy can help.
        """
        absent = [one for one in absences_in(self._old.run_dir) if one["back_at"] is None]
        lost = [one for one in absent if self._old.seen.get(self._old.processes[one["rank"]].name) != State.FAILED]
        needed = self._stateful() - {one["rank"] for one in absent if one not in lost}  # a failure was tolerated
        conf = self._config["conf"]
        is_partial = conf.get("quorum") or conf.get("deadline")
        if is_partial and self._remains[0].steps and not (lost or refused or self._gone()):
            return math.inf
        before, steps = min((one["missing_from"] for one in lost), default=math.inf), self._common(needed)
        if refused:
            steps &= {step for one in self._remains for step in one.copies - one.steps}
        return max((step for step in steps if step < before), default=0)

    def whole_step(self) -> float:
        """Return `exact_step`, or infinity if later checkpoints may be usable without an absent process."""
        is_absent = any(one["back_at"] is None for one in absences_in(self._old.run_dir))
        return math.inf if is_absent or "lost_state" in self._config["job"] else self.exact_step()

    def chosen_step(self, accept_loss: bool) -> tuple[float, list[int]]:
        """Return the step from which `resume` continues, and the ranks that have lost their state of that step.

        Raises:
            ConflictError: state is gone, and `accept_loss` is not set.
        """
        gone = self._gone()
        first = self._remains[0]
        if first.host and not (gone and first.steps):  # nothing is lost that the run could continue from
            if any(one.damaged for one in self._remains) and (step := self.whole_step()):
                return step, []
            return math.inf if first.steps or not accept_loss else 0, []
        step = self.exact_step()
        if step or (self._old.seen.get("ps") == State.QUEUED and not self._old.resumes):
            return step, []
        algorithm, processes = self._config["conf"]["algorithm"], self._config["processes"]
        rejoins = algorithm.get("_rejoins_", registry.has_server(algorithm))
        can_go_on = rejoins and all(processes[rank]["role"] == WORKER for rank in gone)
        step = max(self._common(self._stateful() - gone), default=0) if can_go_on else 0
        if accept_loss:
            return step, sorted(gone) if step else []
        whose = ", ".join(_described(processes[rank]) for rank in sorted(gone))
        unit = registry.unit(self._config["conf"])
        then = f"continues from {unit} {step} without it, as a degraded run" if step else "starts from the beginning"
        raise ConflictError(
            f"{self._old.job_name}: the state of {whose} is gone, and this machine has no complete checkpoint",
            f"bring the host back, or add --accept-loss: the job then {then}",
        )

    def _stateful(self) -> set[int]:
        """Return the ranks of the processes that keep checkpoints."""
        about = read_json(self._old.run_dir / "ps" / "state.json")
        workers = about["stateful"] if about else any(one.steps for one in self._remains[1:])
        return {rank for rank, one in enumerate(self._config["processes"]) if workers or one["role"] != WORKER}

    def _gone(self) -> set[int]:
        return {rank for rank in self._stateful() if self._remains[rank].host is None}

    def _common(self, ranks: Iterable[int]) -> set[int]:
        return set.intersection(*(self._remains[rank].steps | self._remains[rank].copies for rank in {0, *ranks}))

    def carry(self, step: float, without: Collection[int] = ()) -> None:
        """Give every process its records and its checkpoints up to `step`. Ranks in `without` get no checkpoint.

        Raises:
            ConflictError: the count of the privacy budget is gone.
            HostError: a file cannot be copied.
        """
        first = self._new.processes[0]
        if noise_source(self._config["conf"]) == "system" and self._remains[0].host is None:
            raise ConflictError(
                f"{self._old.job_name}: the epsilon spent so far is known only to {self._old.processes[0].host}",
                "bring that host back, or submit a new job, whose epsilon adds to that of this one",
            )

        def carry_process(process: PlacedProcess) -> None:
            with on_host(self._new.processes[process.rank].host):
                self._carry(process, step, process.rank not in without)

        in_parallel(carry_process, self._old.processes)
        if (data := self._old.run_dir / "data.json").exists() and self._new is not self._old:
            self._new.host(first).put(data, self._new.at(first).folder.parent / data.name)

    def _carry(self, process: PlacedProcess, step: float, keeps_state: bool) -> None:
        there, remains = self._new.processes[process.rank], self._remains[process.rank]
        host, folder = self._new.host(there), self._new.at(there).folder
        old, home = self._old.at(process).folder, self._old.paths.process(process.name).folder
        stays = remains.host is not None and remains.host.name == host.name
        if folder not in (old, home):
            _run(host, COPY, folder, old if stays else "")
        if not stays and folder != home:
            paths = [path for path in home.rglob("*") if path.is_file() and path.parent != home / CHECKPOINTS]
            host.put_all([(path.read_bytes(), folder / path.relative_to(home), 0o644) for path in paths])
        if remains.host is not None and not stays:
            with on_host(remains.host.name):
                history = [HISTORY] if remains.host.exists(old / HISTORY) else []
            names = [checkpoint_name(each) for each in remains.steps if each <= step]
            _copy_checkpoints([*names, *history], remains.host, old, host, folder)
        wanted = remains.damaged if math.isinf(step) else [step]
        for lacking in (remains.copies - remains.steps).intersection(wanted) if keeps_state else ():
            has_longer_history = any(lacking < each <= step for each in remains.steps)
            history = [HISTORY] if (home / HISTORY).exists() and not has_longer_history else []
            _copy_checkpoints([*history, checkpoint_name(lacking)], LocalHost(), home, host, folder)
        later = [checkpoint_name(each) for each in remains.steps | stored_steps(home) if each > step or not keeps_state]
        stale = [*later, *(() if step else OF_TRAINING)]
        stale += OF_ATTEMPT if folder != old else STATE_FILES
        _run(host, REMOVE, folder, *stale)
        if folder != home:
            _run(LocalHost(), REMOVE, home, *stale)


def restore_checkpoints(job: Job) -> float | None:
    """Replace the damaged or missing checkpoints of a job that has ended with the submitter's copies.

    Returns:
        The step from which it can continue. None if no damage was found, or only its processes can tell.
    """
    config = config_of(job)

    def is_damaged(process: PlacedProcess) -> bool:
        host, folder, home = job.host(process), job.at(process).folder, job.paths.process(process.name).folder
        has_copy = home != folder and bool(stored_steps(home))
        if not (has_copy or config["job"].get("recover")):
            return False
        stored = stored_steps(folder, host)
        return stored != _verified(host, folder) if stored else has_copy

    if not any(in_parallel(is_damaged, job.processes)):
        return None
    carrier = Carrier(job, job, config)
    if step := carrier.whole_step():
        carrier.carry(step)
    return None if math.isinf(step) else step


def _copy_checkpoints(names: Iterable[str], source: Host, old: Path, target: Host, new: Path) -> None:
    """Copy files of a process from its `old` folder to its `new` one, each checkpoint after its state files."""

    def read(name: str) -> bytes:
        with on_host(source.name):
            return source.get(old / name)

    copied: set[str] = set()
    for name in names:
        content = read(name)
        for state in set(states_of(content)) - copied:
            target.put(read(state), new / state)
            copied.add(state)
        target.put(content, new / name)


def _verified(host: Host, folder: Path) -> set[int]:
    """Return the steps of the undamaged checkpoints in the folder of a process."""
    with on_host(host.name):
        done = host.run([host.python, "-I", host.agent, "verify", str(folder)], TIMEOUT)
        return set(done.checked(f"{host.name}: cannot read the checkpoints in {folder}").json()[str(folder)])


def _run(host: Host, script: str, *words: str | Path) -> None:
    done = host.run(["sh", "-c", script, "sh", *map(str, words)], TIMEOUT)
    done.checked(f"{host.name}: cannot prepare {words[0]}", "check the space there")


def _described(process: Mapping[str, Any]) -> str:
    where = f"{process['name']} on {process['host']}"
    return f"{nodes_text(process['nodes'])} ({where})" if process["role"] == WORKER else where
