"""Objects that an owner may refer to, although they belong to the job or to all nodes."""

import gc
import sys
from collections.abc import Collection
from functools import cache
from typing import Any

from torch import Tensor
from torch.utils.data import Dataset

from kuiper._base.tensors import storage_of
from kuiper.boundary.kinds import GENERATORS, is_iterator
from kuiper.boundary.objects import Keys, Objects

_CACHED_FUNCTION = type(cache(int))


class Surroundings:
    """Names such objects for the codec. This base class knows none."""

    def name(self, value: Any) -> tuple[Any, ...] | None:
        """Return nested tuples of numbers and strings from which `find` gets the object; None for any other object."""
        return None

    def find(self, name: tuple[Any, ...]) -> Any:
        """Return the object with a name, or None if it no longer exists."""
        return None

    def shared(self) -> Collection[int]:
        """Return the ids of the objects that other owners can reach too, and that a copy therefore cannot replace."""
        return ()


class Globals:
    """The objects in the global variables of the user's modules. Create it before the first call.

    Attributes:
        initial: those that existed then.
    """

    def __init__(self, modules: Collection[str]) -> None:
        self._modules = modules
        self.initial = self._latest = self._search([])
        self._caches = [each for each in self.initial.opaque.values() if type(each) is _CACHED_FUNCTION]
        self._misses: list[int] = []
        self._settings: dict[int, Objects | None] = {}

    def _search(self, cached: list[Any]) -> Objects:
        roots = {name: sys.modules.get(name) for name in self._modules}
        return Objects({**roots, "(cached)": cached}, modules=self._modules, with_code=True, values="none")

    def constant(self, value: Any) -> Keys | None:
        """Return the path of a dataset, or of settings that a new process would have with the same values."""
        if (path := self.initial.paths.get(id(value))) is None:
            return None
        if id(value) not in self._settings:
            parts = Objects({"": value}, modules=self._modules, values="none")
            has_state = any(isinstance(each, GENERATORS) or is_iterator(each) for each in parts.by_path.values())
            has_state |= any(hasattr(each, "__dict__") for each in parts.opaque.values())
            self._settings[id(value)] = parts if isinstance(value, Dataset) or not (has_state or parts.arrays) else None
        if (settings := self._settings[id(value)]) is None or settings.changes():
            return None
        has_changed = any(id(self.initial.by_path.get(each.path)) in settings.paths for each in self.initial.changes())
        return None if has_changed else path

    def reachable(self) -> Collection[int]:
        """Return the ids of the objects that global variables and `functools.cache` hold now."""
        misses = [each.cache_info().misses for each in self._caches]
        if misses != self._misses or self._latest.changes():
            self._misses, self._latest = misses, self._search(gc.get_referents(*self._caches))
        return self._latest.paths

    def holds_any(self, parts: Collection[Any]) -> bool:
        """Return True if one of some objects is `reachable`, or a tensor that shares its memory."""
        if not set(map(id, parts)).isdisjoint(self.reachable()):
            return True
        memory = {storage_of(each) for each in parts if isinstance(each, Tensor)}
        return any(isinstance(each, Tensor) and storage_of(each) in memory for each in self._latest.arrays.values())
