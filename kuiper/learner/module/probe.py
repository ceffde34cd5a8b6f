"""A trial training step that finds out what a module does besides computing its output."""

import logging
import sys
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from typing import Any, Literal
from weakref import WeakKeyDictionary

import torch
from torch import Tensor, nn
from torch.overrides import TorchFunctionMode

from kuiper._base.tensors import is_persistent, named_tensors, owner, same_values, storage_of
from kuiper.boundary.sandbox import Snapshot
from kuiper.boundary.seeding import global_states, seed_with_gpu
from kuiper.data.source import cloned, tensors_in
from kuiper.errors import SpecError
from kuiper.learner.module.tensors import batch_norm_buffers

log = logging.getLogger(__name__)

_READS_VALUES = frozenset({"__bool__", "__int__", "__index__", "__float__", "item", "tolist", "nonzero", "unique"})
_WRITES = frozenset({"__setitem__", "__iadd__", "__isub__", "__imul__", "__itruediv__", "__ior__", "__iand__"})
_COPIES = frozenset({"clone", "__deepcopy__", "contiguous", "to", "cpu", "cuda"})
_LIBRARIES = ("torch", "torchvision", "transformers", "peft", "timm", "kuiper")
"""Packages that read tensor values to validate their input, which says nothing about the layers that will run."""


@dataclass(frozen=True)
class Behaviour:
    """The side effects of a module's training step.

    Attributes:
        running: names of the buffers and frozen parameters that `forward` writes to, except those of BatchNorm.
        skips_parameters: True if a trainable parameter got no gradient, or if the control flow depends on tensor
            values or random numbers, so that one may get none in another step.
        draws_outside_torch: True if `forward` draws from the global generator of NumPy or `random`.
        writes_inputs: True if `forward` changes its inputs in place.
        rewritten: those of `running` that were only given their own values, as by `model.to(device)`.
    """

    running: tuple[str, ...] = ()
    skips_parameters: bool = False
    draws_outside_torch: bool = False
    writes_inputs: bool = False
    rewritten: frozenset[str] = frozenset()


def eager() -> AbstractContextManager[Any]:
    """Return a context in which compiled modules run their Python code, where it can be observed."""
    return compiler_stance("force_eager")


def compiler_stance(stance: Literal["force_eager", "fail_on_recompile"]) -> AbstractContextManager[Any]:
    return torch.compiler.set_stance(stance) if "torch._dynamo" in sys.modules else nullcontext()


def probe(module: nn.Module, loss: Callable[[Any], Tensor], inputs: Any, own: str = "") -> Behaviour:
    """Run one forward and backward pass, and leave the module as it was.

    Args:
        module: in training mode.
        loss: computes the module's loss on a copy of `inputs`.
        own: train_step if `loss` also runs the backward pass, local_update if it also changes the weights.

    Raises:
        SpecError: the module keeps state in a way that cannot be kept apart for each node.
    """
    attributes = _attributes(module)
    first, behaviour = _trial_step(module, loss, inputs, own)
    after_first = _attributes(module)
    if _changed(attributes, after_first):  # A cache or a saved activation is harmless; a second pass tells.
        second, _ = _trial_step(module, loss, inputs, own)
        changed = _changed(after_first, _attributes(module))
        if changed and not torch.allclose(first, second, rtol=1e-6, atol=0, equal_nan=True):
            raise SpecError(
                f"forward keeps state in the plain attribute {changed[0]}, which nodes would share",
                "register it with `register_buffer`, so that it is kept for each node and saved in checkpoints",
                key="model",
            )
        for name in changed:
            if isinstance(attributes.get(name), int | float):
                setattr(*owner(module, name), attributes[name])
                log.warning("model: all nodes of a process share the counter %s; make it a buffer if it matters", name)
    return behaviour


def changed_by(call: Callable[[], None], module: nn.Module) -> set[str]:
    """Return the names of the tensors to which a call writes anything but their own values, and undo its writes."""
    snapshot = Snapshot(module, caches=True)
    with _Observer(snapshot, follows_copies=True) as observer:
        call()
    changed = observer.changed(module)
    snapshot.restore()
    return changed


