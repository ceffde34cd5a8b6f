"""What the user's subclass of an algorithm keeps on `self`, as a part of its checkpoints."""

import sys
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

import numpy as np
import torch

from kuiper._base.score.undefined import warn_once
from kuiper.boundary.codec.lost import MAKE_STORABLE
from kuiper.boundary.fingerprints import Attributes
from kuiper.boundary.old_instances import load_instance
from kuiper.boundary.owned import SELF, Owned
from kuiper.boundary.state import decode, encode

ATTRIBUTES = "attributes of the algorithm "
"""Their prefix in a checkpoint."""
_WATCHED_REPLIES = 3


@dataclass
class _Assignments:
    """The attributes of one algorithm, by whose code has assigned them.

    Attributes:
        by_kuiper, by_user: the names. During `__init__` the last assignment decides. Later, any of the user's does.
    """

    by_kuiper: set[str] = field(default_factory=set)
    by_user: set[str] = field(default_factory=set)
    is_built: bool = False


def _assignments(algorithm: Any) -> _Assignments:
    found: _Assignments = vars(algorithm).setdefault("_kuiper_assignments", _Assignments())
    return found


def track_assignments(subclass: Any) -> None:
    """Make the instances of a user's subclass record whether kuiper or the user assigns each attribute."""
    assign = subclass.__setattr__

    def __setattr__(self: Any, name: str, value: Any) -> None:
        frame, names = sys._getframe(1), _assignments(self)
        while frame.f_code.co_name == "__setattr__" and frame.f_back:
            frame = frame.f_back
        is_kuiper = frame.f_globals.get("__name__", "").startswith("kuiper.")
        (names.by_kuiper if is_kuiper else names.by_user).add(name)
        if is_kuiper and not names.is_built:
            names.by_user.discard(name)
        assign(self, name, value)

    subclass.__setattr__ = __setattr__


class SubclassState:
    """The attributes of an algorithm that the user's code has added or assigned.

    Attributes:
        nodes: of the role. The attributes may have a row for each, so they are restored only for the same nodes.
    """

    def __init__(self, algorithm: Any) -> None:
        self._algorithm, self.nodes = algorithm, np.empty(0, np.int64)
        self._names = _assignments(algorithm)
        self._names.is_built = True
        for kind in type(algorithm).__mro__:  # A cached property stores its value without an assignment.
            self._names.by_kuiper.update(vars(kind) if kind.__module__.startswith("kuiper.") else ())
        self._attributes, self._replies = Attributes(self._own()), 0
        self._tracked = self._own()
        self._owned = Owned({SELF: self._tracked}, [type(algorithm).__module__], skipped=[algorithm])

    @property
    def state(self) -> dict[str, torch.Tensor]:
        """The attributes that have changed since the algorithm was built."""
        stored, lost = self._update_tracked().store()
        missing = {name: f"{text}, so a resumed run begins without it; {MAKE_STORABLE}" for name, text in lost.items()}
        if missing and not self._algorithm.job.checkpoints.timer.is_optional:  # Otherwise only a resumed run warns.
            for name, text in missing.items():
                self._warn_once(name, text)
        names = self._attributes.changed(self._tracked)
        data = encode({"nodes": self.nodes, "attributes": names, "objects": stored, "missing": missing})
        return {"tree": torch.frombuffer(data, dtype=torch.uint8)} if stored or missing else {}

    @state.setter
    def state(self, tensors: dict[str, torch.Tensor]) -> None:
        if not tensors:
            return
        stored = decode(bytearray(tensors["tree"].cpu().numpy().data), tensors["tree"].device)
        for name, text in stored.get("missing", {}).items():
            self._warn_once(name, text)
        if stored["attributes"] and not np.array_equal(stored["nodes"], self.nodes):
            self._warn_once("", f"self.{', self.'.join(stored['attributes'])} of other nodes is not inherited")
            return
        owned = self._update_tracked()
        if "objects" not in stored:
            load_instance(self._tracked, stored["attributes"])
        elif stored["objects"]:
            owned.load(stored["objects"], skips_lost=True)
        vars(self._algorithm).update(vars(self._tracked))
        self._names.by_user.update(vars(self._tracked))

    def _update_tracked(self) -> Owned:
        vars(self._tracked).clear()
        vars(self._tracked).update(vars(self._own()))
        return self._owned

    def note_unsaved_reply(self) -> None:
        """Warn if a worker that writes no checkpoint keeps changing an attribute. A cache changes only at first."""
        self._replies += 1
        if self._replies == 1:
            self._attributes = Attributes(self._own())
        elif self._replies <= _WATCHED_REPLIES and (names := self._attributes.changed(self._own())):
            remedy = "give the class `stateful = True`"
            self._warn_once("", f"its workers change self.{names[0]}, which a resumed run begins without; {remedy}")

    def _own(self) -> SimpleNamespace:
        ours, assigned = self._names.by_kuiper, self._names.by_user
        return SimpleNamespace(**{
            name: value
            for name, value in vars(self._algorithm).items()
            if (name in assigned or name not in ours) and not type(value).__module__.startswith("kuiper.")
        })  # fmt: skip

    def _warn_once(self, subject: str, text: str) -> None:
        warn_once(self, subject, f"algorithm: {text}")
