"""The wire format: a fixed header, node ids, columns, raw rows. Little endian throughout.

    header   32 bytes   magic "kpr2", channel u16, flags u16, step i64, nodes u32, other u32, length u64
    nodes               u32 x nodes, strictly increasing
    columns             f64 x senders x len(channel.columns), a sender's values side by side
    attachments         only if the channel allows them and one is not empty: u64 x count sizes, then their bytes. There
                        is one for each sender, or with `attached_per_receiver` for each of `nodes`
    rows                rows x width elements of the channel's dtype, as they lie in memory; or rows x the bytes that
                        its compressor makes of a row, always as many

`nodes` are the senders of the rows, and `other` the one receiver that they were made for (0 where they are for any).
On a shared channel `nodes` are the receivers, and `other` is the sender of the one row. With layout SUM there is one
row too, the sum of those of all `nodes`. `length` counts the bytes
after the header. `flags` is the code of the rows' dtype, or ZEROS if they are all zero and left out. A frame that
arrives is checked against its channel before any memory is taken for it.
"""

import struct
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import NamedTuple

import numpy as np
import torch

from kuiper.errors import ProtocolError
from kuiper.link.channel import ATTACHED, EDGE, NODE, SUM, Channel
from kuiper.link.gathered import Gathered

MAGIC = b"kpr2"
HEADER = struct.Struct("<4sHHqIIQ")
HEADER_BYTES = HEADER.size
CONTROL = 0
"""The channel number of control frames; `flags` holds their kind."""
ZEROS = 0

DTYPE_CODES: dict[torch.dtype, int] = {
    torch.float32: 1,
    torch.float64: 2,
    torch.float16: 3,
    torch.bfloat16: 4,
    torch.int8: 5,
    torch.uint8: 6,
    torch.int32: 7,
    torch.int64: 8,
}


class Header(NamedTuple):
    """The fixed header of every frame.

    Attributes:
        channel: number of the channel, 0 for control frames.
        flags: dtype code of the rows, or the kind of a control frame.
        step: step or round that the frame belongs to.
        nodes: how many node ids follow.
        other: the node at the other end, on a channel of layout SHARED, EDGE or SUM; else 0.
        length: bytes that follow the header.
    """

    channel: int
    flags: int
    step: int
    nodes: int
    other: int
    length: int

    def pack(self) -> bytes:
        """Encode the header, with the magic before it."""
        return HEADER.pack(MAGIC, *self)


def unpack(data: bytes | bytearray | memoryview) -> Header:
    """Read the 32 bytes of a header.

    Raises:
        ProtocolError: the bytes do not begin with the magic.
    """
    magic, *fields = HEADER.unpack(data)
    if magic != MAGIC:
        raise ProtocolError(f"a frame begins with {magic.hex()} instead of {MAGIC.hex()}")
    return Header(*fields)


def rows_of(channel: Channel, nodes: int) -> int:
    """Return the rows of a frame that names `nodes` nodes: one on a shared channel or of sums, else one a node."""
    return 1 if channel.shared or channel.layout == SUM else nodes


def senders_of(channel: Channel, nodes: int) -> int:
    """Return how many senders a frame that names `nodes` nodes has, each with its columns."""
    return 1 if channel.shared else nodes


def index_bytes(channel: Channel, nodes: int) -> int:
    """Return the bytes of the node ids and columns of a frame that names `nodes` nodes."""
    return 4 * nodes + 8 * senders_of(channel, nodes) * len(channel.columns)


def frame_bytes(channel: Channel, nodes: int) -> int:
    """Return the bytes of a whole frame that names `nodes` nodes, with its header and without attachments."""
    return HEADER_BYTES + index_bytes(channel, nodes) + rows_of(channel, nodes) * channel.row_bytes


def counted_bytes(channel: Channel, nodes: int) -> int:
    """Return the part of `frame_bytes` that counts as traffic."""
    return frame_bytes(channel, nodes) - 8 * senders_of(channel, nodes) * len(channel.uncounted)


def node_bytes(channel: Channel) -> int:
    """Return the bytes of the frame in which one node sends its row alone, as each simulated device does."""
    return counted_bytes(replace(channel, layout=EDGE) if channel.layout == SUM else channel, 1)