def _trial_step(module: nn.Module, loss: Callable[[Any], Tensor], inputs: Any, own: str) -> tuple[Tensor, Behaviour]:
    snapshot = Snapshot(module, caches=True)
    tensors, saved = snapshot.tensors, snapshot.values
    trainable = {name: each for name, each in module.named_parameters() if each.requires_grad}
    seed_with_gpu(0)
    generators = global_states()[1:]
    given = cloned(inputs)
    with _Observer(snapshot, follows_copies=bool(own)) as observer:
        value = loss(given)
    writes_inputs = any(each._version for each in tensors_in(given))
    draws = global_states()[1:] != generators  # NumPy's and that of `random`
    if not own and (value.dim() or not value.requires_grad):
        found = f"has shape {list(value.shape)}" if value.dim() else "does not depend on any trainable parameter"
        raise SpecError(
            f"its value {found}", "return one number for the batch, and do not detach the output", key="loss"
        )
    if not own:
        value.backward()
    if own == "train_step" and all(each.grad is None for each in trainable.values()):
        raise SpecError(
            "it leaves no gradient",
            "return a loss that is not detached, or call backward(); optimizer steps belong in a `local_update`",
            key="train_step",
        )
    unused = any(each.grad is None for each in trainable.values())
    module.zero_grad()

    running, batch_norm = [], batch_norm_buffers(module)
    for name, now in named_tensors(module).items():
        before = tensors.get(name)
        if before is None or now.shape != saved.get(name, before).shape:
            if is_persistent(module, name):
                raise SpecError(
                    f"forward creates or resizes {name}",
                    "create it in __init__ with its final shape; register a cache with `persistent=False`",
                    key="model",
                )
        elif name in observer.written or now is not before or (name in saved and not same_values(now, saved[name])):
            if name in trainable and own == "train_step" and not torch.allclose(now, saved[name], 1e-5, 1e-6):
                raise SpecError(
                    f"it changes the weights of {name}, and a gradient cannot carry that change",
                    "restore them before it returns, or write the method as a `local_update`",
                    key="train_step",
                )
            if name in trainable and not own:
                raise SpecError(
                    f"forward writes to the trainable parameter {name}, and a gradient cannot carry that change",
                    "compute with a changed copy instead, for example with torch.nn.utils.parametrize",
                    key="model",
                )
            if name not in batch_norm and name not in trainable:
                running.append(name)
    rewritten = frozenset(running) - observer.changed(module)
    snapshot.restore()
    skips = unused or draws or observer.reads_values
    return value.detach(), Behaviour(tuple(running), skips, draws, writes_inputs, rewritten)


class _Observer(TorchFunctionMode):
    """Notes writes to a module's tensors, also through `.data`, and control flow that depends on tensor values.

    Equal values do not show that a write is harmless: a moving average of the weights starts out equal to them. So the
    observer tracks where the written values come from. Without `follows_copies`, only `p.data = p` is harmless.
    """

    def __init__(self, snapshot: Snapshot, follows_copies: bool) -> None:
        super().__init__()
        self._snapshot, self._follows_copies = snapshot, follows_copies
        self._names = {storage_of(each): name for name, each in snapshot.tensors.items() if storage_of(each)}
        self.written: set[str] = set()
        self._copies: WeakKeyDictionary[torch.UntypedStorage, str] = WeakKeyDictionary()
        self._computed: set[str] = set()
        self.reads_values = False

    def changed(self, module: nn.Module) -> set[str]:
        """Return the names of the tensors that were replaced, or given anything but their own values."""
        now, before = named_tensors(module), self._snapshot
        kept = {name for name, each in now.items() if each is before.tensors.get(name) and self._origin(each)}
        saved = ((name, old) for name, old in before.values.items() if name in kept)
        differing = {name for name, old in saved if not same_values(now[name].to(old.device), old)}
        return (now.keys() - kept) | differing | self._computed

    def _origin(self, value: Any) -> str:
        """Return the name of the module's tensor of which a value is a view or an unchanged copy, or ""."""
        if not (isinstance(value, Tensor) and (address := storage_of(value))):
            return ""
        return self._names.get(address) or self._copies.get(value.untyped_storage(), "")

    def __torch_function__(self, function: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        called = getattr(function, "__name__", "")
        in_place = called.endswith("_") and not called.endswith("__") and called != "requires_grad_"
        sets_data = called == "__set__" and getattr(function.__self__, "__name__", "") == "data"
        target = args[0] if (in_place or sets_data or called in _WRITES) and args else (kwargs or {}).get("out")
        if target is not None:
            assigns = sets_data or (called == "copy_" and self._follows_copies)
            origin = self._origin(args[1]) if assigns and len(args) > 1 else ""
            for written in target if isinstance(target, list | tuple) else [target]:
                if isinstance(written, Tensor) and (name := self._names.get(storage_of(written))):
                    self.written.add(name)
                    self._snapshot.keep(name)  # A frozen parameter is only copied now.
                    if origin != name:
                        self._computed.add(name)
                elif isinstance(written, Tensor) and storage_of(written) and not sets_data:
                    self._copies[written.untyped_storage()] = origin
        elif called in _READS_VALUES or (called == "where" and len(args) == 1):
            caller = sys._getframe(1).f_globals.get("__name__", "")  # A kept frame would keep a loader's loop alive.
            self.reads_values |= caller.partition(".")[0] not in _LIBRARIES
        result = function(*args, **(kwargs or {}))
        is_copy = called in _COPIES and self._follows_copies and args
        if is_copy and (origin := self._origin(args[0])) and storage_of(result):
            self._copies[result.untyped_storage()] = origin
        return result


def _attributes(module: nn.Module) -> dict[str, Any]:
    """Return copies of the numbers and tensors that layers hold as plain attributes, by name."""
    found = {}
    for path, layer in module.named_modules():
        for name, value in () if type(layer).__module__.startswith("torchmetrics.") else vars(layer).items():
            if isinstance(value, list | tuple) and value and isinstance(value[-1], Tensor):
                value = value[-1]  # such as the hidden state of an LSTM
            if isinstance(value, int | float | Tensor) and not isinstance(value, nn.Parameter):
                found[f"{path}.{name}".lstrip(".")] = value.detach().clone() if isinstance(value, Tensor) else value
    return found


def _changed(before: Mapping[str, Any], after: Mapping[str, Any]) -> list[str]:
    def same(old: Any, new: Any) -> bool:
        if type(old) is not type(new):
            return False
        return same_values(old, new) if isinstance(new, Tensor) else old is new or old == new

    return [name for name, value in after.items() if not same(before.get(name), value)]
