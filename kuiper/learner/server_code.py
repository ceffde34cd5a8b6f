"""Calls of the user's `server_message` and `server_update`, on a copy of the module that only the server uses."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils._pytree import tree_flatten

from kuiper import random
from kuiper._base.tensors import is_persistent, named_tensors, owner, same_values
from kuiper._base.user_code import call_user
from kuiper.boundary.guard import FrozenGuard
from kuiper.boundary.seeding import seeded
from kuiper.boundary.state import copied, decode, encode
from kuiper.errors import JobFailed
from kuiper.learner.flat import FlatModel
from kuiper.learner.user_code.global_model import frozen_copy
from kuiper.learner.user_code.messages import Tensors
from kuiper.optim.layout import shaped_views

SERVER_MESSAGE, SERVER_UPDATE = "server_message", "server_update"
_OFFERED = {SERVER_MESSAGE: ("client", "step", "state"), SERVER_UPDATE: ("step", "state", "global_model", "aggregate")}
_KEEP_IT = "change only shared tensors, and keep others in `state`; `kuiper check SPEC --build` lists the kinds"


@dataclass(frozen=True)
class Client:
    """A client's answer, as `server_update` gets it.

    Attributes:
        samples: the size of its training set.
        weights: the global weights plus its change, for the shared tensors and aggregated buffers.
    """

    id: int
    samples: int
    upload: Tensors
    weights: Tensors


class ServerFunction:
    """The user's function for one of the two keys. It is built on first use, since its arguments may be data sets."""

    def __init__(self, key: str, build: Callable[[], partial[Any]], seed: int) -> None:
        self._key, self._build, self._seed = key, build, seed

    @cached_property
    def _function(self) -> partial[Any]:
        with seeded(int(random.keys(self._seed, f"arguments of {self._key}"))):
            return self._build()

    @cached_property
    def takes(self) -> set[str]:
        """The optional arguments that the function names."""
        named = inspect.signature(self._function).parameters.keys() - self._function.keywords.keys()
        return named & set(_OFFERED[self._key])

    def __call__(self, module: nn.Module, *args: Any, **offered: Any) -> Any:
        """Call the function with gradients on. Its random draws are keyed by round and client, and affect no others."""
        arguments = {name: offered[name] for name in self.takes}
        key = int(random.keys(self._seed, self._key, arguments.get("client", 0), offered["step"]))
        gpus = [device for device in [next(module.parameters()).device] if device.type == "cuda"]
        with seeded(key), torch.random.fork_rng(gpus, enabled=bool(gpus)), torch.enable_grad():
            random.key_torch(key)
            return call_user(self._key, self._function, module, *args, **arguments)

    def first_message(self, module: nn.Module) -> Any:
        """Return what client 0 gets in the first round, from the untrained module."""
        return self(_trainable_copy(module), client=0, step=1, state={})