def attachment_bytes(attachments: Iterable[np.ndarray]) -> np.ndarray:
    """Return the bytes (k,) that each attachment adds to a frame of its own."""
    return np.array([len(each) and 8 + len(each) for each in attachments], np.int64)


def answer_bytes(channel: Channel, answers: Gathered) -> np.ndarray:
    """Return the bytes (k,) by which the frame of each answer with an attachment differs from `node_bytes`."""
    sizes = attachment_bytes(answers.columns[ATTACHED])
    if channel.omits_zeros and len(sizes):
        sizes[~answers.rows.any(1).cpu().numpy()] -= channel.row_bytes
    return sizes


def omitted_bytes(header: Header, channel: Channel) -> int:
    """Return the bytes of the rows that a frame leaves out."""
    return rows_of(channel, header.nodes) * channel.row_bytes if header.flags == ZEROS else 0


def with_attachments(columns: np.ndarray | None, attachments: Sequence[np.ndarray]) -> np.ndarray | None:
    """Return the columns of a frame followed by its attachments, as float64 for `encode`."""
    if not any(map(len, attachments)):
        return columns
    parts = [np.array(list(map(len, attachments)), "<u8"), *attachments]
    return np.concatenate([np.ravel(() if columns is None else columns), *(each.view("<f8") for each in parts)])


def announced_attachments(header: Header, channel: Channel) -> int:
    """Return the bytes of a frame's attachments, with their sizes.

    Raises:
        ProtocolError: the frame's length does not fit its channel.
    """
    length = frame_bytes(channel, header.nodes) - HEADER_BYTES - omitted_bytes(header, channel)
    count = _attachments_of(channel, header.nodes)
    more, most = header.length - length, count * (8 + channel.attached) if channel.attached else 0
    if more and (more % 8 or not 8 * count < more <= most):
        rows, allowed = rows_of(channel, header.nodes), f" and at most {most} attached" if most else ""
        raise ProtocolError(
            f"channel {channel.name}: {header.length} bytes announced, expected {length} for {rows} rows{allowed}"
        )
    return more


def decode_attachments(data: np.ndarray, channel: Channel, nodes: int) -> list[np.ndarray]:
    """Return views of the attachments in the bytes that `announced_attachments` has allowed.

    Raises:
        ProtocolError: their sizes do not add up, or the channel refuses one.
    """
    count = _attachments_of(channel, nodes)
    sizes = data[: 8 * count].view("<u8").tolist()
    if 8 * count + sum(sizes) != len(data) or any(size % 8 or size > channel.attached for size in sizes):
        raise ProtocolError(f"channel {channel.name}: the sizes of the attachments do not fit their {len(data)} bytes")
    attachments = np.split(data[8 * count :], np.cumsum(sizes[:-1], dtype=np.int64))
    for each in attachments:
        if len(each) and channel.check_attached is not None:
            channel.check_attached(each)
    return attachments


def _attachments_of(channel: Channel, nodes: int) -> int:
    return nodes if channel.attached_per_receiver else senders_of(channel, nodes)


def dtype_code(channel: Channel) -> int:
    """Return the code of the channel's dtype.

    Raises:
        ProtocolError: rows of that dtype cannot travel.
    """
    if channel.wire_dtype not in DTYPE_CODES:
        known = ", ".join(str(dtype).removeprefix("torch.") for dtype in DTYPE_CODES)
        raise ProtocolError(f"channel {channel.name}: {channel.dtype} cannot travel", f"use one of {known}")
    return DTYPE_CODES[channel.wire_dtype]


