"""Calls of the user's functions and classes, with the arguments that their signatures name."""

import copy
import inspect
import logging
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from functools import cached_property, partial
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils._pytree import tree_map_only

from kuiper import random
from kuiper._base.scoped import pushed
from kuiper._base.signatures import signature
from kuiper._base.tensors import storage_of
from kuiper._base.user_code import call_user
from kuiper.boundary.fingerprints import Attributes, attributes_of
from kuiper.boundary.functions import is_placeholder
from kuiper.boundary.guard import SAMPLE_EVERY, is_sampled
from kuiper.boundary.objects import MODEL, Change, Objects
from kuiper.boundary.old_instances import load_instance
from kuiper.boundary.owned import ARGUMENTS, SELF, Owned, copy_objects
from kuiper.boundary.places import StateDict
from kuiper.boundary.seeding import global_states, seeded
from kuiper.boundary.state import decode, encode, from_tensors, replace_tensors, to_tensors, unshare
from kuiper.errors import JobFailed

log = logging.getLogger(__name__)

_SELF, _OBJECTS = "(self)", "(objects)"
"""The names under which a checkpoint holds the `state_dict()` of an instance, and the changes to all other objects."""
_draw_notes: list[list[str]] = []
Undoing = Callable[[], AbstractContextManager[Any]]
_undoing: dict[str, Undoing] = {}


