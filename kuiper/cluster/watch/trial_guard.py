"""Stop the jobs of a sweep's trial after its process is killed. `wandb agent` cancels a sweep with SIGKILL."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from kuiper.agent import processes
from kuiper.cluster.files import names_locked, read_json, write_json
from kuiper.cluster.runs.ledger import Job, of_names
from kuiper.cluster.runs.project import Project
from kuiper.cluster.runs.stop import stop_all
from kuiper.results.wandb_trial import Trial

if TYPE_CHECKING:
    from kuiper.spec.job import Spec

_AFTER_END_OF_INPUT = 'read -r _; exec "$@"'
_PROGRAM = "import sys; sys.path[:] = sys.argv[2:]; from kuiper.cluster.watch.trial_guard import main; main()"


@contextmanager
def guarded(spec: Spec, trial: Trial | None, jobs: Sequence[Job] = ()) -> Iterator[None]:
    """If this process dies within the block, stop some jobs and those that it is submitting. Only for a trial."""
    if trial is None:
        yield
        return
    myself = processes.myself()
    order = json.dumps([spec.job_name, Project.of_spec(spec), [job.run_id for job in jobs], myself], default=str)
    paths = [*map(os.path.abspath, sys.path), str(Path(__file__).parents[3])]
    words = ["sh", "-c", _AFTER_END_OF_INPUT, "sh", sys.executable, "-c", _PROGRAM, order, *paths]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, start_new_session=True) as guard:
        try:
            write_json(_record(spec, trial), {"trial": myself, "guard": processes.full_identity(guard.pid)})
            yield
        finally:
            guard.kill()
            with suppress(OSError):
                _record(spec, trial).unlink()


def await_cancelled(spec: Spec, trial: Trial | None) -> None:
    """Wait until the jobs of a killed trial of the same name have stopped."""
    record = read_json(_record(spec, trial)) if trial else None
    while record and processes.alive(record["guard"]) and not processes.alive(record["trial"]):
        time.sleep(0.1)


def _record(spec: Spec, trial: Trial) -> Path:
    return trial.file.parents[1] / f"kuiper-{spec.job_name}.guard"


def main() -> None:
    """Stop the jobs, in the guard's own process."""
    name, project, run_ids, trial = json.loads(sys.argv[1])
    with names_locked({name}):
        known = of_names([name], Project(*map(Path, project)))
        if jobs := [job for job in known if job.run_id in run_ids or processes.same(job.submitter, trial)]:
            stop_all(jobs)
