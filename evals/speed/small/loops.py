"""The PyTorch loops that small jobs are compared with. They record nothing, and compute no gradient for an attacker.

A plain loop calls autograd once per worker. A loop by hand computes all workers at once, with the backward pass
written out. Run with torchrun and three processes, this file prints the seconds of the quickstart's step on gloo.
"""

import time
from collections.abc import Callable

import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.nn import functional

BATCH, SAMPLES, CLASSES, LR, MOMENTUM = 32, 1500, 10, 0.01, 0.9


class Problem:
    """An MLP with one hidden layer, whose parameters are views into `theta`, and random samples."""

    def __init__(self, inputs: int, hidden: int) -> None:
        self.x, self.y = torch.randn(SAMPLES, inputs), torch.randint(CLASSES, (SAMPLES,))
        self.model = nn.Sequential(nn.Linear(inputs, hidden), nn.ReLU(), nn.Linear(hidden, CLASSES))
        self.parameters = list(self.model.parameters())
        self.theta = nn.utils.parameters_to_vector(self.parameters).detach()
        nn.utils.vector_to_parameters(self.theta, self.parameters)

    def plain(self, rows: Tensor, thetas: Tensor | None = None) -> None:
        """Write one gradient to each row, at `theta` or at each row of `thetas`."""
        for index, batch in enumerate(torch.randint(SAMPLES, (len(rows), BATCH))):
            if thetas is not None:
                self.theta.copy_(thetas[index])
            loss = functional.cross_entropy(self.model(self.x[batch]), self.y[batch])
            torch.cat([each.flatten() for each in torch.autograd.grad(loss, self.parameters)], out=rows[index])

    def by_hand(self, rows: Tensor, thetas: Tensor | None = None) -> None:
        """Do the same for all rows at once."""
        batches = torch.randint(SAMPLES, (len(rows), BATCH))
        x = self.x[batches]
        if thetas is None:
            w1, b1, w2, b2 = (each.detach() for each in self.parameters)
            h = functional.linear(x, w1, b1).relu_()
            z = functional.linear(h, w2, b2)
        else:
            parts = zip(thetas.split([each.numel() for each in self.parameters], 1), self.parameters, strict=True)
            w1, b1, w2, b2 = (part.unflatten(1, each.shape) for part, each in parts)
            h = torch.baddbmm(b1[:, None], x, w1.mT).relu_()
            z = torch.baddbmm(b2[:, None], h, w2.mT)
        dz = z.softmax(2).sub_(functional.one_hot(self.y[batches], CLASSES)).div_(BATCH)
        dh = (dz @ w2).mul_(h > 0)
        torch.cat([(dh.mT @ x).flatten(1), dh.sum(1), (dz.mT @ h).flatten(1), dz.sum(1)], 1, out=rows)


def byzantine(problem: Problem, gradients: Callable[..., None], nodes: int, attackers: int) -> Callable[[], None]:
    """Return a step under ALIE. It uses kuiper's median, so that only the work around that is compared."""
    from kuiper import aggregation

    median, honest = aggregation.make("median", f=attackers), nodes - attackers
    rows, velocity = torch.empty(nodes, len(problem.theta)), torch.zeros_like(problem.theta)

    def step() -> None:
        gradients(rows[:honest])
        mean = rows[:honest].mean(0)
        rows[honest:] = mean - 0.5 * (rows[:honest] - mean).square_().sum(0).div_(honest - 1).sqrt_()
        problem.theta.sub_(velocity.mul_(MOMENTUM).add_(median(rows)), alpha=LR)

    return step


def ring(problem: Problem, gradients: Callable[..., None], nodes: int) -> Callable[[], None]:
    """Return a step of D-PSGD on a ring."""
    thetas, eye = problem.theta.repeat(nodes, 1), torch.eye(nodes)
    weights = (eye + eye.roll(1, 0) + eye.roll(-1, 0)) / 3
    rows, velocity = torch.empty_like(thetas), torch.zeros_like(thetas)

    def step() -> None:
        gradients(rows, thetas)
        torch.sub(weights @ thetas, velocity.mul_(MOMENTUM).add_(rows), alpha=LR, out=thetas)

    return step


def quickstart(warm_up: int = 50, steps: int = 250) -> None:
    """Run a server with Multi-Krum, or five of ten workers."""
    dist.init_process_group("gloo")
    problem, is_server = Problem(64, 64), dist.get_rank() == 0
    rows, velocity = torch.zeros(3, 5, len(problem.theta)), torch.zeros_like(problem.theta)
    for step in range(warm_up + steps):
        if step == warm_up:
            began = time.perf_counter()
        dist.broadcast(problem.theta, 0)
        if not is_server:
            problem.plain(rows[0])
        dist.gather(rows[0], list(rows) if is_server else None, 0)
        if is_server:
            every = rows[1:].flatten(0, 1)
            every[7:] = -10 * every[:7].mean(0)
            scores = torch.cdist(every, every).square().topk(6, largest=False).values.sum(1)
            chosen = every[scores.topk(7, largest=False).indices]
            problem.theta.sub_(velocity.mul_(MOMENTUM).add_(chosen.mean(0)), alpha=0.05)
    if is_server:
        print((time.perf_counter() - began) / steps)
    dist.destroy_process_group()


if __name__ == "__main__":
    quickstart()