class UserFunction:
    """A function of the user's, or an instance of a callable class.

    Args:
        key: the spec key that names it.
        target: with the spec's keyword arguments. Those of a class go to its constructor.
        offered: names of the arguments that it gets if its signature has them and the spec does not set them.
        seed: of the job.
        if_placeholder: more such names, which it only gets if they have no default or a placeholder, such as None.
        passed: the number of arguments that it gets by position, whatever their names.
        always: names of the arguments that it gets in any case.
        shared: the remedy for an instance that changes, if several nodes call this one; "" if it has one owner.

    Attributes:
        takes: the names of the arguments that it gets.
        left_out: the names of `if_placeholder` that it has and does not get.
        function: the function with the spec's arguments, or the instance.
        values: its `state` in `call_with_state`.
    """

    def __init__(
        self,
        key: str,
        target: partial[Any],
        offered: Collection[str] = (),
        seed: int = 0,
        *,
        if_placeholder: Collection[str] = (),
        passed: int = 0,
        always: Collection[str] = (),
        shared: str = "",
    ) -> None:
        self.key, self._shared, self._calls = key, shared, 0
        self.__name__ = getattr(target.func, "__name__", key)
        self.values: dict[Any, Any] = {}
        self._attributes: Attributes | None = None
        self._owned: Owned | None = None
        self._modules, self._always = [getattr(target.func, "__module__", "")], always
        if is_callable_class(target.func):
            with seeded(int(random.keys(seed, f"instance of {key}")), gpu=True):
                self.function: Callable[..., Any] = call_user(key, target)
            self._attributes, self._args, given = Attributes(self.function), (), {}
        else:
            self.function, self._args, given = partial(target.func, **target.keywords), target.args, target.keywords
        named = {each.name: each for each in self._parameters()} if offered or if_placeholder else {}
        self._written = set(given)
        unset = self.unset_after(passed).intersection(if_placeholder) if if_placeholder else ()
        self.takes = frozenset(name for name in (*offered, *unset) if name in named and name not in given)
        self._overwritten = {name: named[name].default for name in self.takes if _is_setting(name, named[name].default)}
        self.takes |= frozenset(always)
        self.left_out = [name for name in if_placeholder if name in named and name not in self.takes]

    def __call__(self, *args: Any, **offered: Any) -> Any:
        """Do `call` and `require_unchanged`."""
        result = self.call(*args, **offered)
        self.require_unchanged()
        return result

    def call(self, *args: Any, **offered: Any) -> Any:
        """Call it with those of the offered values that it takes. The caller has seeded the global generators."""
        given = {name: offered[name] for name in self.takes if name in offered}
        for name in self._overwritten.keys() & given.keys() if self._overwritten else ():
            message = "%s: kuiper passes its own `%s`, so %s=%r has no effect; rename the parameter if it is a setting"
            log.warning(message, self.key, name, name, self._overwritten.pop(name))
        if self.key not in _undoing:
            return call_user(self.key, self.function, *args, *self._args, **given)
        with _undoing[self.key]():  # The result may be a tensor that is about to be restored.
            return replace_tensors(call_user(self.key, self.function, *args, *self._args, **given), Tensor.clone)

    def required_after(self, positional: int) -> set[str]:
        """Return the parameters that have no default or value in the spec, except for the first `positional` ones."""
        return {each.name for each in self._parameters()[positional:] if each.default is each.empty}

    def unset_after(self, positional: int) -> set[str]:
        """Return those of `required_after`, and the parameters whose default is a placeholder."""
        later = (each for each in self._parameters()[positional:] if each.name not in self._written)
        return {each.name for each in later if each.default is each.empty or is_placeholder(each.name, each.default)}

    def _parameters(self) -> list[inspect.Parameter]:
        called = self.function.forward if isinstance(self.function, nn.Module) else self.function
        return list(signature(called).parameters.values())

    def changed_attributes(self) -> list[str]:
        """Return the names of the attributes that differ from those of a new instance."""
        return [] if self._attributes is None else self._attributes.changed(self.function)

    def require_unchanged(self, undone: Objects | None = None) -> None:
        """Raise JobFailed if an instance that nodes share has changed.

        Args:
            undone: a snapshot with the instance under `key`, which has just compared and restored its NumPy arrays.
        """
        if self._shared and self._attributes is not None:
            self._calls += 1
            known = undone.saved_fingerprint if undone else None
            # The first calls compare all values, since a write through `.data` leaves the version counter as it is.
            is_due = is_sampled(self._calls) and (
                self._calls <= SAMPLE_EVERY or self._attributes.is_touched(self.function, known)
            )
            if is_due and (names := self._attributes.changed(self.function, known)):
                remedy = f"set attributes only in __init__; {self._shared}"
                if undone:
                    prefix = f"{self.key}.{names[0]}."
                    parts = [path for path in undone.by_path if f"{Change(path, None, None).name}.".startswith(prefix)]
                    if undone.opaque.keys().isdisjoint(parts):  # Then only its size can have hidden the change.
                        undone.require_copied(parts)
                    else:
                        remedy = f"create self.{names[0]} in the first call, not in __init__, so that each node has one"
                message = f"it changed self.{names[0]}, which would carry over to unrelated calls of this one instance"
                raise JobFailed(message, remedy, key=self.key)

    def call_seeded(self, draws: int, /, *args: Any, **offered: Any) -> Any:
        """Call it with the global generators seeded by a key of `kuiper.random.keys`, and restore them afterwards.

        If the first argument is a tensor on a GPU, the tensors of the result are moved there.
        """
        with seeded(draws, gpu=True):
            before = _generator_states() if _draw_notes else None
            result = self(*args, **offered)
            for keys in _draw_notes if before and _generator_states() != before else ():
                keys.append(self.key)
        if args and isinstance(args[0], Tensor) and not args[0].is_cpu:
            return tree_map_only(Tensor, lambda each: each.to(args[0].device), result)
        return result

    def call_with_state(self, draws: int, /, *args: Any, **offered: Any) -> Any:
        """Do `call_seeded` with `values` as its `state`. That shares no memory with the arguments or the result."""
        result = self.call_seeded(draws, *args, **offered, state=self.values)
        if not (self.values or self.has_objects):
            return result
        lent = {storage_of(each) for each in (*args, *offered.values()) if isinstance(each, Tensor)}
        unshare(self._kept(), lent)
        return replace_tensors(result, lambda each: each.detach().clone())

    def _kept(self) -> list[Any]:
        return [self.values, getattr(self.function, "__dict__", {}) if self._attributes else self._arguments()]

    def _arguments(self) -> dict[str, Any]:
        """Return the spec's arguments of a function, without those that each call replaces."""
        keywords = self.function.keywords if isinstance(self.function, partial) else {}
        return {name: each for name, each in keywords.items() if name not in self._always}

    @cached_property
    def has_objects(self) -> bool:
        """True for an instance, and for a function with an argument that a call could change."""
        found = Objects(self._arguments(), modules=self._modules, values="none")
        return bool(self._attributes or found.places or found.arrays)

    def split_by_storage(self) -> tuple[list[Any], list[Any]]:
        """Return the instance if `state` holds all its changes or fails, and its parts for which that is not known."""
        if self._attributes is None or _saves_itself(self.function):
            return [], []
        objects = Objects({SELF: self.function}, modules=self._modules, values="checksum")
        saving_themselves = [each.live for each in objects.places.values() if isinstance(each, StateDict)]
        return [self.function], [*objects.opaque.values(), *saving_themselves]

    def own(
        self, model: nn.Module | None = None, values: dict[Any, Any] | None = None, owns_model: bool = True
    ) -> Owned:
        """Before the first call, begin to track the changes that `state` holds, including those to a module.

        Args:
            values: the `state` that its calls get, if that is not the attribute `values`.
            owns_model: see `Owned`.
        """
        roots: dict[str, Any] = {} if model is None else {MODEL: model}
        if self._attributes is None:
            roots[ARGUMENTS] = self._arguments()
        elif not _saves_itself(self.function):
            roots[SELF] = self.function
        self._owned = Owned(roots, self._modules, (), self.values if values is None else values, owns_model)
        return self._owned

    def copy(
        self,
        convert: Callable[[Tensor], Tensor] | None = None,
        shared: Iterable[Any] = (),
        values: dict[Any, Any] | None = None,
    ) -> UserFunction:
        """Return a function that continues from the same state on its own, for calls that no checkpoint follows.

        Args:
            convert: replaces the tensors in it.
            shared: objects that are not copied.
            values: see `own`. The copy has them as its attribute.
        """
        has_objects, other = self.has_objects, copy.copy(self)
        other._shared, other._owned, values = "", None, self.values if values is None else values
        if self._attributes is not None:
            other.function, other.values = copy_objects((self.function, values), self._modules, shared)
        elif has_objects:
            kept = self._arguments(), values
            arguments, other.values = copy_objects(kept, self._modules, shared, copies_opaque=False)
            other.function = partial(self.function, **arguments)
        else:
            other.values = copy.deepcopy(values)
        if convert is not None:
            replace_tensors(other._kept(), lambda each: each if isinstance(each, nn.Parameter) else convert(each))
        return other

    def kept_in(self, holder: dict[str, Any], prefix: str = "", others: tuple[str, ...] = ()) -> UserFunction:
        """Return the copy that belongs to the owner of a dict, and lives there under the name `prefix`.

        The first call makes it, from any tensors that a checkpoint has left under that prefix. See `stored`.
        A function that can keep nothing needs no copy.

        Args:
            others: longer prefixes that belong to other functions.
        """
        if not self.has_objects and "state" not in self.takes:
            return self
        if prefix not in holder:
            own, names = (
                self.copy(),
                [name for name in holder if name.startswith(prefix) and not name.startswith(others)],
            )
            own.own()
            own.state = {name.removeprefix(prefix): holder.pop(name) for name in names}
            holder[prefix] = own
        found: UserFunction = holder[prefix]
        return found

    def saved(self) -> Any:
        """Return the `state_dict()` of an instance if it has one, or else its changed attributes."""
        if _saves_itself(instance := self.function):
            return instance.state_dict()  # type: ignore[attr-defined]
        changed = {name: attributes_of(instance)[name] for name in self.changed_attributes()}
        return {
            name: each.state_dict() if hasattr(type(each), "state_dict") else each for name, each in changed.items()
        }

    @property
    def state(self) -> dict[str, Tensor]:
        """The `values` and the changes since `own`, for a checkpoint.

        Raises:
            JobFailed: an entry or an attribute cannot be stored.
        """
        tensors = to_tensors(self.values, self.key)
        assert self._owned is not None or not self.has_objects
        changes, lost = self._owned.store() if self._owned else (None, {})
        for message in lost.values():
            remedy = "keep it in a local variable, or define state_dict() and load_state_dict()"
            raise JobFailed(message, remedy, key=self.key)
        for name, tree in {_OBJECTS: changes, _SELF: _saves_itself(self.function) and self.saved()}.items():
            if tree:
                tensors[name] = torch.frombuffer(encode(tree, "self", self.key, strict=True), dtype=torch.uint8)
        return tensors

    @state.setter
    def state(self, tensors: Mapping[str, Tensor]) -> None:
        encoded = {name: tensors[name] for name in (_SELF, _OBJECTS) if name in tensors}
        trees = {name: decode(bytearray(each.cpu().numpy().data), each.device) for name, each in encoded.items()}
        self.values.clear()
        self.values.update(from_tensors({name: each for name, each in tensors.items() if name not in trees}))
        if _OBJECTS in trees:
            (self._owned or self.own()).load(trees[_OBJECTS])
        if _SELF in trees and _saves_itself(self.function):
            self.function.load_state_dict(trees[_SELF])  # type: ignore[attr-defined]
        elif _SELF in trees and self._attributes is not None:
            load_instance(self.function, trees[_SELF])


