"""The report of a step that peers, or several servers, send to the recording process."""

from collections.abc import Mapping

import numpy as np
import torch

from kuiper._base.roles import ATTACK_COUNTS, SHARE_COUNTS
from kuiper.algorithms.non_finite import finite_models
from kuiper.link import Gathered

MOVED = ("bytes_in", "bytes_out", "rows", "late")
"""Columns of a report: the traffic of its nodes."""
_COUNTS = (*ATTACK_COUNTS.values(), *SHARE_COUNTS.values())
ATTACKED = tuple(name for names in _COUNTS for name in names)
"""Columns of a report: the attackers' messages that its nodes accepted."""


def report_columns(thetas: torch.Tensor, moved: Mapping[str, int], more: tuple[str, ...] = ()) -> dict[str, np.ndarray]:
    """Return the columns (k,) of every report: which models (k, d) are finite, and equal shares of the traffic."""
    shares = {name: np.full(len(thetas), moved.get(name, 0) / len(thetas)) for name in (*MOVED, *more)}
    return {"finite": finite_models(thetas).astype(float), **shares}


def traffic_of(reports: Gathered) -> dict[str, int]:
    """Return the total traffic of the nodes that have reported, with the counts of an attack that has messages."""
    attacked = [name for names in _COUNTS if np.any(reports.columns.get(names[0])) for name in names]
    return {name: round(reports.columns[name].sum()) for name in (*MOVED, *attacked)}
