"""Keep aggregated running statistics, such as those of BatchNorm, a mean of the clients' values."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import torch
from torch import Tensor

from kuiper.link import Gathered


def rebased(updates: Gathered, starts: Sequence[Tensor], theta: Tensor, columns: slice) -> Gathered:
    """Return updates whose statistics are measured from those of the server's model theta (d,).

    An update is a change from the weights that its client began with. If those were older or sent to this client
    alone, adding the change to theta gives statistics that no client has measured, and may make a variance negative.

    Args:
        starts: the weights (d,) that each update began from.
        columns: those of the statistics.
    """
    offsets = torch.stack([start[columns].to(theta.device) for start in starts]) - theta[columns]
    if not offsets.any():
        return updates
    rows = updates.rows.clone()  # Error feedback and `server_update` need the updates as they were sent.
    rows[:, columns] += offsets
    return replace(updates, rows=rows)
