"""The table of the functions that define a user's method, and of their arguments. Imports no torch."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

TRAIN_STEP, LOCAL_UPDATE, PEER_UPDATE, EVALUATE = "train_step", "local_update", "peer_update", "evaluate"
SERVER_UPDATE, SERVER_MESSAGE, SERVER_SELECT = "server_update", "server_message", "server_select"
PERSONAL_MODEL = "personal_model"
EXCHANGE = "exchange"
"""The argument that numbers the exchanges of a round, from 1."""
_INTEGERS = ("node", "step", "client", "min_rows", "n", "byzantine", EXCHANGE)
"""Arguments for which a default of -1, 0 or 1 is only a placeholder."""


@dataclass(frozen=True)
class Signature:
    """The arguments of one function. It gets an optional one only if it names it, and the spec does not set it.

    Attributes:
        offered: these replace a parameter's default value.
        with_messages: these replace it only in a job with one of the `EXCHANGING` functions.
        if_placeholder: these replace a placeholder, but not a setting that has their name, such as `exchange="ring"`.
        withheld: the reason why the function cannot have an argument that others get, by name.
    """

    positional: tuple[str, ...]
    offered: tuple[str, ...] = ()
    with_messages: tuple[str, ...] = ()
    if_placeholder: tuple[str, ...] = ()
    withheld: Mapping[str, str] = field(default_factory=dict)

    @property
    def optional(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys((*self.offered, *self.with_messages, *self.if_placeholder)))


_OF_NODE = ("local_data", "byzantine")
ON_NODES = {
    TRAIN_STEP: Signature(
        ("model", "batch"),
        offered=("node", "step", "state", "global_model", "label_counts"),
        with_messages=("received",),
        if_placeholder=_OF_NODE,
        withheld={
            "optimizer": "a train_step only returns the loss; name a function that steps under `local_update`",
            "upload": "a train_step is called for each batch; name a function that trains a round under `local_update`",
            EXCHANGE: "a train_step cannot report; name a function that trains a round under `local_update`",
        },
    ),
    LOCAL_UPDATE: Signature(
        ("model", "batches"),
        offered=("node", "step", "state", "global_model", "label_counts", "optimizer"),
        with_messages=("received", "upload"),
        if_placeholder=(*_OF_NODE, EXCHANGE),
    ),
    PEER_UPDATE: Signature(("model", "neighbours"), offered=("node", "step", "state"), if_placeholder=_OF_NODE),
    EVALUATE: Signature(
        ("model", "batches"), with_messages=("node", "state", "received"), if_placeholder=("node", "state", *_OF_NODE)
    ),
    PERSONAL_MODEL: Signature(("model",), offered=("node", "state", "received", "local_data")),
}
ON_SERVER = {
    SERVER_UPDATE: Signature(
        ("model", "clients"), offered=("step", "state", "global_model", "aggregate"), if_placeholder=(EXCHANGE,)
    ),
    SERVER_MESSAGE: Signature(("model",), offered=("client", "step", "state"), if_placeholder=("send", EXCHANGE)),
    SERVER_SELECT: Signature(("available",), offered=("step", "state", "generator", "samples")),
}
FUNCTIONS = ON_NODES | ON_SERVER
STEPS = (TRAIN_STEP, LOCAL_UPDATE)
EXCHANGING = (SERVER_UPDATE, SERVER_MESSAGE, PEER_UPDATE)
"""The functions that write or read messages between nodes."""


def is_placeholder(name: str, default: Any) -> bool:
    """Return True for a default that only stands in for kuiper's argument of this name, such as None."""
    if isinstance(default, bool):
        return name == "byzantine"
    if isinstance(default, int):
        return name in _INTEGERS and abs(default) <= 1
    return default is None or (isinstance(default, tuple | list | dict) and not default)


def in_exchange(purpose: str, exchange: int) -> str:
    """Return the purpose of a function's random draws, which differ between the exchanges of a round."""
    return purpose if exchange == 1 else f"{purpose} in exchange {exchange}"
