"""A guard against frames that a peer replays or repeats.

The steps at which a node is named go forward, on each channel and for each node at the other end. So a peer cannot
make this process read more frames than it has rows due: a flood of late, replayed or repeated frames ends with the
first one.
"""

import numpy as np

from kuiper.errors import ProtocolError
from kuiper.link.channel import Channel

_NEVER = -1
_ONE = np.zeros(1, np.int64)


class ReplayGuard:
    """The newest step of each node of a peer's frames.

    Args:
        nodes: more than the largest id.
    """

    def __init__(self, nodes: int) -> None:
        self._nodes = nodes
        self._newest: dict[tuple[int, int], np.ndarray] = {}
        """By channel and node at the other end: (nodes,) steps."""

    def check(self, channel: Channel, step: int, nodes: np.ndarray, other: int) -> None:
        """Check a frame against those before it, and remember it.

        Args:
            nodes: (m,) that it names, strictly increasing; a row that is shared comes once, whomever it names (on an
                asynchronous channel once for each).
            other: the node at the other end.

        Raises:
            ProtocolError: an earlier frame named one of its nodes at this step or a later one.
        """
        newest = self._newest.get((channel.number, other))
        if newest is None:
            newest = self._newest[channel.number, other] = np.full(self._nodes, _NEVER)
        once = channel.shared and not channel.asynchronous
        if once:
            nodes = _ONE
        before = newest[nodes]
        if (before >= step).any():
            index = int(np.argmax(before))
            if before[index] > step:
                raise ProtocolError(
                    f"channel {channel.name}: a frame of {channel.unit} {step} after one of "
                    f"{channel.unit} {before[index]}"
                )
            again = other if once else nodes[index]
            raise ProtocolError(f"channel {channel.name}: node {again} again in {channel.unit} {step}")
        newest[nodes] = step
