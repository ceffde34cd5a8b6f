"""Calls of the user's `server_message` and `server_update`, on a copy of the module that only the server uses."""

from __future__ import annotations

import copy
import logging
import traceback
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.utils._pytree import tree_flatten

from kuiper import random
from kuiper._base.tensors import DerivedWeights, is_persistent, named_tensors, owner, same_values
from kuiper._base.user_code import trial_calls
from kuiper.boundary.calling import UserFunction
from kuiper.boundary.codec.lost import Lost
from kuiper.boundary.codec.reading import load
from kuiper.boundary.codec.writing import store
from kuiper.boundary.functions import ON_SERVER, SERVER_MESSAGE, SERVER_UPDATE
from kuiper.boundary.guard import FrozenChanged, FrozenGuard, is_sampled
from kuiper.boundary.loading import require_only
from kuiper.boundary.objects import MODEL, Objects
from kuiper.boundary.owned import Owned
from kuiper.boundary.references import References
from kuiper.boundary.sandbox import Flags
from kuiper.boundary.seeding import seeded
from kuiper.boundary.state import copied, decode, encode, leaves_by_path
from kuiper.errors import JobFailed
from kuiper.learner.flat import FlatModel
from kuiper.learner.pool.tasks import Runner
from kuiper.learner.user_code.global_model import frozen_copy
from kuiper.optim.layout import shaped_views
from kuiper.tasks.notices import announce_once, warn_once

log = logging.getLogger(__name__)

Tensors = dict[str, Tensor]
_KEEP_IT = "change only shared tensors, and keep others in `state`; `kuiper check SPEC --build` lists the kinds"
_ONLY_READ = "change `state` in `server_update`, and only read it here"


@dataclass(frozen=True)
class Client:
    """A client's answer, as `server_update` gets it.

    Attributes:
        samples: the size of its training set.
        weights: the global weights plus its change, for the shared tensors and aggregated buffers.
        seconds: from the server's request to the arrival of this answer, on the job's clock.
    """

    id: int
    samples: int
    upload: dict[Any, Any]
    weights: Tensors
    seconds: float


