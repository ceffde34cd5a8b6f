"""The conditions of each round: the nodes that counted, their local work and their optimizer.

A built-in algorithm does exactly the steps that it plans. Where the user's code decides, each node counts its training
and sends the counts beside its update or report. `kuiper.results.conditions` reads the record.
"""

import math
import struct
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

import numpy as np

from kuiper.algorithms.parts import JobParts
from kuiper.learner.tally import KEPT, RESET, STATELESS, Trained, one_step
from kuiper.link.channel import UNCOUNTED

_NUMBERS = Trained._fields[:-1]
_NAME = struct.Struct("<6I")  # Columns hold numbers, so the optimizer's name travels in pieces of four bytes.
COLUMNS = tuple(f"{UNCOUNTED}{name}" for name in (*_NUMBERS, *range(6)))
_UNKNOWN = Trained(math.nan, math.nan)
_STATES = {STATELESS: "none", RESET: "reset", KEPT: "kept"}


def as_columns(counts: Mapping[int, Trained], nodes: np.ndarray) -> dict[str, np.ndarray]:
    """Return the `COLUMNS` (k,) of some nodes."""
    found = (counts.get(node, _UNKNOWN) for node in nodes.tolist())
    table = np.array([each[:-1] + _encoded(each.optimizer) for each in found], float).reshape(-1, len(COLUMNS))
    return dict(zip(COLUMNS, table.T, strict=True))


class RoundConditions:
    """Describes the rounds of a job.

    Args:
        keeps_optimizer_state: True if built-in steps continue with the optimizer's state from the round before.

    Attributes:
        usual: one step of every honest node. The `start` event holds it, and a `step` event only what differs from it.
    """

    def __init__(self, job: JobParts, keeps_optimizer_state: bool) -> None:
        self._batch_size, self._sizes = job.learner.batch_size, job.learner.samples(job.nodes)
        self._is_honest = ~np.isin(job.nodes, job.byzantine)
        self._step, self._everyone = one_step(job.optimizer, continues=keeps_optimizer_state), job.nodes.tobytes()
        self.usual: dict[str, Any] = {}
        sizes = self._sizes[self._is_honest]
        self.usual = self._changes(self._step._asdict(), samples=self._batch_size, nodes=len(sizes), held=_mean(sizes))
        self.usual |= self.of_server(0)

    def of_server(self, steps: float) -> dict[str, Any]:
        """Return the training steps of a `server_update`."""
        return self._changes({}, server_steps=steps)

    def of_nodes(self, nodes: np.ndarray) -> dict[str, Any]:
        """Return the number of honest nodes among those that counted (m,), and the mean of the samples they hold."""
        if nodes.tobytes() == self._everyone:  # the fastest comparison
            return {}
        sizes = self._sizes[nodes[self._is_honest[nodes]]]
        return self._changes({}, nodes=len(sizes), held=_mean(sizes))

    def planned(self, nodes: np.ndarray, steps: float | np.ndarray, first: float, last: float) -> dict[str, Any]:
        """Return the work of built-in steps, given their number, or (n,), and the first and last factor of the rate."""
        steps = _mean(steps[nodes[self._is_honest[nodes]]]) if isinstance(steps, np.ndarray) else steps
        work = {} if steps == 1 else self._changes({}, samples=steps * self._batch_size, steps=steps)
        lr = self._step.lr
        return work if first == last == 1 else work | self._changes({}, lr=lr * first, last_lr=lr * last)

    def measured(self, nodes: np.ndarray, columns: Mapping[str, np.ndarray]) -> dict[str, Any]:
        """Return the mean work in the `COLUMNS` of honest nodes. It is unknown if they are missing."""
        if COLUMNS[0] not in columns:
            return self._changes(_UNKNOWN._asdict())
        table = np.array([columns[name] for name in COLUMNS])[:, self._is_honest[nodes]]
        samples, steps, stepped = _mean(table[0]), _mean(table[1]), table[:, table[1] > 0]
        if not stepped.size:  # Weights may change without an optimizer.
            return self._changes(_UNKNOWN._asdict(), samples=samples, steps=0 if samples == 0 else math.nan)
        options = dict(zip(_NUMBERS, (stepped.sum(1) / stepped.shape[1]).tolist(), strict=False))
        name = _decoded(*stepped[len(_NUMBERS) :, 0].tolist())
        state = stepped[_NUMBERS.index("optimizer_state")].max()  # A node's first round cannot continue another.
        return self._changes(options, samples=samples, steps=steps, optimizer=name, optimizer_state=state)

    def _changes(self, values: dict[str, Any], **more: Any) -> dict[str, Any]:
        rounded = (
            (name, _STATES.get(value) if name == "optimizer_state" else _rounded(value))
            for name, value in (values | more).items()
        )
        return {name: value for name, value in rounded if value != self.usual.get(name)}


def weighting(weights: np.ndarray | None, samples: np.ndarray) -> str:
    """Name the weights (m,) of a round's updates, given the clients' numbers of samples (m,)."""
    if weights is not None and (weights is samples or np.array_equal(weights, samples)):
        return "samples"
    return "uniform" if weights is None or len(set(np.asarray(weights).tolist())) < 2 else "other"


def _mean(values: np.ndarray) -> float:
    return float(values.sum()) / len(values) if len(values) else math.nan


def _rounded(value: Any) -> Any:
    """Return a value for the record, without the rounding errors of a mean; None if it is unknown."""
    if isinstance(value, str):
        return value[: _NAME.size] or None
    return float(f"{value:.9g}") if math.isfinite(value) else None


@lru_cache
def _encoded(name: str) -> tuple[int, ...]:
    return _NAME.unpack(name.encode()[: _NAME.size].ljust(_NAME.size))


@lru_cache
def _decoded(*pieces: float) -> str:
    if not all(0 <= each < 1 << 32 for each in pieces):  # They come from other processes.
        return ""
    return "".join(filter(str.isprintable, _NAME.pack(*map(int, pieces)).decode(errors="ignore"))).strip()
