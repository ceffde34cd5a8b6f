"""A topology that a spec names inline: the user's function returns a weight matrix or a NetworkX graph."""

from functools import partial
from typing import Any

import networkx
import numpy as np
import torch
from scipy.sparse import csr_array, diags_array, issparse

from kuiper import random
from kuiper._base.user_code import call_user
from kuiper.boundary.seeding import seeded
from kuiper.errors import SpecError
from kuiper.topology.exchange import Exchange
from kuiper.topology.mixing import Mixing
from kuiper.topology.offered import takes
from kuiper.topology.topology import GIVEN, METROPOLIS, Topology

_TOLERANCE = 1e-5  # of a sum of float32 weights
_EDGES_ONLY = "write `weights: metropolis` or `weights: uniform` beside `_target_` to use only its edges"


class OwnTopology(Topology):
    """The graph of `function(nodes)`, which also gets `seed` and `step` if it takes them.

    Entry (i, j) of a matrix is the weight that node i gives to node j. An edge (j, i) of a DiGraph means the same.

    Args:
        weights: as in `Topology`. None uses the function's weights, or METROPOLIS if its graph has none.

    Raises:
        SpecError: the result is not such a graph, or two calls give different ones.
    """

    is_inline = True

    def __init__(self, function: partial[Any], nodes: int, seed: int, weights: str | None = None) -> None:
        super().__init__(function, nodes, seed)
        self._takes = [name for name in ("seed", "step") if takes(function, name) and name not in function.keywords]
        self.changes = "step" in self._takes
        has_weights = any(_has_weights(self._call(step)) for step in self.steps_of_union())
        self.weights = weights or (GIVEN if has_weights else METROPOLIS)
        first, *others = (self._make(1).matrix(nodes) for _ in range(3))
        if any((first != other).nnz for other in others):
            raise SpecError(
                "gives different graphs for the same arguments, so processes would not agree on one",
                "compute the graph from the arguments `seed` and `step`, or draw from the global generators",
                key="topology",
            )

    def _call(self, step: int) -> Any:
        offered = {"seed": self.seed, "step": step}
        with seeded(int(random.keys(self.seed, "topology", step))):
            return call_user("topology", self._graph, self.nodes, **{name: offered[name] for name in self._takes})

    def _make(self, step: int) -> Mixing:
        made = self._call(step)
        if isinstance(made, Exchange):
            made = Mixing(made, np.ones(len(made.senders)))
        if isinstance(made, Mixing):
            return made
        matrix = _as_matrix(made)
        if matrix.shape != (self.nodes, self.nodes):
            raise self._error(step, f"shape {list(matrix.shape)} for {self.nodes} nodes", "use its first argument")
        if not (np.isfinite(matrix.data) & (matrix.data >= 0)).all():
            raise self._error(step, "a weight that is negative or not finite", "return weights from 0 to 1")
        if self.weights == GIVEN:
            if isinstance(made, networkx.Graph):  # A node without a self-loop keeps the rest.
                matrix = matrix + diags_array((1 - matrix.sum(1)).clip(0) * (matrix.diagonal() == 0))
            self._require_ones(step, "row", matrix.sum(1))
            matrix = diags_array(1 / matrix.sum(1)) @ matrix
        entries = matrix.tocoo()
        entries.sum_duplicates()  # and sort them
        edges = Exchange(entries.row.astype(np.int64), entries.col.astype(np.int64))
        return Mixing(edges, entries.data).where((entries.row != entries.col) & (entries.data > 0))

    def _shared(self, step: int) -> Mixing:
        if self.weights != GIVEN:
            return super()._shared(step)
        self._require_ones(step, "column", self.mixing(step).matrix(self.nodes).sum(0))
        return self.mixing(step)

    def _require_ones(self, step: int, part: str, sums: np.ndarray) -> None:
        worst = int(np.abs(sums - 1).argmax())
        if abs(sums[worst] - 1) > _TOLERANCE:
            found = f"weights whose {part} {worst} sums to {sums[worst]:g}"
            raise self._error(step, found, f"make each {part} sum to 1, or {_EDGES_ONLY}")

    def _error(self, step: int, found: str, remedy: str) -> SpecError:
        return SpecError(f"gives {found}" + f" at step {step}" * self.changes, remedy, key="topology")


def _has_weights(made: Any) -> bool:
    if isinstance(made, networkx.Graph):
        return any("weight" in attributes for *_, attributes in made.edges(data=True))
    return not isinstance(made, Exchange)


def _as_matrix(made: Any) -> csr_array:
    """Convert a matrix or a graph. Nodes with integer labels are sorted, and others keep the graph's order."""
    try:
        if isinstance(made, networkx.Graph):
            order = sorted(made) if all(isinstance(node, int | np.integer) for node in made) else None
            return csr_array(networkx.to_scipy_sparse_array(made, order, np.float64).T)
        values = made.detach().cpu().to_dense().double().numpy() if isinstance(made, torch.Tensor) else made
        return csr_array(values if issparse(values) else np.asarray(values, np.float64), dtype=np.float64)
    except (TypeError, ValueError, networkx.NetworkXError) as error:
        remedy = "return an (n, n) array or tensor of weights, or a NetworkX graph with n nodes"
        raise SpecError(f"gives a {type(made).__name__} that is not a weight matrix", remedy, key="topology") from error
