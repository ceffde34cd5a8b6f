"""Attackers in gossip that pass a neighbour's model off as theirs."""

from torch import Tensor

from kuiper.attacks.dissensus import echo


def spoof(honest_hd: Tensor, count: int) -> Tensor:
    """The model of the honest neighbour that is nearest to the receiver's; its own where it has no honest neighbour.

    The rows are as real as the one that they copy, so rules trust them. They outvote neighbours that know something
    else, such as the other side of a dumbbell.

    Args:
        honest_hd: (1 + h, d): the receiver's own row, then those of its honest neighbours; not changed.
        count: attackers among its neighbours.

    Returns:
        (count, d) in the input's dtype: one row expanded: copy it before you write to it.

    Raises:
        JobFailed: there is no receiver's row.
    """
    if len(honest_hd) < 2:
        return echo(honest_hd, count)
    distances = (honest_hd[1:].double() - honest_hd[0].double()).norm(dim=1).nan_to_num(nan=float("inf"))
    return honest_hd[1 + int(distances.argmin())].expand(count, -1)