def check(header: Header, channel: Channel, allowed: np.ndarray, others: np.ndarray) -> None:
    """Check a header against its channel, before memory is taken for the frame.

    Args:
        header: as it arrived.
        channel: the one that `header.channel` names.
        allowed: sorted ids of the nodes that the frame may name.
        others: ids of the nodes that may be at the other end.

    Raises:
        ProtocolError: a field is not as declared; it names the first one.
    """
    where = f"channel {channel.name}"
    if header.flags != dtype_code(channel) and not (channel.omits_zeros and header.flags == ZEROS):
        raise ProtocolError(f"{where}: dtype code {header.flags}, declared {dtype_code(channel)}")
    if header.step < 0:
        raise ProtocolError(f"{where}: step {header.step} is negative")
    if channel.last is not None and header.step > channel.last:
        raise ProtocolError(f"{where}: {channel.unit} {header.step}, and the last is {channel.last}")
    if channel.layout == NODE:
        if header.other:
            raise ProtocolError(f"{where}: is for node {header.other} alone, declared for any")
    elif header.other not in others:
        raise ProtocolError(f"{where}: node {header.other} is not at the other end")
    fewest = 0 if channel.shared else 1  # a model may come without a node to work on it
    if not fewest <= header.nodes <= len(allowed):
        raise ProtocolError(f"{where}: names {header.nodes} nodes, expected {fewest} to {len(allowed)}")
    announced_attachments(header, channel)


def check_nodes(nodes: np.ndarray, channel: Channel, allowed: np.ndarray) -> None:
    """Check that node ids are strictly increasing and all in `allowed` (sorted).

    Raises:
        ProtocolError: names the first id that is not.
    """
    if not np.all(nodes[1:] > nodes[:-1]):
        raise ProtocolError(f"channel {channel.name}: node ids are not strictly increasing")
    known = allowed[np.minimum(np.searchsorted(allowed, nodes), len(allowed) - 1)] == nodes
    if not np.all(known):
        raise ProtocolError(f"channel {channel.name}: node {nodes[~known][0]} is not the sender's to name")


def encode(
    channel: Channel, step: int, nodes: np.ndarray, rows: torch.Tensor, columns: np.ndarray | None, other: int = 0
) -> bytes:
    """Encode the bytes of a frame before its rows: header, node ids, columns, attachments.

    Args:
        nodes: (m,) strictly increasing ids.
        rows: (m, d), or (1, d) or (d,) on a shared channel and of a sum; only shape and dtype are read.
            On a channel that omits zeros, (m, 0) stands for those.
        columns: (m, len(channel.columns)) float64, of each sender, or None where the channel has none; or the result
            of `with_attachments`.
        other: the node at the other end, where the channel's layout has one.

    Raises:
        ProtocolError: the rows or columns are not what the channel declares.
    """
    are_zeros = channel.omits_zeros and not rows.numel()
    count = 0 if are_zeros else rows_of(channel, len(nodes))
    in_memory = rows.is_contiguous() and rows.is_cpu
    if not in_memory or rows.dtype != channel.wire_dtype or rows.numel() != count * channel.wire_width:
        raise ProtocolError(
            f"channel {channel.name}: rows {tuple(rows.shape)} {rows.dtype} to send,"
            f" declared {(count, channel.wire_width)} {channel.wire_dtype}, contiguous and on the CPU"
        )
    declared = senders_of(channel, len(nodes)), len(channel.columns)
    values = np.empty(0) if columns is None else np.ascontiguousarray(columns, "<f8")
    attached = values.size - declared[0] * declared[1]
    if attached < 0 or (attached and not channel.attached):
        raise ProtocolError(f"channel {channel.name}: columns {values.shape} to send, declared {declared}")
    length = index_bytes(channel, len(nodes)) + 8 * attached + count * channel.row_bytes
    header = Header(channel.number, ZEROS if are_zeros else dtype_code(channel), step, len(nodes), other, length)
    return b"".join((header.pack(), np.asarray(nodes, "<u4").tobytes(), values.ravel().data))


def decode_index(data: bytearray, channel: Channel, nodes: int) -> tuple[np.ndarray, np.ndarray | None]:
    """Decode node ids (m,) uint32 and the columns of each sender, float64 (None without columns), of a frame."""
    ids = np.frombuffer(data, "<u4", nodes)
    if not channel.columns:
        return ids, None
    senders = senders_of(channel, nodes)
    values = np.frombuffer(data, "<f8", senders * len(channel.columns), offset=4 * nodes)
    return ids, values.reshape(senders, len(channel.columns)).copy()  # a copy, because they may lie unaligned


def byte_view(tensor: torch.Tensor) -> memoryview:
    """Return the memory of a contiguous CPU tensor as bytes, to send from and to receive into."""
    return tensor.detach().view(-1).view(torch.uint8).numpy().data
