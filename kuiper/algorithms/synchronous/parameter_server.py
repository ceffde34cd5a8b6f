"""The parameter server, with any aggregator and quorum (AggregaThor's protocol)."""

from __future__ import annotations

from kuiper.algorithms.synchronous.base import SynchronousMethod
from kuiper.link import Link
from kuiper.optim.in_place import step_in_place
from kuiper.topology import Exchange


class ParameterServer(SynchronousMethod):
    """theta <- theta - eta rule(g_1, ..., g_q), with the first q gradients at theta. Later ones are dropped."""

    accepts_sum = True
    skips_attackers = True

    async def serve(self, link: Link) -> None:
        job, n = self.job, len(self.job.nodes)
        star, minimum = Exchange.complete(link.nodes, job.senders), min(n - job.f, job.quorum or n)
        async for step, server in self.server_steps(link, job.optimizer.init(job.theta)):
            theta, state = server.theta, server.state
            received = await self.send_and_gather(link, self.model, step, theta[None], star, job.quorum, minimum)
            with self.aggregating(server, received.of(int(link.nodes[0]))) as gradients:
                server.aggregate = self.aggregate(step, gradients, job.f)
                lr_scale = self.lr_scale(step)
                server.theta, server.state = step_in_place(job.optimizer, theta, server.aggregate, state, lr_scale)
            del received, gradients, theta  # before the next step allocates its own
