"""The exchange of a job with the user's `peer_update`: models and uploads travel, and the function mixes them."""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import cached_property, partial
from itertools import chain, islice
from typing import Any

import numpy as np
import torch

from kuiper._base.kernel_settings import exact_kernels
from kuiper._base.roles import WORKER
from kuiper._base.user_code import trial_calls
from kuiper.algorithms.gossip.block import Block
from kuiper.algorithms.non_finite import UPLOAD
from kuiper.algorithms.parts import JobParts
from kuiper.attacks.uploads import UploadAttack, is_finite
from kuiper.boundary.messages import EMPTY, pack, unpack
from kuiper.learner.peer_code import Arrived, PeerCode
from kuiper.learner.pool.tasks import Task
from kuiper.link import Channel, Gathered, Received
from kuiper.link.channel import ATTACHED
from kuiper.link.gathered import attached_column
from kuiper.link.transport.wire import attachment_bytes
from kuiper.results.caveats import UNADAPTED, UNCHECKED
from kuiper.topology import Exchange

_REPEATED_EXCHANGE = 2


class OwnMixing:
    """Exchanges the trained models of a block, and applies `peer_update` to each peer that takes part.

    On the virtual clock, each process keeps the times of all peers. So before an exchange with uploads, the peers tell
    each other their sizes. These messages count as no traffic and take no virtual time.

    Args:
        period: steps between two exchanges.

    Attributes:
        has_uploads: True if the `local_update` takes `upload`.
        numbers: what the function has returned in this step, by node.
    """

    def __init__(self, job: JobParts, code: PeerCode, period: int) -> None:
        self._job, self._code, self._period = job, code, period
        self._adversary = job.learner.batches.adversary
        self.has_uploads = "upload" in job.learner.model.step.facts.takes
        self._attack = UploadAttack(self._adversary, None, among_peers=True)
        self.numbers: dict[int, dict[str, float]] = {}
        self.sizes = Channel("sizes of uploads", 102, 0, WORKER, WORKER, columns=("bytes",), charged=False)
        self.shares_sizes = self.has_uploads and job.counts_known and not job.in_process

    @cached_property
    def everyone(self) -> Exchange:
        """The edges along which sizes travel."""
        return Exchange.complete(self._job.nodes, self._job.nodes)

    def note_attack(self) -> None:
        """Give the run a caveat if its attack adapts to a defence that it cannot see."""
        if self._adversary.alters_messages and "rule" in self._adversary.takes:
            text = "the attack searches against an aggregator and does not see peer_update, so a defence there looks "
            self._job.recorder.set_caveats({UNADAPTED: f"{text}stronger than it is; write it for `robust_gossip`"})

    async def step(self, block: Block, x: torch.Tensor, exchanges: bool) -> torch.Tensor:
        """Return the models (k, d) after training from x (k, d) and, if this step has one, an exchange."""
        with self._job.learner.model.messages.training(block.nodes, None) as filled:
            x = block.trained(x)
        if not exchanges:
            return x
        uploads = self._attacked(block.step, filled)
        await self._send(block, x, uploads)
        received = await block.gather(checked=self._with_finiteness)
        with self._job.recorder.phase("aggregate"):
            return self._mixed(block, x, received, uploads)

    async def _send(self, block: Block, x: torch.Tensor, uploads: Mapping[int, np.ndarray]) -> None:
        if not self.has_uploads:
            await block.send(x)
            return
        link, column, sizes = block.link, attached_column(list(uploads.values())), np.zeros(len(self._job.nodes))
        sizes[block.nodes] = attachment_bytes(column)
        if self.shares_sizes:
            own = {"bytes": sizes[block.nodes]}
            await link.send(self.sizes, block.step, block.nodes, x[:, :0], self.everyone, own)
            told = (await link.gather(self.sizes, block.step, self.everyone)).gathered
            sizes[told.nodes] = np.nan_to_num(told.columns["bytes"], posinf=0.0).clip(0)
        await block.send(x, columns={ATTACHED: column}, attached=sizes)

    def _attacked(self, step: int, uploads: Mapping[int, np.ndarray], receiver: int | None = None) -> dict[int, Any]:
        """Apply an attack at the senders or, given a receiver whose own upload comes first, an omniscient one."""
        attackers = uploads.keys() & set(self._job.byzantine.tolist()) - {receiver}
        is_here = self._attack.forges and (self._adversary.acts_on == "rows") == (receiver is None)
        if not (attackers and is_here and self.has_uploads):
            return dict(uploads)
        trees = {
            node: self._opened(each) for node, each in uploads.items() if receiver is not None or node in attackers
        }
        nodes = np.array([-1 if node == receiver else node for node in trees])
        self._attack.report_spared(nodes, list(trees.values()))
        self._attack.apply(step, nodes, list(trees.values()), receiver)
        return {**uploads, **{node: pack({"upload": trees[node]}, "attack") for node in attackers}}

    def _opened(self, upload: np.ndarray) -> dict[Any, Any]:
        return unpack(upload, self._job.theta.device).get("upload", {})

    def _with_finiteness(self, got: Gathered) -> Gathered:
        """Add the column by which `on_nan` judges uploads."""
        if ATTACHED not in got.columns or self._job.on_nan is None:
            return got
        finite = [is_finite(self._opened(each)) for each in got.columns[ATTACHED]]
        return replace(got, columns=got.columns | {UPLOAD: np.where(finite, 0.0, np.nan)})

    def _mixed(self, block: Block, x: torch.Tensor, received: Received, own: Mapping[int, np.ndarray]) -> torch.Tensor:
        code, after = self._code, x.clone(memory_format=torch.contiguous_format)
        exchange = block.mixing.exchange  # Under `random_push`, a peer may only send.
        indices = np.flatnonzero(np.isin(block.nodes, np.union1d(exchange.receivers, exchange.senders))).tolist()

        def tasks() -> Iterator[Task]:
            for index in indices:
                node = int(block.nodes[index])
                got = received.of(node)
                sent = got.columns.get(ATTACHED, [EMPTY] * len(got.nodes))
                uploads = self._attacked(
                    block.step, {node: own[node], **dict(zip(got.nodes.tolist(), sent, strict=True))}, node
                )
                weights = block.mixing.of(np.full(len(got.nodes), node), got.nodes)
                arrived = Arrived(got.nodes, weights, got.rows.unbind(), [uploads[each] for each in got.nodes.tolist()])
                yield Task(partial(code.mix, node, block.step, x[index], arrived), [node])

        waiting = tasks()
        if code.checks_itself and block.step == _REPEATED_EXCHANGE * self._period and indices:
            self._check_repeats(first := list(islice(waiting, 2)))
            waiting = chain(first, waiting)
        results = self._job.learner.model.pool.map("updates of peers", waiting)
        for index, (row, numbers) in zip(indices, results, strict=True):
            after[index], self.numbers[int(block.nodes[index])] = row, numbers
        return after

    def _check_repeats(self, tasks: list[Task]) -> None:
        """Give the run a caveat if a peer's call differs when it is repeated, at once or after another peer's call."""
        model, calls = self._job.learner.model, self._job.learner.model.node_calls
        if not (tasks := [task for task in tasks if all(map(calls.can_copy, task.nodes))]):
            return

        def mixed(task: Task) -> Any:
            with (
                calls.discarding(task.nodes),
                trial_calls(),
                exact_kernels(model.theta.device),
                model.step.tally.paused(),
            ):
                return task.call()[0]

        with self._job.recorder.train_clock.paused(), calls.restoring_globals(model.module) as changed:
            first, second, _, third = (mixed(tasks[index]) for index in (0, 0, -1, 0))
        may_be_noise = not (first.is_cpu or changed)  # Some GPU kernels have no deterministic form.
        if not (may_be_noise or all(first.allclose(each, atol=1e-6, equal_nan=True) for each in (second, third))):
            text = (
                "peer_update gives another result when it is called again on the same inputs, so the peers of a "
                f"process share {', '.join(changed[:3]) or 'hidden state'}; keep in `state` all that must last"
            )
            self._job.recorder.set_caveats({UNCHECKED: text})
