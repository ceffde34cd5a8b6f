"""Attachments of any size arrive unchanged. A malformed or oversized one ends its sender, and takes no memory."""

import json
import random
import socket
import sys
import tracemalloc
from collections import Counter
from dataclasses import replace

import numpy as np
import pytest
import torch

from kuiper._base.roles import SERVER, WORKER
from kuiper.boundary import messages
from kuiper.errors import ProtocolError
from kuiper.link.channel import ATTACHED, EDGE, SHARED, Channel
from kuiper.link.placement import Placement
from kuiper.link.transport import wire
from kuiper.link.transport.attendance import Attendance
from kuiper.link.transport.inbox import Inbox
from kuiper.link.transport.mesh.peers import Mesh
from kuiper.link.transport.mesh.stream import Peer, Receiver

CPU, NODES, NAMES = torch.device("cpu"), np.arange(2), ["ps", "worker_1"]
PLACEMENT = Placement((np.array([2]), NODES), (SERVER, WORKER))
UPDATE = Channel("update", 2, 3, layout=EDGE, columns=("loss",), attached=messages.MAX_BYTES, check_attached=messages.check)
TREE = {3: torch.arange(6.0).view(2, 3).T, "more": [np.arange(3, dtype=np.int16), (1.5, None, "ä", np.float32(2))], "counts": Counter({np.int64(1): 2})}


def frame(*attachments):
    rows = torch.ones(2, 3)
    return wire.encode(UPDATE, 1, NODES, rows, wire.with_attachments(np.ones((2, 1)), attachments), 2) + wire.byte_view(rows)


def deliver(data):
    """Pass bytes through the mesh's receiver. Return why the stream ended, and the attachments that it accepted."""
    inbox = Inbox(0, Attendance(PLACEMENT, NAMES), [UPDATE])
    (mailbox := inbox.mailbox(UPDATE, 2)).ask(1, NODES)
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.sendall(data)
        ours.shutdown(socket.SHUT_WR)
        reason = Receiver(Peer(Mesh(0, NAMES, [UPDATE], PLACEMENT, inbox, "run", None), 1, theirs, theirs), theirs).read()
    senders, frames = mailbox.arrivals(1)
    return reason, list(mailbox.take(1, senders[frames > 0]).columns[ATTACHED])


def with_outline(outline):
    text = (outline if isinstance(outline, str) else json.dumps(["dict", "upload", ["dict", "a", outline]])).encode()
    return np.frombuffer(bytearray(len(text).to_bytes(8, "little") + text + bytes(-len(text) % 8)), np.uint8)


@pytest.mark.parametrize("omits_zeros", [True, False])
def test_rows_of_zeros_arrive_without_their_bytes_only_where_the_channel_allows_it(omits_zeros):
    channel = replace(UPDATE, omits_zeros=omits_zeros)
    data = wire.encode(replace(UPDATE, omits_zeros=True), 1, NODES, torch.zeros(2, 0), np.ones((2, 1)), 2)
    inbox = Inbox(0, Attendance(PLACEMENT, NAMES), [channel])
    (mailbox := inbox.mailbox(channel, 2)).ask(1, NODES)
    mailbox._slot(1).rows.fill_(7)
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.sendall(data)
        ours.shutdown(socket.SHUT_WR)
        Receiver(Peer(Mesh(0, NAMES, [channel], PLACEMENT, inbox, "run", None), 1, theirs, theirs), theirs).read()
    senders, frames = mailbox.arrivals(1)
    assert mailbox.take(1, senders[frames > 0]).rows.tolist() == [[0, 0, 0]] * 2 * omits_zeros
    assert len(data) == wire.frame_bytes(UPDATE, 2) - 24 and inbox.traffic.take()["bytes_in"] == len(data) * omits_zeros


