"""The launcher of packed studies: their simulations share a few Slurm jobs, the allocations (see agent/pack.py).

An allocation is recognized by the end of its name, and its working directory is its study's folder of tickets and logs.
"""

import hashlib
import json
import shlex
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from pathlib import PurePosixPath
from typing import Any

from kuiper.agent.protocol import CLOSED, TICKETS, ProcessFacts
from kuiper.cluster.files import locked
from kuiper.cluster.hosts.host import Host, Result
from kuiper.cluster.hosts.parallel import in_batches
from kuiper.cluster.launchers.base import SubmitLimit
from kuiper.cluster.launchers.batch import ASK_TIMEOUT, GONE, PAUSE, SCRIPT, Batch, Entry
from kuiper.cluster.launchers.slurm import Slurm, header
from kuiper.cluster.launchers.slurm_commands import allocations, slurm_name
from kuiper.cluster.paths import pack_folder, state_folder
from kuiper.errors import ConflictError, HostError

WAITS_FOR_ROOM = "waits for room in an allocation of its study"


class Packed(Slurm):
    """Runs the simulations of a study in at most `at_once` allocations; see `Direct`."""

    def prepare(self, config: Mapping[str, Any], python: str, agent: str, folders: Sequence[str]) -> dict[str, bytes]:
        from kuiper.spec.launcher_block import cores_needed  # loads the schema, which `status` does without

        chosen, pack = config["job"]["launcher"]["slurm"], _pack_of(folders[0])
        is_alone = chosen["gpus"] or "runs_alone" in config["job"]
        at_once = 1 if is_alone else max(1, (chosen["cpus"] or 0) // cores_needed(config["conf"]))
        digest = hashlib.sha256(str(pack).encode()).hexdigest()[:8]  # studies in other folders may have its name
        lines = header(config, slurm_name(pack.parent.name, f"{digest}.pack"), 1)
        command = shlex.join([python, "-I", agent, "pack", str(pack), str(at_once)])
        return {SCRIPT: "\n".join([*lines, f'exec {command} >> "$SLURM_JOB_ID.log" 2>&1', ""]).encode()}

    def command(self, python: str, agent: str, folders: Sequence[str]) -> list[str]:
        return ["sbatch", "--parsable", f"--chdir={_pack_of(folders[0])}", str(_pack_of(folders[0]) / SCRIPT)]

    def start(self, host: Host, folders: Sequence[str], at_once: int = 0) -> Result:
        _ = host.agent  # sends it: the script names it
        runs = {PurePosixPath(folder).parent.name: folder for folder in folders}
        pack, script = _pack_of(folders[0]), host.get(PurePosixPath(runs[max(runs)]).with_name(SCRIPT))
        with _locked(pack):
            tickets = self._tickets(host, pack)
            if tickets and (self._staying(host, pack) or self._staying(host, pack)):  # one listing may lack a job
                if host.get(pack / SCRIPT) != script:
                    raise ConflictError(
                        f"the allocations of {pack.parent.name} were requested with other options of launcher.slurm",
                        f"wait, or choose another job_name; `kuiper stop {pack.parent.name}` stops your own jobs",
                    )
                tickets = [name for name in tickets if name.partition("@")[0] in runs]
            self._remove(host, pack, tickets)  # without an allocation, their runs have been reported as ended
            new = [(json.dumps({"folder": runs[name]}).encode(), pack / TICKETS / name, 0o644) for name in runs]
            host.put_all([(script, pack / SCRIPT, 0o644), *new])
            count = len(self._staying(host, pack))
            work = sum(not name.startswith(CLOSED) for name in self._tickets(host, pack))
            try:
                for _ in range(count, min(max(1, at_once), work)):
                    self.submit(host, str(pack / SCRIPT), "", f"--chdir={pack}")
                    count += 1
            except SubmitLimit as limit:
                if not count:  # else fewer allocations do the same work
                    limit.left = list(runs)
                    raise
            except HostError as error:  # it may have been accepted all the same
                if not count and not self._staying(host, pack):
                    return Result(1, "", error.message.removeprefix(f"{host.name}: "))
        self._said.clear()
        return Result(0, "", "")

    def _staying(self, host: Host, pack: PurePosixPath) -> list[Entry]:
        """Return the allocations that will still take tickets, once those that are ending have left the queue."""
        deadline = time.monotonic() + GONE
        while True:
            tickets = self._tickets(host, pack)
            active = [job for job in allocations(host).get(pack, []) if job.is_active]
            staying = [job for job in active if job.state != "COMPLETING" and f"{CLOSED}@{job.number}" not in tickets]
            if len(staying) == len(active) or time.monotonic() > deadline:
                return staying
            time.sleep(PAUSE)

    def _tickets(self, host: Host, pack: PurePosixPath) -> list[str]:
        words = ["sh", "-c", 'test ! -d "$1" || exec ls -- "$1"', "sh", str(pack / TICKETS)]
        return [name for name in self.ask(host, *words).splitlines() if " " not in name]

    def _remove(self, host: Host, pack: PurePosixPath, tickets: Iterable[str]) -> None:
        for some in in_batches([str(pack / TICKETS / name) for name in tickets]):
            host.run(["rm", "-f", "--", *some], ASK_TIMEOUT)

    def jobs(self, host: Host, names: Sequence[str]) -> Mapping[str, Entry]:
        """Return for each run the allocation that has taken it, or else the one that it waits for."""
        found: dict[str, Entry] = {}
        for pack, jobs in allocations(host).items():
            by_number = {str(job.number): job for job in jobs}
            awaited = max(jobs, key=lambda job: (job.is_active, not job.waits, job.number))
            if awaited.is_active and not awaited.waits:
                awaited = awaited._replace(state="PENDING", reason=WAITS_FOR_ROOM)
            for run_id, _, number in (name.partition("@") for name in self._tickets(host, pack)):
                if job := by_number.get(number) if number else awaited.state != "COMPLETED" and awaited:
                    found[run_id] = job
        return found

    def described(self, host: Host, run_ids: Iterable[str]) -> dict[str, Entry]:
        return self.entries(host, run_ids)

    def facts(self, facts: ProcessFacts, entry: Entry | None, now: float) -> ProcessFacts:
        if entry and entry.reason == WAITS_FOR_ROOM and facts["agent"]:  # it was taken after the listing
            entry = entry._replace(state="RUNNING")
        return super().facts(facts, entry, now)

    def stop(self, host: Host, folders: Mapping[str, str], grace: float) -> None:
        for pack in set(map(_pack_of, folders)):
            own = {run_id for folder, run_id in folders.items() if _pack_of(folder) == pack}
            with _locked(pack), suppress(HostError):  # the stop below reports it
                self._remove(host, pack, own)
                if {name.partition("@")[0] for name in self._tickets(host, pack)} <= {*own, CLOSED}:
                    idle = [str(job.number) for job in allocations(host).get(pack, []) if job.waits]
                    if idle:
                        super().cancel(host, idle)
        super().stop(host, folders, grace)

    def stop_processes(self, host: Host, folders: Mapping[str, str], grace: float, jobs: Mapping[str, Entry]) -> None:
        Batch.stop_processes(self, host, folders, grace, jobs)

    def cancel(self, host: Host, numbers: Sequence[str]) -> None:
        """Leave the allocations to the other runs. Each ends by itself when none waits."""


def _pack_of(folder: str) -> PurePosixPath:
    return pack_folder(PurePosixPath(folder).parent)


def _locked(pack: PurePosixPath) -> AbstractContextManager[None]:
    """Keep other commands from changing the allocations of a study."""
    return locked(state_folder() / "locks" / f"{pack.parent.name}@pack")