def _saves_itself(instance: Any) -> bool:
    """Return True for a `state_dict` of the user's. That of `nn.Module` leaves out optimizers and counters."""
    return getattr(type(instance), "state_dict", nn.Module.state_dict) is not nn.Module.state_dict


def noting_draws() -> AbstractContextManager[list[str]]:
    """Yield a list that gets the key of each `call_seeded` in the block that draws from a global generator."""
    return pushed(_draw_notes, [])


@contextmanager
def undoing_calls(keys: Collection[str], undoing: Undoing) -> Iterator[None]:
    """Within a block, make each call of the functions of these keys inside its own `undoing()`."""
    _undoing.update(dict.fromkeys(keys, undoing))
    try:
        yield
    finally:
        _undoing.clear()


def _generator_states() -> tuple[object, ...]:
    return *global_states(), torch.cuda.get_rng_state().tolist() if torch.cuda.is_initialized() else None


def stored(holder: Mapping[str, Any]) -> dict[str, Tensor]:
    """Return named tensors for a checkpoint, with the state of each function that is `kept_in` a dict in its place."""
    tensors: dict[str, Tensor] = {}
    for prefix, each in holder.items():
        own = each.state if isinstance(each, UserFunction) else {"": each}
        tensors |= {f"{prefix}{name}": tensor for name, tensor in own.items()}
    return tensors


def copies(holder: Mapping[str, Any]) -> dict[str, Any]:
    """Return a shallow copy of a dict, with a copy of each function that is `kept_in` it."""
    return {name: each.copy() if isinstance(each, UserFunction) else each for name, each in holder.items()}


def is_users(conf: Mapping[str, Any]) -> bool:
    """Return True if the target of a choice is not one of kuiper's."""
    return not conf.get("_target_", "kuiper.").startswith("kuiper.")


def is_callable_class(target: Any) -> bool:
    """Return True for a class whose instances can be called."""
    return inspect.isclass(target) and any("__call__" in vars(each) for each in target.__mro__)


def _is_setting(name: str, default: Any) -> bool:
    """Return True for a default that shows that the parameter means something else than kuiper's argument."""
    return isinstance(default, int | float | str) and not is_placeholder(name, default)
