"""Gives the learner of a simulation its pool, and logs how many processes compute."""

import ctypes
import logging
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from functools import partial

from kuiper.agent.processes import HAS_PROC
from kuiper.algorithms.parts import JobParts
from kuiper.boundary.calling import UserFunction
from kuiper.learner.pool.memory import sharing_obstacle
from kuiper.learner.pool.pool import Pool, system_failure
from kuiper.learner.pool.tasks import Runner
from kuiper.learner.task_context import TaskContext
from kuiper.runtime.build.settings import Settings
from kuiper.runtime.cores import Cores

log = logging.getLogger(__name__)
log.setLevel(logging.INFO)


@contextmanager
def pooled(settings: Settings, job: JobParts, cores: Cores | None, earlier_modules: Collection[str]) -> Iterator[None]:
    """Let a simulation use more processes within a `with` block, as its `pool` says.

    Args:
        cores: None for a job in the user's own process, which gets no pool.
        earlier_modules: see `TaskContext`.
    """
    model, setting = job.learner.model, settings.conf["pool"]
    if cores is None or not job.in_process or setting in (None, 1):
        yield
        return
    if not (reason := _obstacle(job, cores, setting == "auto")):
        context = TaskContext(job.learner, job.optimizer, settings.allow, earlier_modules, settings, job.peer_code)
        processes = cores.processes if setting == "auto" else lambda *memory: int(setting)
        try:
            pool = model.pool = Pool(context, processes, setting != "auto", partial(log.info, "pool: %s"))
        except OSError as error:
            reason = system_failure(error)
    if reason:
        log.info("pool: the simulation runs in one process, because %s", reason)
        yield
        return
    try:
        yield
    finally:
        model.pool, reason = Runner(), pool.close(cores.limit)
    if reason:
        log.info("pool: the simulation ran in one process, because %s", reason)


def _obstacle(job: JobParts, cores: Cores, is_automatic: bool) -> str:
    """Return why the job can have no workers at all, or ""."""
    adversary = job.learner.batches.adversary
    if not job.theta.is_cpu:
        return "the job runs on a GPU"
    if not HAS_PROC:
        return "forking is unsafe on this system"
    if is_automatic and cores.count < 2 * cores.threads:
        return f"`threads: {cores.threads}` leaves no core for another" if cores.threads > 1 else "it has one core"
    if cores.threads > 1 and not hasattr(ctypes.CDLL(None), "omp_pause_resource_all"):
        return "this build of PyTorch cannot fork with `threads` above 1"
    if adversary.acts_on == "labels" and isinstance(adversary.attack, UserFunction) and job.learner.data.in_memory:
        return "your attack gets the labels of several nodes in one call"
    return sharing_obstacle()