class ServerFunction:
    """The user's function for one of the two keys. It is built on first use, since its arguments may be data sets."""

    def __init__(self, key: str, build: Callable[[], partial[Any]], seed: int) -> None:
        self._key, self._build, self._seed = key, build, seed

    @cached_property
    def function(self) -> UserFunction:
        with seeded(int(random.keys(self._seed, f"arguments of {self._key}"))):
            target = self._build()
        shared = _ONLY_READ if self._key == SERVER_MESSAGE else ""
        return UserFunction(self._key, target, ON_SERVER[self._key].offered, self._seed, shared=shared)

    def __call__(self, module: nn.Module, *args: Any, instead: UserFunction | None = None, **offered: Any) -> Any:
        """Call the function, or a copy `instead`, with gradients on. Its random draws are keyed by round and client."""
        function = instead or self.function
        client = offered["client"] if "client" in function.takes else 0
        draws = int(random.keys(self._seed, self._key, client, offered["step"]))
        with torch.enable_grad():
            return function.call_seeded(draws, module, *args, **offered)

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
        self._watches_global_model = True
        self._attributes: Owned | None = None
        model.node_calls.scoring_server = self._scoring
        self.restoring_globals = partial(model.node_calls.restoring_globals, model.module)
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
        """The `values` and what `server_update` has changed in its objects and its module, for a checkpoint."""
        instance = self._updating.state if self.update_function else {}
        return {"state": torch.frombuffer(encode(self.values), dtype=torch.uint8), **instance}

    @state.setter
    def state(self, stored: dict[str, Tensor]) -> None:
        self.values = decode(bytearray(stored["state"].cpu().numpy().data), self._device) if stored else {}
        if self.update_function is not None:
            self._updating.state = {name: each for name, each in stored.items() if name != "state"}

    @cached_property
    def _updating(self) -> UserFunction:
        """The `server_update`. Its objects and its module are tracked from the first use on."""
        assert self.update_function is not None
        self._attributes = Owned({MODEL: self.module}, self._model.node_calls.modules)
        self.update_function.function.own(self.module)
        return self.update_function.function

    @contextmanager
    def _scoring(self, at_clients: bool) -> Iterator[None]:
        """Give the module that computes scores the attributes that `server_update` has set on the server's."""
        changes = self._attributes.objects.changes() if self._attributes else []
        if changes and at_clients:
            announce_once(self._model.module, f"server_update: clients compute scores without its {changes[0].name}")
        if self._attributes is None or at_clients or not changes:
            yield
            return
        model, stored = self._model, copied(store(changes, self._attributes.objects), self._device)
        for name in stored["lost"]:
            warn_once(model.module, f"server_update: scores are computed without {name}, which cannot be copied")
        objects = Objects({MODEL: model.module}, model.module, model.node_calls.modules)
        pool, model.pool = model.pool, Runner()  # Its workers lack these attributes.
        try:
            objects.redo(each for each in load(stored, objects) if not isinstance(each.value, Lost))
            yield
        finally:
            objects.restore()
            model.pool = pool

    def trained(self) -> dict[str, Tensor]:
        """Return the tensors that the server holds beside the model, by paths such as `self/head/weight`."""
        return _kept_tensors(self.values, self.update_function.function if self.update_function else None)

    def messages(self, step: int, theta: Tensor, clients: Iterable[int]) -> Iterator[Any]:
        """Iterate over the messages for some clients, from the server's model theta (d,).

        Raises:
            JobFailed: the function has changed `state`.
        """
        assert self.message_function is not None
        before = _fingerprint(self.values)
        for client in clients:
            yield self.message_function(self._load(self.module, theta), client=client, step=step, state=self.values)
        if _fingerprint(self.values) != before:
            raise JobFailed("it changed `state`, and it is also called for evaluations", _ONLY_READ, key=SERVER_MESSAGE)

    def weights(self, theta: Tensor, update: Tensor) -> Tensors:
        """Return the weights theta + update, both (d,), by name. They may be written to the memory of the update."""
        assert self.update_function is not None
        may_keep = self.update_function.function.has_objects
        update = update + theta if may_keep else update.add_(theta)  # The link reuses rows.
        weights = {}
        for name, total in shaped_views(update, self._slices).items():
            if not total.is_contiguous():  # The user's code expects the usual memory format.
                offset, shape = self._slices[name]
                total = update[offset : offset + shape.numel()].view(shape).copy_(total.contiguous())
            weights[name] = self._converted(
                name, total if total.is_cpu else total.clone()
            )  # GPU kernels need alignment.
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
        result = self._call(
            step, before, theta, clients, state=self.values, aggregate=aggregate, instead=self._updating
        )
        self.values = copied(self.values, self._device, "state", SERVER_UPDATE)
        return self._read_back(theta), result

    def rehearse(
        self, step: int, before: Tensor, theta: Tensor, clients: list[Client], aggregate: Callable[..., Tensor]
    ) -> tuple[Tensor, dict[str, Tensor]]:
        """Do `update` on copies of the function, its state and the clients. Return the model, and what is `trained`."""
        original, values = self._updating, copied(self.values, self._device)
        of_module = Objects({MODEL: self.module}, self.module, self._model.node_calls.modules)
        function, clients = original.copy(shared=of_module.by_path.values()), copy.deepcopy(clients)
        try:
            with trial_calls():
                self._call(step, before, theta, clients, state=values, aggregate=aggregate, instead=function)
            return self._read_back(theta), _kept_tensors(values, function)
        finally:
            of_module.restore()

    def _call(self, step: int, before: Tensor, theta: Tensor, clients: list[Client], **more: Any) -> Any:
        function, module, earlier = self.update_function, self._load(self.module, theta), None
        assert function is not None
        if "global_model" in function.function.takes:
            earlier = self._load(self._global_model, before, trains=False)
        flags, references = Flags(module), 0 if earlier is None else _references(earlier)
        with self._guarding_frozen_parameters(), _explaining_loads():
            result = function(module, clients, step=step, global_model=earlier, **more)
            flags.restore_devices()
        if earlier is not None and _references(earlier) > references:
            del self._global_model  # The function has kept it, so the next call gets another.
        if earlier is not None and self._watches_global_model and is_sampled(step):
            self._report_write(earlier, before)
        return result

    def _report_write(self, global_model: nn.Module, before: Tensor) -> None:
        """Warn once if the parameters of `global_model` no longer have the values `before` (d,)."""
        now = dict(global_model.named_parameters())
        for name, view in shaped_views(before, self._slices).items():
            if name in now and not same_values(now[name].detach(), self._converted(name, view)):
                self._watches_global_model = False
                log.warning(
                    "server_update: it changed %s of `global_model`, a copy that is discarded after the call; write "
                    "the result to `model`, and use copy.deepcopy(global_model) as a scratch model",
                    name,
                )
                return

    @cached_property
    def module(self) -> nn.Module:
        module = self._copy()
        for name, parameter in module.named_parameters():
            parameter.requires_grad_(name in self._model.trainable)
        return module

    @cached_property
    def _global_model(self) -> nn.Module:
        return self._copy()

    def _copy(self) -> nn.Module:
        """Return a copy of the clients' module that shares only the frozen parameters."""
        module = frozen_copy(self._model.module)
        for name, each in self._model.statistics.items():
            if isinstance(each, nn.Parameter):  # It needs no gradient, but `forward` changes it.
                setattr(*owner(module, name), nn.Parameter(each.clone(), requires_grad=False))
        if self._slices:
            module.register_load_state_dict_post_hook(partial(require_only, frozenset(self._slices)))
        return module

    @cached_property
    def _guard(self) -> FrozenGuard:
        return FrozenGuard(self.module, {name: self._model.frozen[name] for name in self._frozen}, by_value=True)

    @contextmanager
    def _guarding_frozen_parameters(self) -> Iterator[None]:
        guard = self._guard
        yield
        for name in self._frozen:
            self._model.frozen[name].requires_grad_(False)
        try:
            if self._model.step.facts.key:  # Only then do the clients, which share these tensors, accept them too.
                guard.accept_rewrites()
            guard.check()
            guard.check_all_values()
        except FrozenChanged as error:
            message = f"it changed a frozen parameter ({error.message})"
            raise FrozenChanged(message, _KEEP_IT, key="server_update", tensor=error.tensor) from None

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
        DerivedWeights(module).recompute()
        return module.eval()

    def _read_back(self, theta: Tensor) -> Tensor:
        """Return the shared values (d,) of the module, into which theta was loaded."""
        tensors, theta = named_tensors(self.module), theta.clone()
        for name, initial in self._initial.items():
            kind = "private" if name in self._private else "frozen" if name in self._model.frozen else ""
            if kind and not same_values(tensors[name], initial) and is_persistent(self.module, name):
                message = f"it changed {name}, a {kind} tensor that no client receives"
                raise FrozenChanged(message, _KEEP_IT, key="server_update", tensor=name)
        for name, view in shaped_views(theta, self._slices).items():
            now = tensors[name].detach()
            if now.shape != view.shape:
                raise JobFailed(
                    f"it gave {name} the shape {list(now.shape)}", "keep the model's shapes", key="server_update"
                )
            if now.dtype == view.dtype or not torch.equal(now, self._converted(name, view)):  # else it would round
                view.copy_(now)
        return theta


