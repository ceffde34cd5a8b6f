"""Charge the local training of peers to the virtual clock."""

import numpy as np

from kuiper._base.roles import WORKER
from kuiper.algorithms.gossip.costs import Costs
from kuiper.algorithms.local_work import measured_passes
from kuiper.algorithms.parts import JobParts
from kuiper.link import Channel, Link
from kuiper.link.channel import PASSES
from kuiper.topology import Exchange

_SHARED = Channel("work of peers", 103, 0, WORKER, WORKER, columns=(PASSES,), charged=False)


def work_channels(job: JobParts) -> tuple[Channel, ...]:
    """Return the channel on which peers tell each other their work, if the job needs it."""
    return (_SHARED,) if not job.in_process and job.learner.model.step.facts.work else ()


class PeerWork:
    """Charges each peer the work of its `local_update`, or else one pass.

    Each real process keeps the times of all peers. So the processes exchange their work once per step, before the
    next model is sent or gathered. These messages count as no traffic and take no virtual time.
    """

    def __init__(self, job: JobParts, link: Link, costs: Costs) -> None:
        self._job, self._link, self._costs = job, link, costs
        self._passes = np.ones(len(job.nodes))
        self._pending: list[int | np.ndarray] = []
        self._is_shared, self._shared_at = bool(work_channels(job)), 0
        if self._is_shared:
            self._everyone = Exchange.complete(job.nodes, job.nodes)
            link.expect(_SHARED, lambda step: self._everyone)

    def charge(self, step: int, samples: int | np.ndarray) -> None:
        """Charge the training that has just ended, given the samples of one pass: one number, or (n,)."""
        job, nodes = self._job, self._link.nodes
        if job.learner.model.step.facts.work and self._shared_at != step:
            self._passes[nodes] = measured_passes(job, nodes, np.broadcast_to(samples, len(job.nodes))[nodes])
        if self._is_shared and self._shared_at != step:
            self._pending.append(samples)
        else:
            self._link.charge(samples * self._passes)

    async def settle(self, step: int) -> None:
        """Learn the work of the other processes' peers, and make the charges that have waited for it."""
        if not self._pending:
            return
        link, no_rows = self._link, self._job.theta.new_empty(len(self._link.nodes), 0)
        with self._job.recorder.phase("wait"):
            await link.send(_SHARED, step, link.nodes, no_rows, self._everyone, {PASSES: self._passes[link.nodes]})
            told = (await link.gather(_SHARED, step, self._everyone, minimum=0)).gathered
        self._passes[told.nodes] = np.nan_to_num(told.columns[PASSES], nan=1.0, posinf=1.0).clip(0)
        with self._costs.phase("compute"):
            for samples in self._pending:
                link.charge(samples * self._passes)
        self._pending, self._shared_at = [], step
