"""Channels: the kinds of messages that an algorithm sends, declared before it runs."""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import cached_property

import numpy as np
import torch

from kuiper._base.roles import SERVER, WORKER
from kuiper.compression import Compressor
from kuiper.errors import ProtocolError
from kuiper.link.answer_sizes import AnswerPasses

SHARED, NODE, EDGE, SUM = "shared", "node", "edge", "sum"
"""Layouts of a channel's rows: one row of a sender for all its receivers, in a frame that names the receivers; one
row of each sender, in a frame that names the senders; one row of each edge, in a frame for one receiver; one float64
sum over several senders for one receiver alone, in a frame that names them."""

STEP = "step"
"""Column that a gather adds to the rows of a channel whose newest ones count: the step that each was sent at."""
ATTACHED = "attached"
"""Column (m,) of objects: the bytes (size,) uint8 that travel beside each sender's row."""
UNCOUNTED = "measured by kuiper: "
"""Prefix of the columns that only measure a job. They count as no traffic, and a sender may leave them out."""
PASSES = f"{UNCOUNTED}passes"
"""Column with the work that a node did for its row, as a multiple of `Channel.work`."""


@dataclass(frozen=True)
class Channel:
    """A kind of message; every frame is checked against it.

    Attributes:
        name: for logs and errors.
        number: its id in a frame, 1..65535 (0 is for the mesh's control frames).
        width: floats per row, d.
        sender, receiver: roles of the nodes at the ends of its edges; None for any.
        layout: of its rows: SHARED, NODE, EDGE or SUM.
        dtype: of the rows while they travel; they are rounded to it when sent, and are float32 again when gathered.
            With layout SUM they are rounded to it before they are added.
        compressor: encodes rows when they are sent, and decodes them when they are gathered; not with layout SUM.
        columns: names of the float64 values that travel beside each sender's row.
        reply: a channel of layout EDGE or SUM on which each receiver answers each row; None where nobody has to.
        work: samples that a node processes for one of its rows, of all nodes or (n,) of each; the virtual clock
            charges them.
        charged: True if its bytes count as the algorithm's traffic (an observer's do not).
            Attacks act on charged channels only.
        newest: True if only the newest row of each sender matters, for a gather that does not wait for all: it counts
            for its own step and those before it, and takes the place of one that was not received yet. So nobody
            waits for a receiver that is behind, and nothing piles up for it. Between processes; not with layout EDGE.
        last: the last step at which anything is sent; None where receivers hold back who is ahead.
        asynchronous: True if nodes may be asked for answers to a row of an earlier step than others before them.
        collected: True if its answers are for `Link.collect`, and not for `gather`.
        unit: what one iteration is called, step or round; for logs and errors.
        work_after: samples that a node processes after it has sent a reply, while the reply and the next request
            travel. On the virtual clock, it begins its next reply only after them.
        attached: the most bytes that may travel unchanged beside each row; 0 for none. Each attachment is a multiple of
            8 bytes. They are the column ATTACHED, or `Request.attached` on a channel with a reply.
        check_attached: raises ProtocolError for an attachment from another process that is malformed.
        attached_per_receiver: True if each receiver of a request gets other attached bytes.
        omits_zeros: True if rows that are all zero neither travel nor count. Only for answers with attachments.
        passes: the estimates by which `work` is multiplied, if it varies. The column PASSES corrects them.
        _acknowledged: True if process 0 tells all others when it has gathered a step, see `Group.wait_gathered`.
        _stays_encoded: True if a gather returns the compressor's bytes, for a receiver that decodes them itself.
        _given_up: True if no sender uses its rows again, so that an attack in a simulation need not copy them.
    """

    name: str
    number: int
    width: int
    sender: str | None = WORKER
    receiver: str | None = SERVER
    layout: str = NODE
    dtype: torch.dtype = torch.float32
    compressor: Compressor | None = field(default=None, compare=False)
    columns: tuple[str, ...] = ()
    reply: Channel | None = None
    work: float | np.ndarray = field(default=0.0, compare=False)
    charged: bool = True
    newest: bool = False
    last: int | None = None
    asynchronous: bool = False
    collected: bool = False
    unit: str = "step"
    work_after: float = field(default=0.0, compare=False)
    attached: int = field(default=0, kw_only=True)
    check_attached: Callable[[np.ndarray], object] | None = field(default=None, compare=False, kw_only=True)
    attached_per_receiver: bool = field(default=False, kw_only=True)
    omits_zeros: bool = field(default=False, kw_only=True)
    passes: AnswerPasses | None = field(default=None, compare=False, kw_only=True)
    _acknowledged: bool = field(default=False, repr=False)
    _stays_encoded: bool = field(default=False, repr=False)
    _given_up: bool = field(default=False, repr=False, kw_only=True)

    def __post_init__(self) -> None:
        if self.compressor is not None and (self.layout == SUM or self.dtype != torch.float32):
            what = "partial sums" if self.layout == SUM else f"rows of {self.dtype}"
            raise ValueError(f"channel {self.name}: a compressor takes single rows of float32, and these are {what}")

    def work_of(self, nodes: np.ndarray) -> np.ndarray:
        """Return the samples (k,) that each of these nodes processes for a row."""
        work = np.asarray(self.work)
        work = work[nodes] if work.ndim else work.repeat(len(nodes))
        return work if self.passes is None else work * self.passes.of(nodes)

    def with_passes(self, passes: AnswerPasses | None) -> Channel:
        """Return this channel for answers that report their work; unchanged for None."""
        return self if passes is None else replace(self, columns=(*self.columns, PASSES), passes=passes)

    @property
    def wire_dtype(self) -> torch.dtype:
        """The dtype of what a frame holds."""
        if self.compressor is not None:
            return torch.uint8
        return torch.float64 if self.layout == SUM else self.dtype

    @property
    def wire_width(self) -> int:
        """Elements of a row in a frame: its values, or the bytes that a compressor makes of them."""
        return self.width if self.compressor is None else self.compressor.row_bytes(self.width)

    @cached_property
    def uncounted(self) -> tuple[str, ...]:
        return tuple(name for name in self.columns if name.startswith(UNCOUNTED))

    @cached_property
    def row_bytes(self) -> int:
        return self.wire_width * self.wire_dtype.itemsize

    def encoded(self, rows: torch.Tensor, senders: np.ndarray, step: int) -> torch.Tensor:
        """Return rows (k, d) as frames hold them, (k, wire_width).

        Raises:
            ProtocolError: the rows, or what the compressor makes of them, are not what the channel declares.
        """
        self._check(rows, 1 if self.layout == SUM else len(senders))
        if self.compressor is None:
            return rows.to(self.wire_dtype)
        rows = rows.to(self.compressor.device_for(rows.device), torch.float32)
        encoded, declared = self.compressor.encode(rows.contiguous(), senders, step), (len(rows), self.wire_width)
        if encoded.shape != declared or encoded.dtype != torch.uint8:
            raise ProtocolError(
                f"channel {self.name}: the compressor returned {tuple(encoded.shape)} {encoded.dtype}, "
                f"and declares {declared} torch.uint8",
                "make its `encode` return `row_bytes(width)` bytes per message",
            )
        return encoded

    def _check(self, rows: torch.Tensor, count: int) -> None:
        """Raise ProtocolError unless these are `count` messages of the declared width, by which bytes are counted."""
        if rows.shape != (count, self.width):
            raise ProtocolError(
                f"channel {self.name}: messages of shape {tuple(rows.shape)} are to be sent, "
                f"and the channel declares {(count, self.width)}",
                f"send {self.width} values per message, or change the `width` of this channel in your algorithm",
            )

    def decoded(
        self, rows: torch.Tensor, senders: np.ndarray, steps: int | np.ndarray, device: torch.device
    ) -> torch.Tensor:
        """Return rows of frames (k, wire_width) as they are gathered: (k, d) float32, or float64 with layout SUM.

        Args:
            steps: at which the rows were sent; (k,) where these differ.
        """
        if self.compressor is None:
            return rows.to(device, torch.float64 if self.layout == SUM else torch.float32)
        rows = rows.to(self.compressor.device_for(device))
        if self._stays_encoded:
            return rows
        if not isinstance(steps, np.ndarray):
            return self.compressor.decode(rows, senders, steps, self.width).to(device)
        made = torch.empty(len(rows), self.width, device=device)
        for step in np.unique(steps):
            index = np.flatnonzero(steps == step)
            of_step = rows[torch.from_numpy(index)]
            made[torch.from_numpy(index).to(device)] = self.decoded(of_step, senders[index], int(step), device)
        return made

    @property
    def to_one(self) -> bool:
        """True if rows are made for one receiver alone."""
        return self.layout in (EDGE, SUM)

    @property
    def shared(self) -> bool:
        return self.layout == SHARED

    @property
    def among_equals(self) -> bool:
        """True if senders and receivers have one role: a receiver has a row of its own."""
        return self.sender == self.receiver
