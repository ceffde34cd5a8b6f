"""The context of an aggregation: what the receiver knows besides the updates."""

import math
from collections.abc import Callable, Collection
from dataclasses import dataclass, replace
from numbers import Real
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper import registry
from kuiper.errors import SpecError


@dataclass(frozen=True)
class Context:
    """Values that an aggregator receives as keyword arguments if its group file lists them in `_context_`.

    Attributes:
        nodes: (n,) the id of each row's sender.
        model: (d,) the receiver's current model.
        scale: the change of the model per unit of a row, so that a row stands for the model `model + scale * row`.
            It is 1 for updates and the negated learning rate for gradients.
        root: (d,) the row that the server computed itself on its root data.
        strict: True in a job, where a missing value is an error. Otherwise the nodes are 0..n-1, the model is zero,
            the scale is 1 and the root is the first row.
    """

    nodes: Any = None
    model: Tensor | None = None
    scale: float | None = None
    root: Tensor | None = None
    strict: bool = False

    def columns(self, select: Callable[[Tensor], Tensor]) -> Context:
        """Return the context of some of the columns, which `select` takes from a vector (d,)."""
        model, root = (None if vector is None else select(vector) for vector in (self.model, self.root))
        return replace(self, model=model, root=root)

    def arguments(self, names: Collection[str], rows_nd: Tensor, rule: str) -> dict[str, Any]:
        """Return the named values for a call of an aggregator on these rows.

        Raises:
            SpecError: a value does not fit the rows, or is missing in a job.
        """
        values = {}
        for name in names:
            value = getattr(self, name)
            if value is None and self.strict:
                raise missing(rule, name)
            values[name] = _default(name, rows_nd) if value is None else _checked(name, value, rows_nd, rule)
        return values


def missing(rule: str, name: str) -> SpecError:
    """Return the error of an algorithm that does not supply a value that its aggregator takes."""
    return SpecError(
        f"{rule} needs {registry.CONTEXT[name]}, which this algorithm does not supply",
        "choose another aggregator, or an algorithm such as fedavg or parameter_server",
        key="aggregator",
    )


def _default(name: str, rows_nd: Tensor) -> Any:
    if name == "model":
        return rows_nd.new_zeros(rows_nd.shape[1])
    return {"nodes": np.arange(len(rows_nd)), "scale": 1.0, "root": rows_nd[0]}[name]


def _checked(name: str, value: Any, rows_nd: Tensor, rule: str) -> Any:
    n, d = rows_nd.shape
    if name == "scale":
        if not isinstance(value, Real) or not math.isfinite(value):
            raise SpecError(f"{rule}: scale is {value!r}", "pass 1 for updates, or -lr for gradients")
        return float(value)
    if name == "nodes":
        nodes = np.asarray(value.tolist() if isinstance(value, Tensor) else value)
        if nodes.shape != (n,) or nodes.dtype.kind not in "iu":
            raise SpecError(
                f"{rule}: nodes has shape {list(nodes.shape)} and type {nodes.dtype}, and there are {n} rows",
                "pass one integer id per row",
            )
        return nodes
    if not isinstance(value, Tensor) or not torch.is_floating_point(value) or value.shape != (d,):
        given = f"{value.dtype} of shape {list(value.shape)}" if isinstance(value, Tensor) else type(value).__name__
        raise SpecError(
            f"{rule}: {name} is {given}, and the rows have {d} values", f"pass a float tensor of shape [{d}]"
        )
    return value.detach().to(rows_nd.device)
