"""Calls of the user's functions on the server, with a copy of the module that only the server uses."""

import copy
import logging
import traceback
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.utils._pytree import tree_flatten

from kuiper._base.memory.buffers import empty_like
from kuiper._base.memory.pieces import spans
from kuiper._base.scoped import assigned
from kuiper._base.tensors import DerivedWeights, in_eval_mode, is_persistent, named_tensors, owner, same_values
from kuiper._base.user_code import trial_calls
from kuiper.aggregation.kernels import layouts
from kuiper.boundary.calling import UserFunction
from kuiper.boundary.client_weights import ClientWeights, ServerTensors, is_rounded, state_dict_of
from kuiper.boundary.functions import SERVER_MESSAGE, SERVER_SELECT, SERVER_UPDATE
from kuiper.boundary.guard import FrozenChanged, FrozenGuard, is_sampled
from kuiper.boundary.kinds import Message
from kuiper.boundary.links import restore_links
from kuiper.boundary.loading import require_only, watch_tied_tensors
from kuiper.boundary.objects import MODEL, Objects
from kuiper.boundary.owned import Owned
from kuiper.boundary.references import References
from kuiper.boundary.sandbox import Flags
from kuiper.boundary.state import adopted, decode, encode, flatten, leaves_by_path
from kuiper.data.silos import Silos
from kuiper.errors import JobFailed
from kuiper.learner.flat import FlatModel
from kuiper.learner.server_attributes import (
    changed_attribute,
    packed_attributes,
    with_packed_attributes,
    with_server_attributes,
)
from kuiper.learner.server_function import ServerFunction
from kuiper.learner.user_code.global_model import frozen_copy
from kuiper.learner.user_code.work import with_training_steps
from kuiper.optim.layout import shaped_views

log = logging.getLogger(__name__)

_KEEP_IT = "change only shared tensors, and keep others in `state`; `kuiper check SPEC --build` lists the kinds"
_ONLY_READ = "change `state` in `server_update`, and only read it here"


@dataclass(frozen=True)
class Client(Message):
    """A client's answer, as `server_update` gets it.

    Attributes:
        samples: the size of its training set.
        weights: those that it started from plus its change, for the shared tensors and aggregated buffers.
        seconds: from the server's request to the arrival of this answer, on the job's clock.
        staleness: the number of steps that the server has taken since that request.
    """

    id: int
    samples: int
    upload: dict[Any, Any]
    weights: ClientWeights
    seconds: float
    staleness: int = 0

    def state_dict(self) -> dict[str, Any]:
        """Return the client's model with all keys of `model.state_dict()`, in their order.

        Tensors that do not travel are copies of the server's.
        """
        return state_dict_of(self.weights)


