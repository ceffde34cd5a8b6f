"""Frames with attached bytes are validated by their header, and carry those bytes unchanged."""

import numpy as np
import pytest
import torch

from kuiper.errors import ProtocolError
from kuiper.link.channel import EDGE, SHARED, Channel
from kuiper.link.transport import wire

NODES = np.arange(3)
CHANNELS = {
    "uploads": (Channel("update", 2, 0, layout=EDGE, columns=("loss",), attached=16), 3 * (8 + 16)),
    "one message": (Channel("model", 1, 0, layout=SHARED, attached=16), 16),
    "a message per client": (Channel("model", 1, 0, layout=SHARED, attached=16, attached_per_receiver=True), 3 * 16),
}


@pytest.mark.parametrize("name", CHANNELS)
def test_only_the_declared_length_passes_and_any_bits_arrive(name):
    channel, size = CHANNELS[name]
    sent = np.resize(np.array([1, 0, 0, 0, 0, 0, 0xF0, 0x7F], np.uint8), size)  # as float64, a signalling NaN
    frame = wire.encode(channel, 1, NODES, torch.empty(0), sent.view(np.float64), other=7)
    header = wire.unpack(frame[: wire.HEADER_BYTES])
    assert header.length == 3 * 4 + size
    wire.check(header, channel, NODES, np.array([7]))
    _, arrived = wire.decode_index(bytearray(frame[wire.HEADER_BYTES :]), channel, 3)
    assert arrived.tobytes() == sent.tobytes()
    for length in (header.length - 8, header.length + 8, 1 << 60):
        with pytest.raises(ProtocolError, match="bytes announced"):
            wire.check(header._replace(length=length), channel, NODES, np.array([7]))