def test_a_tree_arrives_beside_an_empty_message_and_a_frame_without_any_is_no_longer():
    _, (first, second) = deliver(frame(messages.EMPTY, messages.pack({"upload": TREE}, "")))
    assert messages.unpack(first, CPU) == {} and repr(messages.unpack(second, CPU)) == repr({"upload": TREE})
    assert len(frame(messages.EMPTY, messages.EMPTY)) == wire.frame_bytes(replace(UPDATE, attached=0), 2)


@pytest.mark.parametrize("per_receiver", [False, True])
def test_a_request_has_one_attachment_or_one_for_each_receiver(per_receiver):
    channel = Channel("model", 1, 0, layout=SHARED, attached=16, attached_per_receiver=per_receiver)
    sent = [np.resize(np.array([1, 0, 0, 0, 0, 0, 0xF0, 0x7F], np.uint8), size) for size in (16, 8)][: 1 + per_receiver]  # a signalling NaN
    data = wire.encode(channel, 1, NODES, torch.empty(0), wire.with_attachments(None, sent), other=2)
    header = wire.unpack(data[: wire.HEADER_BYTES])
    attached = np.frombuffer(data[-wire.announced_attachments(header, channel) :], np.uint8)
    assert [each.tobytes() for each in wire.decode_attachments(attached, channel, 2)] == [each.tobytes() for each in sent]
    for length in (0, header.length - 1, header.length + 16, 1 << 60):
        with pytest.raises(ProtocolError, match="bytes announced"):
            wire.check(header._replace(length=length), channel, NODES, np.array([2]))


@pytest.mark.parametrize("outline", [
    ["cpu", "float32", [1 << 40]], ["cpu", "float32", [-1]], ["cpu", "float32", [0, 1 << 47, 1 << 47]], ["cpu", "float32", [1] * 99],
    ["cpu", "object", []], ["numpy", "bfloat16", [0]], ["scalar", "O", 1], ["scalar", "int8", 1e400], ["namedtuple", ["a", "b"], 1],
    ["dict", 1], ["dict", ["list"], 1], ["dict", 1 << 70, 1], ["Size", "a"], [], {"a": 1}, "[1", '["list"]', '["dict","upload",3]',
    pytest.param(json.loads('["list",' * 40 + "1" + "]" * 40), id="deep"),
    pytest.param("[" + "[]," * 300_000 + "[]]", id="many"), pytest.param('"' + "a" * (1 << 24) + '"', id="long"),
])
def test_a_malformed_outline_is_refused_before_it_takes_memory(outline):
    data = with_outline(outline)
    tracemalloc.start()
    try:
        with pytest.raises(ProtocolError):
            messages.unpack(data, CPU)
        assert tracemalloc.get_traced_memory()[1] < 2 << 20
    finally:
        tracemalloc.stop()


def test_an_outline_that_exhausts_the_stack_is_refused():
    """From Python 3.14 the parser goes as deep as the C stack allows, so only MAX_ENTRIES bounds the lists that it makes."""
    depth = 100_000
    data = with_outline("[" * depth)
    tracemalloc.start()
    try:
        with pytest.raises(ProtocolError, match="malformed outline"):
            messages.unpack(data, CPU)
        assert tracemalloc.get_traced_memory()[1] < 2 * depth * sys.getsizeof([])
    finally:
        tracemalloc.stop()


def test_a_mutated_frame_ends_its_sender_or_holds_messages_that_decode():
    true, generator, ends = frame(*[messages.pack({"upload": TREE}, "")] * 2), random.Random(0), Counter()
    for _ in range(1500):
        data = bytearray(true)
        for _ in range(generator.randint(1, 2)):
            data[generator.randrange(24, len(data))] = generator.choice((generator.randrange(256), *b'0129[],"'))
        reason, accepted = deliver(data)
        assert all(isinstance(part, dict) for each in accepted for part in messages.unpack(each, CPU).values())
        assert accepted or reason.startswith(("broke the protocol", "was cut off")), reason
        ends["accepted" if accepted else "outline" if "a message" in reason else "frame"] += 1
    assert min(ends[end] for end in ("accepted", "outline", "frame")) > 30, ends
