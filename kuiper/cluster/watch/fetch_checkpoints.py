"""Copy the latest complete checkpoint of jobs to the submitter, into PROCESS/checkpoint/ of their run directories."""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from kuiper.agent.fetch import HELD, HISTORY, is_intact_state
from kuiper.agent.look import checkpoint_steps
from kuiper.agent.protocol import CHECKPOINTS
from kuiper.cluster.files import make_folder, names_locked, read_json, write_bytes
from kuiper.cluster.hosts.parallel import in_parallel
from kuiper.cluster.runs.checkpoint_files import checkpoint_name, is_intact, states_of, stored_steps
from kuiper.cluster.runs.fetch import fetch_records, holding_checkpoints, is_current
from kuiper.cluster.runs.ledger import Job, config_of
from kuiper.cluster.runs.states import JobStatus
from kuiper.cluster.runs.watch import Seen
from kuiper.errors import HostError, KuiperError
from kuiper.spec.address import Address
from kuiper.spec.placement import PlacedProcess

_COMPANION = re.compile(rf"{re.escape(HISTORY)}|model\.json|[\w.-]+\.safetensors")
"""Files that a resumed run needs beside a checkpoint: its evaluations, and the best model so far."""
_INCOMING = ".incoming"


def fetch_checkpoints(seen: Sequence[Seen], written: dict[Path, int] | None = None) -> list[int | KuiperError | None]:
    """Copy the newest step that all processes have, for each job. The previous copy stays until the new one is whole.

    Args:
        written: receives the size of each copied file, by its path here.

    Returns:
        For each job the step of its copy, None if no checkpoint is complete now, or the error.
    """
    outcomes: list[int | KuiperError | None] = []
    with holding_checkpoints([job for job, _ in seen]) as held:
        for job, status in seen:  # one at a time, since each file passes through memory
            try:
                outcomes.append(_fetch(job, status, held, {} if written is None else written))
            except KuiperError as error:
                outcomes.append(error)
            except OSError as error:
                outcomes.append(KuiperError(f"cannot write {error.filename}: {error.strerror}"))
    return outcomes


def _fetch(
    job: Job, status: JobStatus, held: Mapping[Address, dict[str, Any] | KuiperError], written: dict[Path, int]
) -> int | None:
    names, away = {}, []
    for process in job.processes:
        if isinstance(answer := held[job.host_run(process).address], KuiperError):
            raise answer
        if (found := answer.get(str(job.at(process).folder))) is None:
            raise HostError(f"{process.host} no longer has {job.at(process).folder}")
        names[process.name] = found["names"]
        away += [process] if checkpoint_steps(found["names"]) and not found["shared"] else []
    step = _complete_step(job, status, [checkpoint_steps(each) for each in names.values()])
    if step is None:
        return None
    folders = {process.name: job.paths.process(process.name).folder for process in away}
    here = [stored_steps(folder) for folder in folders.values()]
    if here and (newest := max(set.intersection(*here), default=-1)) >= step:
        return newest
    wanted = {one: [checkpoint_name(step), *filter(_COMPANION.fullmatch, names[one])] for one in folders}
    states = in_parallel(lambda process: _download(job, process, wanted[process.name]), away)
    wanted = {one: [*needed, *wanted[one]] for one, needed in zip(folders, states, strict=True)}
    if failures := fetch_records([(job, status)]):  # a resumed run continues the records up to the checkpoint
        raise HostError("; ".join(failures.values()))
    with names_locked({f"{job.lock}+recovery"}):  # A recovery may be reading the previous copy.
        if not is_current(job):
            return None
        _replace_copy(folders, wanted, step, written)
    return step


def _replace_copy(
    folders: Mapping[str, Path], wanted: Mapping[str, Sequence[str]], step: int, written: dict[Path, int]
) -> None:
    """Move the downloaded files of each process into place, and remove its other checkpoints."""
    for own, folder in folders.items():
        make_folder(folder / CHECKPOINTS)
        for name in wanted[own]:
            if (downloaded := folder / _INCOMING / Path(name).name).exists():
                written[folder / name] = downloaded.replace(folder / name).stat().st_size
        with suppress(OSError):
            (folder / _INCOMING).rmdir()
    for own, folder in folders.items():
        for other in stored_steps(folder) - {step}:
            (folder / checkpoint_name(other)).unlink()
        for unused in set(folder.glob(f"{CHECKPOINTS}/*.state")) - {folder / name for name in wanted[own]}:
            unused.unlink()


def _complete_step(job: Job, status: JobStatus, steps: Sequence[set[int]]) -> int | None:
    """Return the newest step that every process with state has, given the steps of each by rank.

    A process without any checkpoint has no state only if rank 0 had passed the first checkpoint when it was observed.
    """
    if not steps[0]:
        return None
    if not all(steps) and not status.over:
        interval = config_of(job)["conf"]["checkpoint_interval"]
        if interval is None:  # checkpoints by time: all processes with state write each one
            if (read_json(job.run_dir / "ps" / "state.json") or {"stateful": True})["stateful"]:
                return None
        elif (status.processes[0].step or 0) <= interval:
            return None
    return max(set.intersection(*filter(None, steps)), default=None)


def _download(job: Job, process: PlacedProcess, names: Sequence[str]) -> list[str]:
    """Copy held files of a process to a folder of their own, and verify the checkpoint, which is the first.

    Returns:
        The state files of that checkpoint. Those that the previous copy lacks are downloaded too.
    """
    incoming = make_folder(job.paths.process(process.name).folder / _INCOMING)
    for left in incoming.iterdir():  # of a copy that was interrupted
        left.unlink()
    for name in names:
        data = job.host(process).get(job.at(process).folder / HELD / name)
        if checkpoint_steps([name]) and not is_intact(data):
            raise HostError(f"{process.host}: {job.at(process).folder / name} is damaged")
        write_bytes(incoming / Path(name).name, data)
    states = states_of((incoming / Path(names[0]).name).read_bytes())
    for name in states:
        if not is_intact_state(str(incoming.parent / name)):
            write_bytes(copy := incoming / Path(name).name, job.host(process).get(job.at(process).folder / HELD / name))
            if not is_intact_state(str(copy)):
                raise HostError(f"{process.host}: {job.at(process).folder / name} is damaged")
    return states
