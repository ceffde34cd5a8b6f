"""Frames that wait to be sent, and control frames."""

from dataclasses import dataclass

from kuiper.link.transport import wire
from kuiper.link.transport.attendance import FAILED, LEFT
from kuiper.link.transport.wire import Header

GOODBYE, DIRECTORY, READY, FAILURE, TIMING = 1, 2, 3, 4, 5
"""Kinds of control frames, in their header's `flags`."""


@dataclass(frozen=True, eq=False)
class Frame:
    """A frame that waits to be sent: the bytes before its rows, and the memory of the rows.

    Attributes:
        kind: number of the channel, 0 for control frames, and the node at the other end; newer frames may replace older
            ones of the same kind.
    """

    kind: tuple[int, int]
    prefix: bytes
    rows: memoryview


def control_frame(kind: int, payload: bytes = b"") -> Frame:
    """Make a control frame of a kind."""
    header = Header(wire.CONTROL, kind, 0, 0, 0, len(payload))
    return Frame((wire.CONTROL, 0), header.pack(), memoryview(payload))


FAREWELL = {LEFT: control_frame(GOODBYE), FAILED: control_frame(FAILURE)}