class ServerCode:
    """The server's functions, with their module and their state.

    Args:
        model: still untrained.
        private: names of the tensors that stay on clients. The server's module has their initial values.
        functions: those that the job has, by key.
        silos: those of a job with `client_dataset`.

    Attributes:
        values: the `state` of the user's functions.
        training_steps: those of `server_update` in its last round, by that round; NaN if they are unknown.
    """

    def __init__(
        self, model: FlatModel, private: Collection[str], functions: Mapping[str, ServerFunction], silos: Silos | None
    ) -> None:
        self.message_function, self.update_function = functions.get(SERVER_MESSAGE), functions.get(SERVER_UPDATE)
        self.select_function, self._silos = functions.get(SERVER_SELECT), silos
        self.values: dict[str, Any] = {}
        self.training_steps: dict[int, float] = {}
        self._model, self._private, self._device = model, private, model.theta.device
        self._watches_global_model = self._watches_message = True
        self._attributes: Owned | None = None
        self._memory: dict[str, Tensor] = {}  # of the module; it lasts, so that a kept `state_dict()` stays a view
        if self.message_function is not None:
            self.message_function.own = lambda function: function.own(self.module, owns_model=False)
        model.node_calls.scoring_server = self._scoring
        self.restoring_globals = partial(model.node_calls.restoring_globals, model.module)
        self._slices = model.shared_slices(private)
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
        self.values.clear()
        self.values.update(decode(stored["state"].cpu().numpy().data, self._device) if stored else {})
        if self.update_function is not None:
            self._updating.state = {name: each for name, each in stored.items() if name != "state"}

    @cached_property
    def _updating(self) -> UserFunction:
        """The `server_update`. Its objects and its module are tracked from the first use on."""
        assert self.update_function is not None
        self._attributes = Owned({MODEL: self.module}, self._model.node_calls.modules)
        for path in self._attributes.objects.weights:  # The modules that compute scores have another memory layout.
            del self._attributes.objects.arrays[path]
        self._owned = self.update_function.function.own(self.module, self.values)
        return self.update_function.function

    def _scoring(self) -> AbstractContextManager[None]:
        if self._attributes is None:
            return nullcontext()
        return with_server_attributes(self._model, self._attributes.objects, self._silos)

    def packed_attributes(self) -> list[np.ndarray]:
        """Return the attributes that `server_update` has set on its module, for a score in a later round."""
        return packed_attributes(self._model, self._attributes.objects) if self._attributes else []

    def scoring_with(self, packed: list[np.ndarray]) -> AbstractContextManager[None]:
        """Within a block, compute scores with the attributes of an earlier round."""
        scoring = partial(with_packed_attributes, self._model, packed, self._silos)
        return assigned(self._model.node_calls, scoring_server=scoring)

    def trained(self) -> dict[str, Tensor]:
        """Return the tensors that the server holds beside the model, by paths such as `self/head/weight`."""
        return _kept_tensors(self.values, self.update_function.function if self.update_function else None)

    def attributes(self) -> dict[str, Any]:
        """Return the attributes that `server_update` has set or changed on its module, by name."""
        changes = self._attributes.objects.changes() if self._attributes else ()
        return dict(changed_attribute(self.module, change) for change in changes)

    def select(self, available: np.ndarray, **offered: Any) -> Any:
        """Return the result of `server_select`."""
        assert self.select_function is not None
        with self._only_reading(SERVER_SELECT):
            return self.select_function(available, state=self.values, **offered)

    def messages(
        self, step: int, theta: Tensor, clients: Iterable[int], is_extra: bool, exchange: int = 1
    ) -> Iterator[tuple[Any, Tensor]]:
        """Iterate over the message and the weights (d,) for each of some clients, from the server's model theta (d,).

        Args:
            is_extra: True for calls that must not affect later rounds, such as those for scores.
        """
        function, module = self.message_function, self.module
        assert function is not None
        of_module = Objects({MODEL: module}, module, self._model.node_calls.modules)
        with (
            self._only_reading(SERVER_MESSAGE),
            self._guarding_frozen_parameters(SERVER_MESSAGE) if "send" in function.takes else nullcontext(),
            function.undoing(of_module) if is_extra else nullcontext(),
        ):
            for client in clients:
                send: dict[Any, Any] = {}
                self._load(module, theta)
                offered = {"client": client, "step": step, "exchange": exchange, "state": self.values, "send": send}
                message = function.message(module, **offered)
                if send and exchange > 1:
                    text = f"it fills `send` in exchange {exchange}, and weights travel only in the first"
                    raise JobFailed(text, "fill it only if `exchange == 1`", key=SERVER_MESSAGE)
                if self._watches_message and isinstance(message, Mapping) and not (message or send):
                    self._report_unsent(theta)
                yield message, self._with_sent(theta, send) if send else theta
                of_module.restore()
                self._attach_memory()

    @contextmanager
    def _only_reading(self, key: str) -> Iterator[None]:
        before = _fingerprint(self.values)
        yield
        if _fingerprint(self.values) != before:
            raise JobFailed("it changed `state`, which belongs to server_update", _ONLY_READ, key=key)

    def _report_unsent(self, theta: Tensor) -> None:
        if name := self._changed_parameter(self.module, theta):
            self._watches_message = False
            log.warning(
                "server_message: it changed %s of `model`, which is undone after the call; to give clients other "
                "weights, take the argument `send`, and call `send.update(model.state_dict())`",
                name,
            )

    def _with_sent(self, theta: Tensor, send: Mapping[Any, Any]) -> Tensor:
        """Return a copy of theta (d,) with the tensors of `send`. Those that do not travel must be unchanged."""
        sent, kept = theta.clone(), self._model.frozen | self._initial
        views, originals = shaped_views(sent, self._slices), shaped_views(theta, self._slices)
        for given, values in send.items():
            if (name := self._names.get(given)) is None:
                remedy = f"use the names of `model.state_dict()`, such as {next(iter(self._names))!r}"
                raise JobFailed(f"`send` has {given!r}, which is no tensor of the model", remedy, key=SERVER_MESSAGE)
            original = self._converted(name, originals[name]) if name in views else kept[name]
            if not isinstance(values, Tensor) or values.shape != original.shape:
                found = f"has the shape {list(values.shape)}" if isinstance(values, Tensor) else "is no tensor"
                remedy = f"send a tensor of shape {list(original.shape)}, and return other values as the message"
                raise JobFailed(f"`send[{given!r}]` {found}", remedy, key=SERVER_MESSAGE)
            values = values.detach()
            if same_values(values.to(original), original):
                continue
            if name in views:
                views[name].copy_(values)
            elif not (name.endswith("num_batches_tracked") or is_rounded(values.to(original), original)):
                remedy = "leave it out, or return it in the message; `kuiper check SPEC --build` lists the kinds"
                raise JobFailed(f"`send` changes {given}, which is not a shared tensor", remedy, key=SERVER_MESSAGE)
        return sent

    @cached_property
    def _names(self) -> dict[str, str]:
        """The first name of each tensor, by all of its names. Tied weights have several."""
        module = self._model.module
        first = {id(each): name for name, each in named_tensors(module).items()}
        named = (*module.named_parameters(remove_duplicate=False), *module.named_buffers(remove_duplicate=False))
        entries = module.state_dict(keep_vars=True).items()  # A hook may rename them.
        return {name: first[id(each)] for name, each in (*named, *entries) if id(each) in first}

    @cached_property
    def _tensors(self) -> ServerTensors:
        frozen = {name: self._model.frozen[name] for name in self._frozen}
        return ServerTensors(self.module, self._names, self._initial, frozen)

    def weights(self, theta: Tensor, update: Tensor) -> ClientWeights:
        """Return the weights theta + update, both (d,), by name. They may be written to the memory of the update."""
        assert self.update_function is not None
        may_keep = self.update_function.function.has_objects
        totals = shaped_views(torch.empty_like(update) if may_keep else update, self._slices)  # The link reuses rows.
        starts, changes = shaped_views(theta, self._slices), shaped_views(update, self._slices)
        weights = ClientWeights()
        for name, total in totals.items():
            if total.is_contiguous():
                torch.add(changes[name], starts[name], out=total)
            else:  # The user's code expects the usual memory format.
                total = total.movedim(1, -1).view(total.shape)
                for span in spans(len(total), total, rows=2 * total.shape[1:].numel()):
                    layouts.copy(total[span], changes[name][span] + starts[name][span])
            weights[name] = self._converted(
                name, total if total.is_cpu else total.clone()
            )  # GPU kernels need alignment.
        return weights

    def update(
        self, step: int, before: Tensor, theta: Tensor, clients: list[Client], **offered: Any
    ) -> tuple[Tensor, Any]:
        """Call `server_update` on the model theta (d,), and return the new model and the function's result.

        Args:
            before: (d,) the model before the algorithm's step.
            offered: `aggregate` and `exchange`.

        Raises:
            JobFailed: the function has changed a private or frozen tensor.
        """
        call = partial(self._call, step, before, theta, clients, instead=self._updating, **offered)
        result, steps = with_training_steps(lambda: call(state=self.values))
        self.training_steps = {step: self.training_steps.get(step, 0.0) + steps}
        theta = self._read_back(theta)
        self._replace_lost_memory()
        links, flattened = self._owned.links(), flatten(self.values, "state", SERVER_UPDATE)
        self.values.clear()
        self.values.update(adopted(*flattened, self._device))
        restore_links(self.values, links)
        return theta, result

    def take_reports(self, step: int, theta: Tensor, clients: list[Client], **offered: Any) -> Any:
        """Do `update` before the last exchange of a round, and return the function's result.

        Raises:
            JobFailed: the function has changed the model.
        """
        after, result = self.update(step, theta, theta, clients, **offered)
        now = shaped_views(after, self._slices)
        for name, before in shaped_views(theta, self._slices).items():
            if not same_values(now[name], before):
                text = f"it changed {name} of `model` in exchange {offered['exchange']}, after the weights were sent"
                raise JobFailed(text, "change `model` only in the last exchange, or use a copy", key=SERVER_UPDATE)
        return result

    def rehearse(
        self, step: int, before: Tensor, theta: Tensor, clients: list[Client], **offered: Any
    ) -> tuple[Tensor, dict[str, Tensor]]:
        """Do `update` on copies of the function, its state and the clients. Return the model, and what is `trained`."""
        original = self._updating
        of_module = Objects({MODEL: self.module}, self.module, self._model.node_calls.modules)
        function = original.copy(shared=of_module.by_path.values(), values=self.values)
        values, clients = function.values, copy.deepcopy(clients)
        try:
            with trial_calls():
                self._call(step, before, theta, clients, state=values, instead=function, **offered)
            return self._read_back(theta), _kept_tensors(values, function)
        finally:
            of_module.restore()
            self._attach_memory()

    def _call(self, step: int, before: Tensor, theta: Tensor, clients: list[Client], **more: Any) -> Any:
        function, module, earlier = self.update_function, self._load(self.module, theta), None
        assert function is not None
        if "global_model" in function.function.takes:
            earlier = self._load(self._global_model, before, trains=False)
        flags, references = Flags(module), 0 if earlier is None else _references(earlier)
        with self._guarding_frozen_parameters(SERVER_UPDATE), self._tensors.serving(), _explaining_loads():
            result = function(module, clients, step=step, global_model=earlier, **more)
            flags.restore_devices()
        if earlier is not None and _references(earlier) > references:
            del self._global_model  # The function has kept it, so the next call gets another.
        if earlier is not None and self._watches_global_model and is_sampled(step):
            self._report_write(earlier, before)
        return result

    def _report_write(self, global_model: nn.Module, before: Tensor) -> None:
        """Warn once if the parameters of `global_model` no longer have the values `before` (d,)."""
        if name := self._changed_parameter(global_model, before):
            self._watches_global_model = False
            log.warning(
                "server_update: it changed %s of `global_model`, a copy that is discarded after the call; write "
                "the result to `model`, and use copy.deepcopy(global_model) as a scratch model",
                name,
            )

    def _changed_parameter(self, module: nn.Module, theta: Tensor) -> str:
        """Return the name of a parameter that no longer has its values in theta (d,), or ""."""
        now = dict(module.named_parameters())
        for name, view in shaped_views(theta, self._slices).items():
            if name in now and not same_values(now[name].detach().to(view.device), self._converted(name, view)):
                return name
        return ""

    @cached_property
    def module(self) -> nn.Module:
        module = self._copy()
        for name, parameter in module.named_parameters():
            parameter.requires_grad_(name in self._model.trainable)
        for name, tensor in named_tensors(module).items():
            if name not in self._frozen and _is_dense(tensor):
                tensor.data = self._memory[name] = tensor.data.clone(memory_format=torch.contiguous_format)
        return module

    def _attach_memory(self) -> None:
        """Undo assignments to `.data` of the module's tensors."""
        tensors = named_tensors(self.module)
        for name, memory in self._memory.items():
            tensors[name].data = memory

    def _replace_lost_memory(self) -> None:
        """Give new memory to tensors whose `.data` a call has assigned. It may still hold the old or the new values."""
        tensors = named_tensors(self.module)
        for name, memory in self._memory.items():
            if (now := tensors[name].data).data_ptr() != memory.data_ptr():
                self._memory[name] = torch.empty_like(memory).copy_(now if now.shape == memory.shape else memory)
        self._attach_memory()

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
        watch_tied_tensors(module, self._names)
        return module

    @cached_property
    def _guard(self) -> FrozenGuard:
        return FrozenGuard(self.module, {name: self._model.frozen[name] for name in self._frozen}, by_value=True)

    @contextmanager
    def _guarding_frozen_parameters(self, key: str) -> Iterator[None]:
        guard = self._guard
        yield
        for name in self._frozen:
            self._model.frozen[name].requires_grad_(False)
        try:
            guard.accept_rewrites()
            guard.check()
            guard.check_all_values()
            self._model.guard.accept_rewrites(verified=self._frozen)  # The clients share these tensors.
        except FrozenChanged as error:
            message = f"it changed a frozen parameter ({error.message})"
            remedy = _share_it(error.tensor) if key == SERVER_UPDATE else _KEEP_IT
            raise FrozenChanged(message, remedy, key=key, tensor=error.tensor) from None

    def _converted(self, name: str, values: Tensor) -> Tensor:
        dtype = self._dtypes[name]
        return (values if dtype.is_floating_point else values.round()).to(dtype)

    def _load(self, module: nn.Module, theta: Tensor, trains: bool = True) -> nn.Module:
        """Give a module the shared values theta (d,) and the initial values of all else, in eval mode."""
        tensors = named_tensors(module)
        shared = {name: self._converted(name, view) for name, view in shaped_views(theta, self._slices).items()}
        for name, values in (self._initial | shared).items():
            if module is self.module and name in self._memory:
                values = self._memory[name].copy_(values)
            elif _is_dense(values):
                values = values.clone(memory_format=torch.contiguous_format)
            tensors[name].data = values
        for name in self._model.trainable:
            tensors[name].requires_grad_(trains).grad = None
        DerivedWeights(module).recompute()
        return in_eval_mode(module)

    def _read_back(self, theta: Tensor) -> Tensor:
        """Return the shared values (d,) of the module, into which theta was loaded."""
        tensors, theta = named_tensors(self.module), empty_like(theta).copy_(theta)
        for name, initial in self._initial.items():
            kind = "private" if name in self._private else "frozen" if name in self._model.frozen else ""
            if kind and not self._tensors.is_unchanged(tensors[name], initial) and is_persistent(self.module, name):
                message = f"it changed {name}, a {kind} tensor that no client receives"
                remedy = _share_it(name) if kind == "frozen" else _KEEP_IT
                raise FrozenChanged(message, remedy, key="server_update", tensor=name)
        for name, view in shaped_views(theta, self._slices).items():
            now = tensors[name].detach()
            if now.shape != view.shape:
                raise JobFailed(
                    f"it gave {name} the shape {list(now.shape)}", "keep the model's shapes", key="server_update"
                )
            if now.dtype == view.dtype or not torch.equal(now, self._converted(name, view)):  # else it would round
                layouts.copy(view, now)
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
            "`client.weights` has only the tensors that clients share, and none under local_only: use "
            "`client.state_dict()` or load into copy.deepcopy(model), and send other tensors in `upload`",
            key=SERVER_UPDATE,
        ) from error


def _is_dense(tensor: Tensor) -> bool:
    return tensor.layout is torch.strided


def _kept_tensors(values: Mapping[Any, Any], function: UserFunction | None) -> dict[str, Tensor]:
    """Return the tensors and arrays of a `state`, and of the attributes of an instance, by their paths."""
    found = {}
    for path, leaf in leaves_by_path({"state": values, "self": function.saved() if function else None}):
        for whole, each in leaves_by_path(leaf.state_dict() if isinstance(leaf, nn.Module) else leaf, path):
            if isinstance(each, Tensor | np.ndarray):
                found["/".join(map(str, whole))] = (
                    each.detach() if isinstance(each, Tensor) else torch.from_numpy(each.copy())
                )
    return found


def _fingerprint(state: Mapping[str, Any]) -> tuple[Any, list[Any]]:
    """Return a value that changes with any entry of a nested state, without reading its tensors."""
    leaves, structure = tree_flatten(state)
    return structure, [(id(leaf), getattr(leaf, "_version", 0)) for leaf in leaves]


def _share_it(name: str) -> str:
    """Return the remedy for a change of a frozen tensor."""
    return f"write `running_buffers: [{name}]` to send it to the clients and back, or keep your values in `state`"
