"""Data-parallel training without a server."""

import math
from dataclasses import replace
from functools import cached_property, partial

import numpy as np
import torch

from kuiper._base.memory.buffers import aligned_like, empty, empty_like, release
from kuiper._base.memory.pieces import Sink, into, is_large
from kuiper._base.roles import WORKER
from kuiper.aggregation.sums import finite_rows, ordered_mean
from kuiper.algorithms.peers import PeerAlgorithm
from kuiper.compression import ERROR, ErrorFeedback
from kuiper.compression.mean import mean_in_pieces
from kuiper.compression.power_sgd_all_reduce import WARM_START, PowerIteration
from kuiper.link import Channel, Link
from kuiper.optim import State
from kuiper.optim.in_place import PiecewiseStep, is_elementwise, step_in_place
from kuiper.topology import Exchange


class AllReduce(PeerAlgorithm):
    """g <- mean of all gradients, then every peer takes the same optimiser step.

    The same as one process at the aggregate batch; all peers hold the same model. With `on_nan: drop` the mean is
    over the gradients that are finite.

    Compressed rows cannot be added on their way: with a compressor every peer sends its row to all others. The
    exception is `kuiper.compression.AllReducePowerSGD`.
    """

    @cached_property
    def gradient(self) -> Channel:
        return Channel("gradient", 1, self.job.learner.size, WORKER, WORKER, compressor=self.job.compressor)

    @cached_property
    def all(self) -> Exchange:
        return Exchange.complete(self.job.nodes, self.job.nodes)

    @cached_property
    def _power(self) -> PowerIteration | None:
        return PowerIteration.of(self.job.compressor, self.job.learner.size, self.job.theta.device)

    @property
    def reduced_widths(self) -> tuple[int, ...]:
        return super().reduced_widths if self._power is None else tuple(filter(None, self._power.widths))

    @property
    def _compresses_in_place(self) -> bool:
        """True if gradients are added to the errors during the backward pass, and the mean is decoded in pieces."""
        job, compressor = self.job, self.job.compressor
        plain = type(self) is AllReduce and job.on_nan is None and is_elementwise(job.optimizer)
        if compressor is None or not (plain and is_large(job.learner.size)):
            return False
        return self._power is not None or (compressor._decodes_in_pieces and job.theta.is_cpu)

    @property
    def channels(self) -> tuple[Channel, ...]:
        compressed = () if self.job.compressor is None or self._power else (self.gradient,)
        return (*compressed, self.report, self.snapshot)

    def observed(self, step: int) -> np.ndarray:
        return self.job.nodes[:1]

    async def work(self, link: Link) -> None:
        job, phase = self.job, self.job.recorder.phase
        errors = self.errors(len(link.nodes))
        if self._power:
            errors[WARM_START] = job.theta.new_zeros(self._power.widths[1])
        state = self.begin("work", link, {"theta": job.theta, **job.optimizer.init(job.theta), **errors})
        theta, errors = state.pop("theta"), {name: state.pop(name) for name in errors}
        if job.compressor is not None and not self._power:
            link.expect(self.gradient, lambda step: self.all)
        drop = job.on_nan == "drop"
        own_buffers = is_large(len(theta)) and type(self) is AllReduce  # a subclass may keep tensors that it sees
        in_place = own_buffers and is_elementwise(job.optimizer)
        buffer = self._buffer(len(link.nodes), errors) if own_buffers else None
        if in_place:  # In a simulation, the observer needs the module's own vector for evaluations.
            theta = theta.clone() if job.in_process else job.learner.model.theta.copy_(theta)
        for step in self.steps():
            models, lr_scale = theta.expand(len(link.nodes), -1), self.lr_scale(step)
            job.learner.batches.adversary.note_models(link.nodes, theta)
            with phase("compute"):
                rows, losses = self._gradients(link, step, theta, buffer)
                link.charge(job.learner.batch_size)
                async with self.report_on_failure(link, step, models, losses):
                    sent = rows.to(job.row_dtype) if job.on_nan else rows  # a value may overflow
                    for index in np.flatnonzero(~self.policy.passed(step, link.nodes, sent, losses)).tolist():
                        rows[index] = math.nan
            if in_place and buffer is not None and not drop:
                with phase("communicate"):
                    update = PiecewiseStep(job.optimizer, theta, state, lr_scale, out=theta)
                    await self._mean_to(update, link, step, rows, errors)
            else:
                with phase("communicate"):
                    gradient, errors = await self.mean(link, step, rows, errors, finite=drop)
                    async with self.report_on_failure(link, step, models, losses):
                        if drop and gradient.isnan().all():
                            raise self.policy.nothing_left(step, len(job.nodes))
                out = theta if in_place else None
                theta, state = step_in_place(job.optimizer, theta, gradient, state, lr_scale, out)
                del gradient
            del rows, sent
            kept = {"theta": theta, **state, **errors}
            await self.report_step(link, step, theta.expand(len(link.nodes), -1), losses, kept)

    def _buffer(self, nodes: int, errors: State) -> torch.Tensor | None:
        """Return the matrix (k, d) that the backward pass of a large model writes to; the errors, if there are any."""
        job, shape = self.job, (nodes, self.job.learner.size)
        if job.compressor is None:
            unseen = job.on_nan is None and not len(job.byzantine)  # both look at gradients before they are rounded
            return empty(shape, job.theta, job.row_dtype if unseen and is_elementwise(job.optimizer) else None)
        if not self._compresses_in_place:
            return None
        release()  # the gradient of the warm-up
        buffer = errors[ERROR] if ERROR in errors else empty(shape, job.theta)
        if self._power and nodes > 1:
            buffer = aligned_like(buffer).copy_(buffer)
        if ERROR in errors:
            errors[ERROR] = buffer
        return buffer

    def _gradients(
        self, link: Link, step: int, theta: torch.Tensor, buffer: torch.Tensor | None
    ) -> tuple[torch.Tensor, np.ndarray]:
        """Return gradients (k, d) and losses (k,). With a buffer for them, the reduce can overlap the backward pass."""
        job = self.job
        if buffer is None:
            return job.learner.gradients(theta, link.nodes, batch=step)
        as_sent = job.on_nan is None and job.compressor is None and job.row_dtype == buffer.dtype
        ready = link.reduce_ahead(buffer) if as_sent else None
        put = torch.Tensor.add_ if self.corrects_errors else torch.Tensor.copy_

        def write(index: int, offset: int, values: torch.Tensor) -> None:
            put(buffer[index, offset : offset + len(values)], values)
            if ready is not None and index == len(buffer) - 1:
                ready(offset, len(values))

        return buffer, job.learner.stream(theta, link.nodes, step, lambda index: partial(write, index))

    async def _mean_to(self, sink: Sink, link: Link, step: int, buffer: torch.Tensor, errors: State) -> None:
        """Pass the mean over all peers' buffers to a sink. With error feedback, the buffer becomes the errors."""
        job = self.job
        if job.compressor is None:
            await link.reduce_to(sink, step, link.nodes, buffer, job.row_dtype)
        elif self._power:
            await self._power_sgd(self._power, sink, link, step, buffer, errors[WARM_START], finite=False)
        else:
            channel = replace(self.gradient, _stays_encoded=True)
            await link.send(channel, step, link.nodes, buffer, along=self.all)
            got = (await link.gather(channel, step, self.all, minimum=len(job.nodes))).gathered
            own = dict(zip(link.nodes.tolist(), buffer, strict=True)) if self.corrects_errors else {}
            mean_in_pieces(job.compressor, got.rows, got.nodes, step, channel.width, sink, own)

    async def _power_sgd(
        self,
        power: PowerIteration,
        sink: Sink,
        link: Link,
        step: int,
        rows: torch.Tensor,
        q: torch.Tensor,
        finite: bool,
    ) -> None:
        """Average both factors, and pass their product to a sink. The new errors and Q overwrite `rows` and `q`."""
        p = rows.new_empty(power.widths[0])
        await link._reduce(into(p), step, link.nodes, power.first_message(rows, q), finite)
        message = power.second_message(rows, p, self.corrects_errors)
        if len(q):
            await link._reduce(into(q), step, link.nodes, message, finite, nth=1)
        power.deliver(p, q, sink)
        link._charge_coding(rows.shape[1])

    async def mean(
        self, link: Link, step: int, rows: torch.Tensor, errors: State, finite: bool
    ) -> tuple[torch.Tensor, State]:
        """Return the mean (d,) of all peers' rows, or of the finite ones, and the new errors of this block's (k, d)."""
        if self.job.compressor is None:
            return await link.reduce(step, link.nodes, rows, self.job.row_dtype, finite=finite), errors
        errors = {name: each.clone() for name, each in errors.items()}  # a checkpoint may hold the old ones
        feedback = ErrorFeedback(errors, link.nodes)
        rows = feedback.corrected(link.nodes, rows)
        if self._power:
            rows, mean = aligned_like(rows).copy_(rows), empty_like(rows[0])
            await self._power_sgd(self._power, into(mean), link, step, rows, errors[WARM_START], finite)
            return mean, errors | ({ERROR: rows.nan_to_num_(0.0, 0.0, 0.0)} if ERROR in errors else {})
        feedback.keep(link.nodes, rows, await link.send(self.gradient, step, link.nodes, rows, along=self.all))
        got = (await link.gather(self.gradient, step, self.all, minimum=len(self.job.nodes))).gathered.rows
        return ordered_mean(got, finite_rows(got) if finite else None), errors