def _references(module: nn.Module) -> int:
    """Return a number that grows when the user's code keeps a module, or one of its layers or tensors."""
    return References(module, named_tensors(module).values()).count()


@contextmanager
def _explaining_loads() -> Iterator[None]:
    """Add a remedy to an error of `load_state_dict` itself."""
    try:
        yield
    except RuntimeError as error:
        *_, (frame, _) = traceback.walk_tb(error.__traceback__)
        if frame.f_code is not nn.Module.load_state_dict.__code__:
            raise
        raise JobFailed(
            " ".join(str(error).split())[:300],
            "`client.weights` has only the tensors that clients share, and none under local_only: load it into "
            "copy.deepcopy(model) or pass strict=False, and send other tensors in `upload`",
            key=SERVER_UPDATE,
        ) from error


def _is_dense(tensor: Tensor) -> bool:
    return tensor.layout is torch.strided


def _trainable_copy(module: nn.Module) -> nn.Module:
    made = frozen_copy(module)
    for parameter, original in zip(made.parameters(), module.parameters(), strict=True):
        parameter.requires_grad_(original.requires_grad)
    return made


def _kept_tensors(values: Mapping[Any, Any], function: UserFunction | None) -> dict[str, Tensor]:
    """Return the tensors and arrays of a `state`, and of the attributes of an instance, by their paths."""
    found = {}
    for path, leaf in leaves_by_path({"state": values, "self": function.saved() if function else None}):
        for whole, each in leaves_by_path(leaf.state_dict() if isinstance(leaf, nn.Module) else leaf, path):
            if isinstance(each, Tensor | np.ndarray):
                found["/".join(map(str, whole))] = (
                    each.detach() if isinstance(each, Tensor) else torch.tensor(each.copy())
                )
    return found


def _fingerprint(state: Mapping[str, Any]) -> tuple[Any, list[Any]]:
    """Return a value that changes with any entry of a nested state, without reading its tensors."""
    leaves, structure = tree_flatten(state)
    return structure, [(id(leaf), getattr(leaf, "_version", 0)) for leaf in leaves]
