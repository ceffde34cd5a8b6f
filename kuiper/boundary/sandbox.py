"""The one way to undo a trial, an evaluation or any other call that must leave no trace."""

from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn

from kuiper._base.tensors import is_persistent, named_tensors, same_values
from kuiper.boundary.codec.lost import Lost
from kuiper.boundary.fingerprints import fingerprint
from kuiper.boundary.kinds import is_iterator
from kuiper.boundary.objects import Change, Objects
from kuiper.boundary.places import Unrestorable
from kuiper.boundary.seeding import seeded


class Flags:
    """The train or eval mode of a module's layers, `requires_grad` of its parameters, and the device of its tensors."""

    def __init__(self, module: nn.Module) -> None:
        self.layers, self.parameters = list(module.modules()), list(module.parameters())
        self._modes = [(layer, layer.training) for layer in self.layers]
        self._parameters = [(parameter, parameter.requires_grad) for parameter in self.parameters]
        layers = self.layers if self._parameters and not self._parameters[0][0].is_cpu else ()
        self._devices: list[tuple[Any, str, Tensor, torch.device]] = [
            (table, name, tensor, tensor.device)
            for layer in layers
            for table in (layer._parameters, layer._buffers)
            for name, tensor in table.items()
            if tensor is not None
        ]

    def restore_devices(self) -> None:
        """Move back the tensors that a call has left on another device, with the values that they have there."""
        for table, name, tensor, device in self._devices:
            if name not in table or (moved := table[name]) is None or moved.device == device:
                continue
            if moved is tensor:
                gradient, tensor.data = tensor.grad, tensor.data.to(device)
                tensor.grad = None if gradient is None else gradient.to(device)
            elif moved.shape == tensor.shape:  # `Module.to` replaces buffers.
                tensor.data.copy_(moved.detach())
                table[name] = tensor
            else:
                table[name] = moved.to(device)

    def restore(self) -> None:
        self.restore_devices()
        for layer, training in self._modes:
            if layer.training != training:
                layer.training = training
        for parameter, requires_grad in self._parameters:
            if parameter.requires_grad != requires_grad:
                parameter.requires_grad = requires_grad


class Snapshot:
    """The layers and tensors of a module: which objects they are, the memory that they use, and their values.

    Frozen parameters may be most of the memory, so their values are only copied by `keep`. `FrozenGuard` watches them.

    Args:
        values: False to copy none.
        caches: True to include the buffers outside the state dict, unless they get another shape.
        device: of the copies; None for that of each tensor.

    Attributes:
        tensors, values: the module's tensors, and copies of them, by name.
    """

    def __init__(
        self, module: nn.Module, *, values: bool = True, caches: bool = False, device: str | None = None
    ) -> None:
        self._module, self._device = module, device
        tensors = named_tensors(module)
        self.all_tensors = list(tensors.values())
        buffers = (name for name, each in tensors.items() if not isinstance(each, nn.Parameter))
        self._caches = {name for name in buffers if not is_persistent(module, name)}
        self.tensors = {name: each for name, each in tensors.items() if caches or name not in self._caches}
        self._memory = {name: each.data for name, each in self.tensors.items()}  # Writes to these raise no version.
        self._slots: list[tuple[Any, str, Any]] = [
            (slots, name, each)
            for layer in module.modules()
            for slots in (layer._modules, layer._parameters, layer._buffers)
            for name, each in slots.items()
            if each is not None
        ]
        self.values: dict[str, Tensor] = {}
        for name, each in self.tensors.items():
            if values and (each.requires_grad or not isinstance(each, nn.Parameter)):
                self.keep(name)

    def keep(self, name: str) -> None:
        """Copy the values of a tensor, unless that is done."""
        if name not in self.values:
            self.values[name] = self._memory[name].to(self._device or self._memory[name].device, copy=True)

    def changed(self) -> str:
        """Return the name of a copied tensor that has other values now, or ""."""
        now = named_tensors(self._module)
        return next((name for name, old in self.values.items() if name not in now or _differs(now[name], old)), "")

    def restore(self) -> None:
        """Undo assignments of layers and tensors, assignments to `.data`, and changes in place."""
        now = named_tensors(self._module) if self._caches & self.values.keys() else {}
        resized = {
            name for name in self._caches & self.values.keys() if now.get(name, _NONE).shape != self.values[name].shape
        }
        tensors = {name: each for name, each in self.tensors.items() if name not in resized}
        restored = set(map(id, tensors.values()))
        for slots, name, each in self._slots:
            if (isinstance(each, nn.Module) or id(each) in restored) and (name not in slots or slots[name] is not each):
                slots[name] = each
        for name, tensor in tensors.items():
            memory, values = self._memory[name], self.values.get(name)
            if memory.layout is not torch.strided:
                if values is not None and _differs(tensor, values):
                    tensor.data = values.to(memory.device)
                continue
            if (tensor.data_ptr(), tensor.shape, tensor.stride()) != (memory.data_ptr(), memory.shape, memory.stride()):
                tensor.data = memory
            if values is not None and _differs(memory, values):
                memory.copy_(values)


