"""The choice of the rows that count, from the device profiles, before anything is computed."""

import numpy as np

from kuiper import random
from kuiper._base.node_sets import among, runs
from kuiper.attacks.adversary import Adversary
from kuiper.errors import QuorumLost
from kuiper.link.channel import Channel
from kuiper.link.clock import AttachedBytes, VirtualClock
from kuiper.link.schedule.waiting import Quorum
from kuiper.topology import Exchange

TIE = "tie"
"""Purpose of the draw that orders rows which arrive at the same instant."""
_NODE_BITS = 32


def answers(
    clock: VirtualClock,
    adversary: Adversary,
    model: Channel,
    step: int,
    back: Exchange,
    all_count: bool = False,
    attached: AttachedBytes | None = None,
) -> dict[int, tuple[np.ndarray, np.ndarray]]:
    """Return the nodes that each asker asks now, (m,), and when their answers arrive, (m,) in seconds.

    The nodes are shuffled by a draw from seed, step and node, which decides between answers that arrive at one
    instant: by id, the same nodes of a cluster of equal devices would be left out at every step, and their samples
    with them. The answers of `adversary.early` arrive before all others.

    Args:
        adversary: of the nodes that answer.
        model: the channel of the requests.
        back: the edges of the answers.
        all_count: True without a quorum. The order then only matters where answers queue at a server's port.
    """
    askers, nodes = back.receivers, back.senders
    is_ordered = not all_count or clock.profiles.server_kbit_per_s < np.inf
    if is_ordered:
        nodes = nodes[np.lexsort((_ties(adversary.seed, back, step), askers))]
    arrival = clock.answers(model, askers, nodes, attached)
    early = among(nodes, adversary.early)
    arrival[early] = clock.times[askers[early]]
    if is_ordered:
        first = np.lexsort((~early, arrival, askers))
        nodes, arrival = nodes[first], arrival[first]
    return {asker: (nodes[part], arrival[part]) for asker, part in runs(askers)}


def _ties(seed: int, edges: Exchange, step: int) -> np.ndarray:
    """Return the keys (e,) that order rows of one instant; each receiver has a draw of its own."""
    receiver = edges.receivers - (edges.receivers[0] if len(edges.receivers) else 0)
    return random.keys(seed, TIE, edges.senders + (receiver << _NODE_BITS), step)


def first(
    clock: VirtualClock, model: Channel, step: int, asker: int, to: np.ndarray, arrival: np.ndarray, quorum: Quorum
) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Choose the answers that arrive first, and move the asker's clock to the last of them.

    A node that goes offline before its answer arrives does not answer. Where too few do, the asker waits until the last
    that could has answered or gone, or for the deadline.

    Args:
        to, arrival: from `answers`.

    Returns:
        The nodes (k,) that answer, ascending, and the seconds (k,) until the answer of each is there. There are fewer
        than `minimum`, and maybe none, only if nodes have gone offline. Last, the nodes (y,) that went offline while
        the asker waited for them, ascending.

    Raises:
        QuorumLost: too few arrive by the deadline.
    """
    assert model.reply is not None
    size, deadline, minimum = quorum
    wanted = len(to) if size is None else min(size, len(to))
    begun = clock.times[asker]
    until = begun + quorum.timeout
    leaves = clock.leaves(to, begun)
    counts = ((arrival <= until) & (arrival < leaves)).nonzero()[0][:wanted]
    chosen, arrived = to[counts], arrival[counts]
    last = arrived if len(chosen) == wanted else np.minimum(np.minimum(arrival, leaves), until)
    clock.times[asker] = last.max(initial=begun)
    if len(chosen) < max(minimum, 1) and (arrival < leaves).all():
        by = "" if deadline is None else f" by the deadline of {deadline:g} s"
        raise QuorumLost(
            f"{model.reply.name}, {model.unit} {step}: {len(chosen)} rows of {len(to)}{by}, "
            f"{max(minimum, 1)} are needed",
            "declare a larger `f`, raise `deadline`, or use faster `devices`",
        )
    order = chosen.argsort()
    dropped = to[leaves <= np.minimum(arrival, clock.times[asker])]
    clock._decode(model.reply, np.full(len(chosen), asker))
    return chosen[order], arrived[order] - begun, np.sort(dropped)


def first_of_each(
    clock: VirtualClock,
    adversary: Adversary,
    channel: Channel,
    step: int,
    departed: np.ndarray,
    edges: Exchange,
    quorum: Quorum,
) -> np.ndarray:
    """Mask (e,) of the edges whose row counts, and move the clock of each receiver to the last of its rows.

    Without a quorum all rows count that come by the deadline. With one it is the first of each receiver: its own,
    those of `adversary.early`, and then the others, with ties as in `first`.

    Args:
        adversary: of the senders.
        departed: by node, when its row left.
        edges: sorted by receiver.

    Raises:
        QuorumLost: too few rows for a receiver.
    """
    size, deadline, minimum = quorum
    to, by = edges.receivers, edges.senders
    if not len(to):
        return np.ones(0, bool)
    begun, arrival = clock.times[to], clock.arriving(channel, departed, edges)
    if size is None:
        until = begun + quorum.timeout
        np.maximum.at(clock.times, to, np.minimum(arrival, until))
        return arrival <= until
    own, early = to == by, among(by, adversary.early)
    arrival[own | early] = begun[own | early]
    arrival = np.maximum(arrival, begun)
    order = np.lexsort((_ties(adversary.seed, edges, step), ~early, ~own, arrival, to))
    nth = np.arange(len(order)) - np.searchsorted(to, to)
    counts = np.zeros(len(to), bool)
    counts[order[nth < size]] = True
    counts &= arrival <= begun + quorum.timeout
    receivers, index = np.unique(to, return_inverse=True)
    rows = np.bincount(index, counts, len(receivers))
    if (rows < minimum).any():
        fewest = int(rows.argmin())
        raise QuorumLost(
            f"{channel.name}, {channel.unit} {step}: {rows[fewest]:.0f} rows for node {receivers[fewest]}, "
            f"{minimum} are needed",
            "declare a larger `f`, raise `deadline`, or use faster `devices`",
        )
    late = rows < np.minimum(size, np.bincount(index))
    until = np.where(late[index] & (deadline is not None), begun + (deadline or 0.0), begun)
    np.maximum.at(clock.times, to, np.where(counts, arrival, until))
    return counts
