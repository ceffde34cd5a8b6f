"""Functions and classes that earlier releases exported, and that kuiper itself no longer uses.

Only the old names in `kuiper.compat.names` lead here.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
import torch

from kuiper.algorithms.evaluation import Evaluator
from kuiper.algorithms.reports import MOVED as MOVED
from kuiper.cluster.prepare import code
from kuiper.identity.environment import environment as describe_environment
from kuiper.topology.exchange import Exchange
from kuiper.topology.random_peers import random_peers

if TYPE_CHECKING:
    from torch import Tensor

    from kuiper.link.gathered import Gathered


def environment(folder: Path | None = None) -> dict[str, Any]:
    """Describe the interpreter, the machine, the package versions and the git commit of `folder`."""
    return describe_environment(git=code.state(Path(folder or ".")))


def pull(seed: int, step: int, nodes: np.ndarray, probability: float, period: int) -> Exchange:
    """Return the edges of one step of gossiping SGD: each node receives from the peer that it picks."""
    return Exchange.of(*random_peers(seed, step, nodes, probability, period))


def mutual(seed: int, step: int, nodes: np.ndarray, probability: float, period: int) -> Exchange:
    """Return the edges of one step of elastic gossip: each node exchanges with the peer that it picks."""
    return Exchange.between_pairs(*random_peers(seed, step, nodes, probability, period))


@dataclass(frozen=True)
class Neighbours:
    """The vectors that each node receives along the edges of an exchange.

    Attributes:
        gathered: the distinct vectors that arrived.
        exchange: the edges of this step.
        tamper: (receiver, senders, vectors) -> vectors, an attack at one receiver.
    """

    gathered: Gathered
    exchange: Exchange
    tamper: Callable[[int, np.ndarray, Tensor], Tensor] | None = None

    def turns(self, nodes: np.ndarray) -> Iterator[tuple[Tensor, Tensor]]:
        """Yield positions (t,) in `nodes` and a vector (t, d) for each; a node gets its vectors in sender order."""
        for place, node in enumerate(nodes.tolist()):
            senders = np.intersect1d(self.exchange.senders_of(node), self.gathered.nodes)
            rows = self.gathered.rows[np.searchsorted(self.gathered.nodes, senders)]
            for row in self.tamper(node, senders, rows) if self.tamper and len(senders) else rows:
                yield torch.tensor([place], device=row.device), row[None]


def _taking_job(method: Callable[..., Any]) -> Callable[..., Any]:
    """Return a method of `Evaluator` as the function of 0.2.0, which took the whole job."""
    return lambda job, *args, **keywords: method(Evaluator.of(job), *args, **keywords)


evaluate_models = _taking_job(Evaluator.evaluate_models)
save_model = _taking_job(Evaluator.save_model)
scores_of_nodes = _taking_job(Evaluator.scores_of_nodes)