class ServerCode:
    """The server's functions, with their module and their state.

    Args:
        model: still untrained.
        private: names of the tensors that stay on clients. The server's module has their initial values.

    Attributes:
        values: the `state` of the user's functions.
    """

    def __init__(
        self, model: FlatModel, private: Collection[str], message: ServerFunction | None, update: ServerFunction | None
    ) -> None:
        self.message_function, self.update_function = message, update
        self.values: dict[str, Any] = {}
        self._model, self._private, self._device = model, private, model.theta.device
        self._slices, offset = {}, 0
        for name, (_, shape) in model.slices.items():
            if name not in private:
                self._slices[name], offset = (offset, shape), offset + shape.numel()
        tensors = named_tensors(model.module)
        self._dtypes = {name: each.dtype for name, each in tensors.items()}
        self._frozen = [name for name, each in model.frozen.items() if isinstance(each, nn.Parameter)]
        others = tensors.keys() - self._slices.keys() - set(self._frozen)
        self._initial = {name: tensors[name].detach().clone() for name in sorted(others)}

    @property
    def state(self) -> dict[str, Tensor]:
        """The `values` for a checkpoint."""
        return {"state": torch.frombuffer(encode(self.values), dtype=torch.uint8)}

    @state.setter
    def state(self, stored: dict[str, Tensor]) -> None:
        self.values = decode(bytearray(stored["state"].cpu().numpy().data), self._device) if stored else {}

    def messages(self, step: int, theta: Tensor, clients: Iterable[int]) -> Iterator[Any]:
        """Iterate over the messages for some clients, from the server's model theta (d,).

        Raises:
            JobFailed: the function has changed `state`.
        """
        assert self.message_function is not None
        before = _fingerprint(self.values)
        for client in clients:
            yield self.message_function(self._load(self._module, theta), client=client, step=step, state=self.values)
        if _fingerprint(self.values) != before:
            raise JobFailed(
                "server_message: it changed `state`, and it is also called for evaluations",
                "change `state` in `server_update`, and only read it here",
            )

    def weights(self, theta: Tensor, update: Tensor) -> Tensors:
        """Return the weights theta + update, both (d,), by name. They are written to the memory of the update."""
        weights = {}
        for name, total in shaped_views(update.add_(theta), self._slices).items():
            if not total.is_contiguous():  # The user's code expects the usual memory format.
                offset, shape = self._slices[name]
                total = update[offset : offset + shape.numel()].view(shape).copy_(total.contiguous())
            weights[name] = self._converted(name, total)
        return weights

    def update(
        self, step: int, before: Tensor, theta: Tensor, clients: list[Client], aggregate: Callable[..., Tensor]
    ) -> tuple[Tensor, Any]:
        """Call `server_update` on the model theta (d,), and return the new model and the function's result.

        Args:
            before: (d,) the model that the clients received.

        Raises:
            JobFailed: the function has changed a private or frozen tensor.
        """
        function, module = self.update_function, self._load(self._module, theta)
        assert function is not None
        earlier = self._load(self._global_model, before, trains=False) if "global_model" in function.takes else None
        with self._guarding_frozen_parameters():
            result = function(module, clients, step=step, state=self.values, global_model=earlier, aggregate=aggregate)
        self.values = copied(self.values, self._device, key=SERVER_UPDATE)
        return self._read_back(theta), result

    @cached_property
    def _module(self) -> nn.Module:
        return self._copy()

    @cached_property
    def _global_model(self) -> nn.Module:
        return self._copy()

    def _copy(self) -> nn.Module:
        """Return a copy of the clients' module that shares only the frozen parameters."""
        module = frozen_copy(self._model.module)
        for name, each in self._model.statistics.items():
            if isinstance(each, nn.Parameter):  # It needs no gradient, but `forward` changes it.
                setattr(*owner(module, name), nn.Parameter(each.clone(), requires_grad=False))
        return module

    @cached_property
    def _guard(self) -> FrozenGuard:
        return FrozenGuard(self._module, {name: self._model.frozen[name] for name in self._frozen}, by_value=True)

    @contextmanager
    def _guarding_frozen_parameters(self) -> Iterator[None]:
        guard = self._guard
        yield
        for name in self._frozen:
            self._model.frozen[name].requires_grad_(False)
        try:
            guard.check()
            guard.check_all_values()
        except JobFailed as error:
            raise JobFailed(f"server_update: it changed a frozen parameter ({error.message})", _KEEP_IT) from None

    def _converted(self, name: str, values: Tensor) -> Tensor:
        dtype = self._dtypes[name]
        return (values if dtype.is_floating_point else values.round()).to(dtype)

    def _load(self, module: nn.Module, theta: Tensor, trains: bool = True) -> nn.Module:
        """Give a module the shared values theta (d,) and the initial values of all else, in eval mode."""
        tensors = named_tensors(module)
        shared = {name: self._converted(name, view) for name, view in shaped_views(theta, self._slices).items()}
        for name, values in (self._initial | shared).items():  # New memory: the user's code may have assigned `.data`.
            tensors[name].data = values.clone(memory_format=torch.contiguous_format) if _is_dense(values) else values
        for name in self._model.trainable:
            tensors[name].requires_grad_(trains).grad = None
        return module.eval()

    def _read_back(self, theta: Tensor) -> Tensor:
        """Return the shared values (d,) of the module, into which theta was loaded."""
        tensors, theta = named_tensors(self._module), theta.clone()
        for name, initial in self._initial.items():
            kind = "private" if name in self._private else "frozen" if name in self._model.frozen else ""
            unchanged = (_is_dense(initial) and torch.equal(tensors[name], initial)) or same_values(
                tensors[name], initial
            )
            if kind and not unchanged and is_persistent(self._module, name):
                raise JobFailed(f"server_update: it changed {name}, a {kind} tensor that no client receives", _KEEP_IT)
        for name, view in shaped_views(theta, self._slices).items():
            now = tensors[name].detach()
            if now.shape != view.shape:
                raise JobFailed(f"server_update: it gave {name} the shape {list(now.shape)}", "keep the model's shapes")
            if now.dtype == view.dtype or not torch.equal(now, self._converted(name, view)):  # else it would round
                view.copy_(now)
        return theta


def _is_dense(tensor: Tensor) -> bool:
    return tensor.layout is torch.strided


def _trainable_copy(module: nn.Module) -> nn.Module:
    made = frozen_copy(module)
    for parameter, original in zip(made.parameters(), module.parameters(), strict=True):
        parameter.requires_grad_(original.requires_grad)
    return made


def _fingerprint(state: Mapping[str, Any]) -> tuple[Any, list[Any]]:
    """Return a value that changes with any entry of a nested state, without reading its tensors."""
    leaves, structure = tree_flatten(state)
    return structure, [(id(leaf), getattr(leaf, "_version", 0)) for leaf in leaves]
