"""Run the cells that have no line yet, a few at a time, and continue interrupted runs from their checkpoints."""

import time
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from evals.reproductions.results import Runs, Study
from kuiper.cluster import submit
from kuiper.cluster.restart.resume import resume
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.states import State
from kuiper.cluster.runs.stop import stop_all
from kuiper.cluster.runs.watch import observe
from kuiper.errors import ConflictError
from kuiper.spec.job import Spec


def collect(studies: Sequence[Study], logs: Path) -> list[tuple[Study, Spec, Job | None]]:
    """Add a line for each finished run; return the remaining cells, each with its newest run if it has one."""
    runs, remaining = Runs(logs), []
    for study in studies:
        for cell in study.missing():
            jobs = runs.of(cell)
            done = [job for job, status in zip(jobs, observe(jobs), strict=True) if status.state is State.SUCCEEDED]
            if done:
                study.add(cell, done[0].run_dir)
                print(f"collected {cell.job_name}", flush=True)
            else:
                remaining.append((study, cell, next(iter(jobs), None)))
    return remaining


def run(studies: Sequence[Study], logs: Path, parallel: int) -> bool:
    """Run all missing cells in order; return True if all succeeded. An interrupt stops the jobs at a checkpoint."""
    waiting, succeeded = collect(studies, logs), True
    waiting.sort(key=lambda entry: entry[2] is None or observe([entry[2]])[0].state.final)  # running jobs count first
    active: list[tuple[Study, Spec, Job]] = []
    try:
        while waiting or active:
            while waiting and len(active) < parallel:
                study, cell, earlier = waiting.pop(0)
                active.append((study, cell, _start(cell, earlier, logs)))
                print(f"running {cell.job_name}", flush=True)
            time.sleep(1)
            for entry, status in zip(list(active), observe([job for _, _, job in active]), strict=True):
                study, cell, job = entry
                if status.state.final:
                    active.remove(entry)
                    print(f"{status.state} {cell.job_name}", flush=True)
                    if status.state is State.SUCCEEDED:
                        study.add(cell, job.run_dir)
                    else:
                        succeeded = False
    finally:
        if active:
            stop_all([job for _, _, job in active])
    return succeeded


def _start(cell: Spec, earlier: Job | None, logs: Path) -> Job:
    """Return a running job of a cell: the earlier one if it runs or can be resumed, else a new one."""
    if earlier is not None:
        if not observe([earlier])[0].state.final:
            return earlier
        try:
            return resume([earlier])[0]
        except ConflictError as error:
            if observe([earlier])[0].state is State.SUCCEEDED:
                return earlier
            print(f"starting {cell.job_name} again: {error.message}", flush=True)
    one_process = {**cell.job_conf, "pool": None}  # The recorded CPU time would leave out the processes of a pool.
    return submit.submit(replace(cell, log_path=str(logs), job_conf=one_process), simulate=True)[0]
