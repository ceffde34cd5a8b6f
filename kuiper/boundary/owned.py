"""Objects that have one owner, such as a server's. They stay in place between calls, and extra calls get copies."""

import copy
import gc
from collections.abc import Collection, Iterable, Mapping
from types import CellType, FunctionType
from typing import Any

import torch
from torch import Tensor, nn

from kuiper._base.tensors import storage_of
from kuiper.boundary.closures import IMMUTABLE, with_closures
from kuiper.boundary.codec.lost import Lost
from kuiper.boundary.codec.reading import load, scheduled_step
from kuiper.boundary.codec.surroundings import Surroundings
from kuiper.boundary.codec.writing import Stored, store
from kuiper.boundary.fingerprints import fingerprint
from kuiper.boundary.kinds import is_logger, is_users_module
from kuiper.boundary.links import find_links, restore_links
from kuiper.boundary.objects import MODEL, Change, Keys, Objects

SELF, ARGUMENTS = "self", "arguments"


class Owned(Surroundings):
    """Finds and stores the changes since construction, without a copy of any tensor.

    Args:
        roots: any of an instance under SELF, a function's arguments under ARGUMENTS, and a module under MODEL.
        modules, skipped: see `Objects`.
        state: the owner's `state`. The caller stores it, and loads it in place before `load`.
        owns_model: False if another owner stores the changes to the module.
    """

    def __init__(
        self,
        roots: Mapping[str, Any],
        modules: Collection[str],
        skipped: Iterable[Any] = (),
        state: dict[Any, Any] | None = None,
        owns_model: bool = True,
    ) -> None:
        self.objects = objects = Objects(roots, roots.get(MODEL), modules, skipped=skipped, values="checksum")
        self._state, self._owns_model = {} if state is None else state, owns_model
        self._opaque = {
            path: fingerprint(each, set()) for path, each in objects.opaque.items() if self._is_needed(path)
        }

    def _is_needed(self, path: Keys) -> bool:
        """Return True for a part of the instance. What a layer keeps is usually only left from its last call."""
        holders = (self.objects.by_path.get(path[:length]) for length in range(2, len(path) + 1))
        return path[0] == SELF and not any(isinstance(each, nn.Module) for each in holders)

    def name(self, value: Any) -> tuple[Any, ...] | None:
        return ("state",) if value is self._state else None

    def find(self, name: tuple[Any, ...]) -> Any:
        return self._state

    def links(self) -> list[Change]:
        """Return the parts of `state` that the objects also hold."""
        return find_links(self._state, self.objects, self.objects.roots.values()) if self._state else []

    def store(self) -> tuple[Stored | None, dict[str, str]]:
        """Return the stored changes or None, and a message for each attribute that a resumed run would lack."""
        changes = [each for each in self.objects.changes() if self._owns_model or each.path[0] != MODEL]
        changes += self.links()
        stored = store(changes, self.objects, self)
        needed = {each.name for each in changes if self._is_needed(each.path)}
        lost = {name: kind for name, kind in stored["lost"].items() if name in needed}
        for path, before in self._opaque.items():
            if fingerprint(value := self.objects.opaque[path], set()) != before:
                lost[Change(path, None, None).name] = type(value).__name__
        messages = {name: f"{name} holds a {kind}, which cannot be stored" for name, kind in lost.items()}
        return stored if changes else None, messages

    def load(self, stored: Stored, skips_lost: bool = False) -> None:
        """Apply stored changes. With `skips_lost`, an attribute that was not stored keeps its initial value."""
        changes = load(stored, self.objects, self)
        restore_links(self._state, changes)
        self.objects.redo(each for each in changes if not (skips_lost and isinstance(each.value, Lost)))


def copy_objects(root: Any, modules: Collection[str], shared: Iterable[Any] = (), copies_opaque: bool = True) -> Any:
    """Return a deep copy that also has its own closures, and all attributes of its optimizers.

    Args:
        shared: objects that are not copied. Nor are the views of tensors among them.
        copies_opaque: False to share the objects that kuiper cannot describe, such as files and large datasets.
    """
    memo = {id(each): each for each in shared}
    storages = {storage_of(each) for each in memo.values() if isinstance(each, Tensor)} - {0}
    objects = Objects({SELF: root}, modules=modules, skipped=memo.values(), values="none")
    memo |= {id(each): each for each in objects.opaque.values() if not copies_opaque or _is_uncopyable(each)}
    found = objects.by_path.values()
    memo |= {id(each): each for each in found if isinstance(each, Tensor) and storage_of(each) in storages}
    cells = [each for each in found if type(each) is CellType]
    optimizers = [each for each in found if isinstance(each, torch.optim.Optimizer)]
    memo |= {id(each): CellType() for each in cells} | {id(each): object.__new__(type(each)) for each in optimizers}
    functions: dict[int, Any] = {}
    for each in found:
        if type(each) is FunctionType and each.__closure__ and is_users_module(each.__module__, modules):
            closure = tuple(memo.get(id(cell), cell) for cell in each.__closure__)
            function = FunctionType(each.__code__, each.__globals__, None, each.__defaults__, closure)
            function.__kwdefaults__, function.__dict__ = each.__kwdefaults__, dict(vars(each))
            functions[id(each)] = function
        elif isinstance(each, Tensor) and not each.is_leaf:
            memo[id(each)] = each.detach().clone()
    for optimizer in optimizers:
        if hasattr(step := vars(optimizer).get("step"), "_wrapped_by_lr_sched"):
            functions[id(step)] = scheduled_step(memo[id(optimizer)])
        vars(memo[id(optimizer)]).update(copy.deepcopy(vars(optimizer), memo))
    known = {id(each): each for each in found if not issubclass(type(each), IMMUTABLE)} | functions
    known |= {key: each for key, each in memo.items() if key == id(each)}
    for cell in cells:
        for contents in gc.get_referents(cell):
            memo[id(cell)].cell_contents = with_closures(copy.deepcopy(contents, memo), known)
    copied = copy.deepcopy(root, memo)
    return with_closures(copied, known) if functions else copied


def _is_uncopyable(value: Any) -> bool:
    """Return True for a file, a lock, a logger or an imported module."""
    return type(value).__module__ in ("_io", "_thread") or is_logger(type(value)) or type(value) is type(copy)
