"""The delivery of the server's messages to the user's functions at a node, and the collection of their uploads."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Any

import numpy as np
import torch
from torch import nn

from kuiper._base.scoped import assigned
from kuiper.boundary.messages import EMPTY, pack, unpack
from kuiper.errors import JobFailed


def packed_message(message: Any) -> np.ndarray:
    """Return a result of `server_message` as bytes."""
    if not isinstance(message, Mapping):
        raise JobFailed(
            f"it returns a {type(message).__name__}",
            "return a dict, which may be {}; to give clients other weights, take `send` and fill it",
            key="server_message",
        )
    return pack({"message": message}, "server_message")


class NodeMessages:
    """Gives the user's functions at a node their `received`, and collects their `upload`.

    Args:
        first: returns the first round's message for the initial module. Trial calls receive it.

    Attributes:
        exchanges: their number in a round. It is set before the trial.
        exchange: the one that nodes answer now. Trial calls answer the first.
        from_server: returns a node's message in this process, as bytes, if none has arrived for it.
        per_client: True if each client gets a message of its own.
        read_in_scoring: True if the score of a node depends on its id, its state or its message.
        is_first: True while scores use the messages of the first round.
        trial_upload: the bytes of the first trial call's upload, which are the same in every process.
        read_statistics: the BatchNorm layers without running statistics that the first message has run in eval mode.
        scored: the node whose score is being computed; None for the server's model.
        stand_in: returns the `local_data` of calls that belong to no node.
    """

    def __init__(self, first: Callable[[nn.Module], Any] | None = None) -> None:
        self._first, self.is_first = first, True
        self.exchanges = self.exchange = 1
        self.trial_upload: int | None = None
        self.from_server: Callable[[int], np.ndarray] | None = None
        self.per_client = self.read_in_scoring = False
        self.read_statistics: set[str] = set()
        self.scored: int | None = None
        self.stand_in: Callable[[], Any] = tuple
        self.device = torch.device("cpu")
        self._arrived: Mapping[int, np.ndarray] = {}
        self._uploads: dict[int, np.ndarray] = {}

    @property
    def is_report(self) -> bool:
        """True before the last exchange of a round. Changes to the weights are then discarded."""
        return self.exchange < self.exchanges

    def start(self, module: nn.Module) -> None:
        """Compute the message for trial calls from the untrained module, unless that is done."""
        self.device = next(module.parameters()).device
        if self._first is not None and self.from_server is None:
            packed = packed_message(self._first(module))
            self.from_server = lambda node: packed

    def received(self, node: int) -> dict[Any, Any]:
        """Return a copy of a node's message."""
        packed = self._arrived.get(node)
        if packed is None:
            packed = EMPTY if self.from_server is None else self.from_server(node)
        return unpack(packed, self.device).get("message", {})

    def keep(self, arrived: Mapping[int, np.ndarray], is_first: bool) -> None:
        """Take the messages with which nodes are scored."""
        self._arrived, self.is_first = arrived, is_first

    def send(self, node: int, upload: dict[Any, Any]) -> None:
        """Take a node's upload. It is dropped outside `training`, for example when the node fine-tunes."""
        if node in self._uploads:
            self._uploads[node] = pack({"upload": upload}, "local_update")
        elif self.trial_upload is None:
            self.trial_upload = len(pack({"upload": upload}, "local_update"))

    def lend(self, nodes: Sequence[int]) -> tuple[Any, ...]:
        """Return what a forked copy needs to train or score some nodes."""
        arrived = {node: self._arrived[node] for node in nodes if node in self._arrived}
        if self.from_server is not None and self.read_in_scoring:
            arrived |= {node: self.from_server(node) for node in nodes if node not in arrived}
        uploads = {node: self._uploads[node] for node in nodes if node in self._uploads}
        return arrived, uploads, self.is_first, self.scored, self.exchange, self.from_server is not None

    def borrow(self, lent: tuple[Any, ...]) -> None:
        """In such a copy, continue from the result of `lend`. Asking for any other message raises KeyError."""
        self._arrived, self._uploads, self.is_first, self.scored, self.exchange, has_server = lent
        self.from_server = self._arrived.__getitem__ if has_server else None

    def give_back(self) -> dict[int, np.ndarray]:
        """In such a copy, return the uploads."""
        return self._uploads

    def take_back(self, uploads: dict[int, np.ndarray]) -> None:
        self._uploads |= uploads

    @contextmanager
    def training(self, nodes: np.ndarray, arrived: Mapping[int, np.ndarray] | None) -> Iterator[dict[int, np.ndarray]]:
        """Let nodes (k,) train on their messages in a `with` block. Yield the bytes of their uploads, by node."""
        self._uploads = dict.fromkeys(nodes.tolist(), EMPTY)
        self._arrived = arrived or dict(self._uploads)
        try:
            yield self._uploads
        finally:
            self._arrived, self._uploads = {}, {}

    def scoring(self, node: int) -> AbstractContextManager[None]:
        """Make the evaluations in a `with` block those of one node."""
        return assigned(self, scored=node)