_NONE = torch.empty(0)


def _differs(tensor: Tensor, values: Tensor) -> bool:
    return not same_values(tensor.detach().to(values.device), values)


class ModuleSandbox:
    """Undoes what blocks do to one module. Its objects are searched again only if they change between two blocks.

    See `sandbox` for the arguments.
    """

    def __init__(
        self, module: nn.Module, *, spared: Collection[str] = (), caches: bool = False, device: str | None = None
    ) -> None:
        self._module, self._spared = module, spared
        self._new_snapshot = partial(Snapshot, module, caches=caches, device=device)
        self._objects: Objects | None = None

    @contextmanager
    def undoing(self) -> Iterator[None]:
        """Restore the module after a `with` block, which begins without gradients."""
        flags, snapshot = Flags(self._module), self._new_snapshot()
        snapshot.values = {name: each for name, each in snapshot.values.items() if name not in self._spared}
        if self._objects is None or self._objects.changes():
            self._objects = Objects({"model": self._module}, skipped=snapshot.all_tensors)
        gradients = [(each, each.grad) for each in flags.parameters]
        with ExitStack() as stack:
            stack.callback(_assign, "grad", gradients)
            stack.callback(flags.restore)
            stack.callback(snapshot.restore)
            stack.callback(self._objects.restore)
            stack.callback(_assign, "__class__", [(each, type(each)) for each in flags.layers])  # parametrizations
            _assign("grad", [(each, None) for each in flags.parameters])
            yield


@contextmanager
def sandbox(
    module: nn.Module | None = None,
    draws: int | None = None,
    *,
    spared: Collection[str] = (),
    caches: bool = False,
    device: str | None = None,
) -> Iterator[None]:
    """Undo what a `with` block does to a module and to the global generators.

    Args:
        module: its tensors, attributes, hooks, `requires_grad` and `.grad` are restored. The block begins without
            gradients.
        draws: a key of `kuiper.random.keys` that seeds the generators within the block; None leaves them alone.
        spared: names of tensors that keep their new values.
        caches, device: see `Snapshot`.
    """
    with ExitStack() as stack:
        if draws is not None:
            stack.enter_context(seeded(draws, gpu=True))
        if module is not None:
            stack.enter_context(ModuleSandbox(module, spared=spared, caches=caches, device=device).undoing())
        yield


def _assign(name: str, values: list[tuple[Any, Any]]) -> None:
    for owner, value in values:
        if getattr(owner, name) is not value:
            setattr(owner, name, value)


class _WatchedIterator(Iterator[Any]):
    """Stands in for an iterator and reports its use, which cannot be undone."""

    def __init__(self, iterator: Any, on_use: Callable[[], None]) -> None:
        self._iterator, self._on_use = iterator, on_use

    def __next__(self) -> Any:
        self._on_use()
        return next(self._iterator)

    def __bool__(self) -> bool:
        return bool(self._iterator)

    def __len__(self) -> int:
        return len(self._iterator)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):
            raise AttributeError(name)
        self._on_use()
        return getattr(self._iterator, name)


@contextmanager
def sparing_created(changes: list[Change], constructed: Objects) -> Iterator[tuple[list[Change], list[str]]]:
    """Undo what a block does to the objects that a node has created, and of which no stored copy exists.

    Yields:
        The changes to redo, and a list that afterwards names the objects whose changes could not be undone.
    """
    values = [{each.name: each.value} for each in changes]
    created = Objects({"": values}, modules=constructed.modules, skipped=constructed.by_path.values())
    names = {id(each): Change(path[1:], None, None).name for path, each in created.opaque.items()}
    iterators = {id(each) for each in created.opaque.values() if is_iterator(each) and not isinstance(each, Lost)}
    foreign = [each for each in created.opaque.values() if not (id(each) in iterators or _is_infrastructure(each))]
    before = [fingerprint(each, set(constructed.paths)) for each in foreign]
    gradients = [(each, each.grad) for each in created.arrays.values() if isinstance(each, Tensor) and each.is_leaf]
    _assign("grad", [(each, gradient.clone()) for each, gradient in gradients if gradient is not None])
    lasting: list[str] = []
    for table in (place.live for place in created.places.values() if isinstance(place.live, dict | list)):
        for key, each in list(table.items() if isinstance(table, dict) else enumerate(table)):
            if id(each) in iterators:
                table[key] = _WatchedIterator(each, partial(lasting.append, names[id(each)]))
    try:
        yield [each._replace(value=own[each.name]) for each, own in zip(changes, values, strict=True)], lasting
    finally:
        undone = created.restore()
        _assign("grad", gradients)
    lasting += [each.name[1:] for each in undone if isinstance(created.places[each.path], Unrestorable)]
    for each, earlier in zip(foreign, before, strict=True):
        if fingerprint(each, set(constructed.paths)) != earlier:
            lasting.append(names[id(each)])


def _is_infrastructure(value: Any) -> bool:
    return type(value).__module__.startswith(("kuiper.", "torch._"))
