"""Checks of the arguments of rules and attacks: an unclear argument is an error that says what to pass instead."""

import operator
from collections.abc import Collection, Sequence
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper.errors import SpecError

DTYPES = (torch.float16, torch.bfloat16, torch.float32, torch.float64)


def as_rows(value: Any, caller: str, what: str = "rows", dimensions: int = 2) -> Tensor:
    """Return a matrix of vectors, one per row: a dense float tensor on a device with memory, without its gradient.

    Raises:
        SpecError: it is anything else.
    """
    if not isinstance(value, Tensor):
        raise SpecError(f"{caller} takes {what} as a tensor, and is given {_kind(value)}", _conversion(value))
    if value.dtype not in DTYPES:
        name = str(value.dtype).removeprefix("torch.")
        remedy = (
            "give real and imaginary parts side by side: torch.view_as_real(rows).flatten(1)"
            if value.is_complex()
            else "convert them first: rows.float()"
        )
        raise SpecError(f"{caller} takes {what} of a float type, and these are {name}", remedy)
    if value.layout is not torch.strided:
        raise SpecError(f"{caller} takes dense {what}, and these are {value.layout}", "give rows.to_dense()")
    if value.device.type == "meta":
        raise SpecError(f"{caller} takes {what} with values, and these are on the device meta", "give rows on a device")
    if value.dim() != dimensions:
        shape = {2: "(n, d), one vector a row", 3: "(f, k, d)"}[dimensions]
        remedy = "one vector is rows[None]" if value.dim() < dimensions else "flatten each vector: rows.flatten(1)"
        raise SpecError(f"{caller} takes {what} of shape {shape}, and these are {tuple(value.shape)}", remedy)
    return value.detach()


def as_count(value: Any, name: str, minimum: int = 0) -> int:
    """Return a number of nodes, given as any integer type or as a float that is whole.

    Raises:
        SpecError: it is no whole number, or below `minimum`.
    """
    whole = None
    if not isinstance(value, bool | np.bool_) and getattr(value, "dtype", None) is not torch.bool:
        try:
            is_whole = isinstance(value, float | np.floating) and value == int(value)
            whole = int(value) if is_whole else operator.index(value)
        except TypeError, ValueError, OverflowError:
            whole = None
    if whole is None:
        near = f"{name}={round(value)}" if isinstance(value, float) and abs(value) < 1e9 else f"{name}=2, say"
        raise SpecError(f"{name} is {value!r}, and must be a whole number of nodes", f"write {near}")
    if whole < minimum:
        raise SpecError(f"{name} = {whole} is below {minimum}", f"{name} counts nodes: write {minimum} or more")
    return whole


def require_choice(label: str, value: Any, choices: Collection[str]) -> None:
    """Raise SpecError unless the value of a parameter, such as `median: convention`, is one of its choices."""
    if value not in choices:
        raise SpecError(f"{label} = {value!r}", f"choose one of {', '.join(choices)}")


def _kind(value: Any) -> str:
    if isinstance(value, np.ndarray):
        return f"a numpy array of {value.dtype}"
    return "nothing" if value is None else f"a {type(value).__name__}"


def _conversion(value: Any) -> str:
    if isinstance(value, np.ndarray):
        return "give torch.from_numpy(rows)"
    if isinstance(value, list | tuple) and value and isinstance(value[0], Tensor):
        return "give torch.stack(rows)"
    return "give torch.tensor(rows), or torch.stack(rows) of tensors"


def as_returned(group: str, value: Any, like: Tensor, shape: Sequence[int]) -> Tensor:
    """Return what a function of a group, maybe the user's own, has made of some rows, in their dtype.

    Raises:
        SpecError: it is no tensor of real numbers of this shape: it would be broadcast, or fail elsewhere.
    """
    remedy = f"return a tensor of shape {list(shape)}"
    if not isinstance(value, Tensor):
        raise SpecError(f"the function returns {type(value).__name__}, not a tensor", remedy, key=group)
    if not value.is_floating_point():
        raise SpecError(f"the function returns a tensor of {value.dtype}", "return one of float32", key=group)
    if value.shape != torch.Size(shape):
        raise SpecError(f"makes shape {list(value.shape)} of rows {list(like.shape)}", remedy, key=group)
    return value if value.dtype == like.dtype else value.to(like.dtype)


def as_weights(value: Any, count: int) -> np.ndarray | None:
    """Return the weights (count,) that a user's aggregator reports, as float64; None if one is not finite.

    Raises:
        SpecError: they are not one number per input, or one is negative.
    """
    remedy = f"return `aggregate, weights` with {count} weights of 0 or more, or a mask of the inputs that it kept"
    try:
        weights = np.array(value.tolist() if isinstance(value, Tensor) else value, np.float64)
    except (TypeError, ValueError, RuntimeError) as error:
        raise SpecError(f"the function returns {_kind(value)} as its weights", remedy, key="aggregator") from error
    if weights.shape != (count,):
        raise SpecError(f"returns weights of shape {list(weights.shape)} for {count} inputs", remedy, key="aggregator")
    if (weights < 0).any():
        raise SpecError(f"returns the negative weight {weights.min():g}", remedy, key="aggregator")
    return weights if np.isfinite(weights).all() else None


def as_mixed(value: Any, rows_nd: Tensor) -> Tensor:
    """Return the result (m, d) of a pre-aggregator, for any m; see `as_returned`."""
    is_matrix = isinstance(value, Tensor) and value.dim() == 2 and len(value)
    return as_returned("pre_aggregator", value, rows_nd, (len(value if is_matrix else rows_nd), rows_nd.shape[1]))
