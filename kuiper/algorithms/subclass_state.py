"""What the user's subclass of an algorithm keeps on `self`, as a part of its checkpoints."""

from __future__ import annotations

import dis
import logging
from collections.abc import Hashable, Iterator
from functools import cache
from types import CodeType, SimpleNamespace
from typing import Any, cast

import numpy as np
import torch

from kuiper.boundary.attributes import Attributes
from kuiper.boundary.state import decode, encode, flatten
from kuiper.errors import JobFailed

log = logging.getLogger(__name__)

ATTRIBUTES = "attributes of the algorithm "
"""Their prefix in a checkpoint."""
_WATCHED_REPLIES = 3


class SubclassState:
    """The attributes that the user's classes have added to an algorithm, or that they assign after `__init__`.

    Attributes:
        nodes: of the role. The attributes may have a row for each, so they are restored only for the same nodes.
    """

    def __init__(self, algorithm: Any) -> None:
        self._algorithm, self.nodes = algorithm, np.empty(0, np.int64)
        self._attributes, self._warned, self._replies = Attributes(self._own()), set[str](), 0

    @property
    def state(self) -> dict[str, torch.Tensor]:
        """The attributes that have changed since the algorithm was built."""
        stored = self._attributes.stored(self._own())
        for name in list(stored):
            try:
                flatten(stored[name], f"self.{name}", strict=True)
            except JobFailed as error:
                del stored[name]
                self._warn_once(name, f"{error.message}, so a resumed run begins without it; {error.remedy}")
        data = encode({"nodes": self.nodes, "attributes": stored})
        return {"tree": torch.frombuffer(data, dtype=torch.uint8)} if stored else {}

    @state.setter
    def state(self, tensors: dict[str, torch.Tensor]) -> None:
        if not tensors:
            return
        stored = decode(bytearray(tensors["tree"].cpu().numpy().data), tensors["tree"].device)
        if not np.array_equal(stored["nodes"], self.nodes):
            self._warn_once("", f"self.{', self.'.join(stored['attributes'])} of other nodes is not inherited")
            return
        self._attributes.load(own := self._own(), stored["attributes"])
        vars(self._algorithm).update(vars(own))

    def note_unsaved_reply(self) -> None:
        """Warn if a worker that writes no checkpoint keeps changing an attribute. A cache changes only at first."""
        self._replies += 1
        if self._replies == 1:
            self._attributes = Attributes(self._own())
        elif self._replies <= _WATCHED_REPLIES and (names := self._attributes.changed(self._own())):
            remedy = "give the class `stateful = True`"
            self._warn_once("", f"its workers change self.{names[0]}, which a resumed run begins without; {remedy}")

    def _own(self) -> SimpleNamespace:
        ours, assigned = _names_in(cast(Hashable, type(self._algorithm)))
        return SimpleNamespace(**{
            name: value
            for name, value in vars(self._algorithm).items()
            if (name in assigned or name not in ours) and not type(value).__module__.startswith("kuiper.")
        })  # fmt: skip

    def _warn_once(self, subject: str, text: str) -> None:
        if subject not in self._warned:
            self._warned.add(subject)
            log.warning("algorithm: %s", text)


@cache
def _names_in(kind: type) -> tuple[set[str], set[str]]:
    """Return the names that kuiper's classes define or assign, and those that the user's assign after `__init__`."""
    ours, assigned = set[str](), set[str]()
    for each in kind.__mro__:
        is_ours = each.__module__.startswith("kuiper.")
        for name, member in vars(each).items():
            code = getattr(getattr(member, "func", member), "__code__", None)
            stored = set(_stored_attributes(code)) if code else set()
            if is_ours:
                ours |= {name, *stored}
            elif name != "__init__":
                assigned |= stored
    return ours, assigned


def _stored_attributes(code: CodeType) -> Iterator[str]:
    yield from (each.argval for each in dis.get_instructions(code) if each.opname == "STORE_ATTR")
    for inner in code.co_consts:
        yield from _stored_attributes(inner) if isinstance(inner, CodeType) else ()
