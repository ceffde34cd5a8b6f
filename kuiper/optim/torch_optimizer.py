"""Any `torch.optim` optimizer behind kuiper's functional interface."""

import copy
import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from typing import Any, cast

import torch
from torch import Tensor, nn
from torch.utils._pytree import tree_leaves

from kuiper._base.memory.transfer import on_host
from kuiper._base.signatures import signature
from kuiper._base.user_code import call_user
from kuiper.errors import SpecError
from kuiper.optim._nested import nested, snapshot
from kuiper.optim.base import State
from kuiper.optim.layout import Slices, shaped_views

log = logging.getLogger(__name__)

_STARTED = "started tensors"
_INNER = ">"
"""Marks the state entries of a wrapped optimizer, once for each level."""
MakeOptimizer = Callable[[Any], torch.optim.Optimizer]
REQUIREMENT = (
    "elsewhere an optimizer must step from the gradients alone and keep tensors or numbers in `state[parameter]`"
)


class UnsupportedOptimizer(SpecError):
    """An optimizer that only the user's own function can step."""


@dataclass(frozen=True)
class ParameterGroup:
    """Parameters with options of their own.

    Attributes:
        patterns: shell-style patterns of parameter names. A parameter belongs to the first group that matches it.
        options: such as `lr`, in place of the optimizer's defaults.
        make: builds another optimizer for this group, as Muon needs for biases.
    """

    patterns: Sequence[str]
    options: Mapping[str, Any] = field(default_factory=dict)
    make: MakeOptimizer | None = None


class TorchOptimizer:
    """Steps flat vectors with a torch optimizer, which sees each parameter in its real shape.

    The torch optimizer keeps nothing between calls: each step loads one node's state into it and reads it back. State
    with a value per parameter, such as `exp_avg`, is one flat vector (d,), so gossip can mix it.

    Args:
        make: builds the optimizer from parameters or parameter groups.
        slices: of the trainable parameters.
        _parameters: the module's own, by name. They hold a node's values during a step only. None makes stand-ins.

    Attributes:
        learning_rates: of all parameter groups, the default group first.

    Raises:
        SpecError: a pattern matches nothing, or the optimizer needs a closure or keeps state that cannot be saved.
    """

    def __init__(
        self,
        make: MakeOptimizer,
        slices: Slices,
        groups: Sequence[ParameterGroup] = (),
        device: torch.device | str = "cpu",
        *,
        _parameters: Mapping[str, nn.Parameter] | None = None,
    ) -> None:
        self._slices = slices
        self._parameters = _parameters or {
            name: nn.Parameter(torch.ones(shape, device=device)) for name, (_, shape) in slices.items()
        }
        self._make, self._parameter_groups, self._generator_state = make, groups, torch.get_rng_state()
        with self._borrowed(copies=True):
            for parameter in self._parameters.values():
                parameter.data += 1  # shows whether the constructor reads the weights
            self._build()
            shifted = _tensors(self._optimizers, "state", "groups", "attributes")
            self._templates = self._find_state()
        with self._borrowed(copies=True):  # again, so that nothing of the trial step is left in it
            self._build()
            self._reads_weights = not _equal(shifted, _tensors(self._optimizers, "state", "groups", "attributes"))
            self._shared_tensors = _tensors(self._optimizers, "groups", "attributes") if self._reads_weights else []
        self.learning_rates = learning_rates(self._optimizers)
        self._initial = {name: copy.deepcopy(self._state_of(name)) for name in slices}
        self._flat_keys = sorted({key for name in slices for key in self._templates[name] if self._is_flat(name, key)})
        self._host_keys = [_STARTED] + [
            f"optimizer {key} {name}"
            for name, template in self._templates.items()
            for key, value in template.items()
            if not self._is_flat(name, key) and (not isinstance(value, Tensor) or value.is_cpu)
        ]
        """State that is needed on the CPU even if the model is on a GPU, such as Adam's step counts."""

    @property
    def main_optimizer(self) -> torch.optim.Optimizer:
        """The optimizer of the default parameter group."""
        return self._optimizers[0]

    @property
    def keeps_state(self) -> bool:
        """True if a step depends on earlier ones, as with momentum."""
        return any(self._templates.values())

    def _construct(self) -> list[torch.optim.Optimizer]:
        """Return new optimizers. A constructor that draws random numbers gets the same ones each time."""
        with torch.random.fork_rng(devices=[]):
            torch.set_rng_state(self._generator_state)
            return optimizers(self._make, self._parameter_groups, self._parameters)

    def _build(self) -> None:
        self._optimizers = self._construct()
        self._groups = [group for optimizer in self._optimizers for group in optimizer.param_groups]
        self._optimizer_of = {p: one for one in self._optimizers for group in one.param_groups for p in group["params"]}
        self._states = {one: _distinct_states(one) for one in self._optimizers}
        """For each optimizer, its `state` and those of the optimizers that it wraps."""

    @contextmanager
    def _borrowed(self, copies: bool = False) -> Iterator[None]:
        """Give the parameters their own memory back after a `with` block, which may begin with float32 copies."""
        own = [(parameter, parameter.data) for parameter in self._parameters.values()]
        for parameter, data in own if copies else ():
            parameter.data = data.to(torch.float32, memory_format=torch.contiguous_format, copy=True)
        try:
            yield
        finally:
            for parameter, data in own:
                parameter.grad, parameter.data = None, data

    @property
    def lr(self) -> float:
        return self.learning_rates[0]

    def init(self, theta: Tensor) -> State:
        """Return the state for theta (d,) or (k, d): zeros, or what a constructor that reads the weights creates."""
        lead = theta.shape[:-1]
        state = {_STARTED: theta.new_zeros((*lead, len(self._slices), 1), dtype=torch.bool)}
        state |= {f"optimizer {key}": theta.new_zeros(theta.shape) for key in self._flat_keys}
        for name, template in self._templates.items():
            for key, value in template.items():
                if not self._is_flat(name, key):
                    like = torch.as_tensor(value, dtype=torch.float64 if isinstance(value, float) else None)
                    state[f"optimizer {key} {name}"] = theta.new_zeros((*lead, *like.shape), dtype=like.dtype)
        if self._reads_weights:
            nodes: Sequence[Any] = range(len(theta)) if theta.dim() == 2 else [...]
            for node in nodes:
                self._init_node(theta[node], {name: each[node] for name, each in state.items()})
        return state

    def _init_node(self, theta: Tensor, state: State) -> None:
        """Construct the optimizer at one node's weights, and write the state that this creates."""
        with self._borrowed():
            for name, view in shaped_views(theta, self._slices).items():
                self._parameters[name].data = view.clone(memory_format=torch.contiguous_format)
            made = self._construct()
        if not _equal(self._shared_tensors, _tensors(made, "groups", "attributes")):
            raise _unsupported("it copies the weights to a place outside `state[parameter]`, which nodes would share")
        flat = {key: shaped_views(state[f"optimizer {key}"], self._slices) for key in self._flat_keys}
        for states in map(_distinct_states, made):
            for name, parameter in self._parameters.items():
                for key, value in _entries(states, parameter).items():
                    if key in self._templates[name]:
                        place = flat[key][name] if self._is_flat(name, key) else state[f"optimizer {key} {name}"]
                        place[...] = value.detach() if isinstance(value, Tensor) else value

    def step(
        self,
        theta: Tensor,
        gradient: Tensor,
        state: State,
        lr_scale: float = 1.0,
        out: Tensor | None = None,
        used: Tensor | None = None,
    ) -> tuple[Tensor, State]:
        """Take one step of theta (d,) or (k, d). The inputs are not changed, unless `out` is theta.

        Args:
            used: (tensors,) or (k, tensors), False for a parameter whose gradient is None.
        """
        return self.step_(theta, gradient, {name: each.clone() for name, each in state.items()}, lr_scale, out, used)

    def step_(
        self,
        theta: Tensor,
        gradient: Tensor,
        state: State,
        lr_scale: float = 1.0,
        out: Tensor | None = None,
        used: Tensor | None = None,
    ) -> tuple[Tensor, State]:
        """Take a `step` that overwrites the state."""
        out = theta.clone() if out is None else out.copy_(theta)
        for group, lr in zip(self._groups, self.learning_rates, strict=True):
            group["lr"] = lr * lr_scale
        nodes: Sequence[Any] = range(len(theta)) if theta.dim() == 2 else [...]
        with self._borrowed(), on_host({key: state[key] for key in self._host_keys}) as counters:
            for node in nodes:
                has_gradient = [True] * len(self._slices) if used is None else used[node].tolist()
                own = {name: each[node] for name, each in {**state, **counters}.items()}
                self._step_node(out[node], gradient[node], own, has_gradient)
        return out, state

    def _step_node(self, theta: Tensor, gradient: Tensor, state: State, used: list[bool]) -> None:
        """Update one node's parameters and state in place."""
        views = shaped_views(theta, self._slices)
        gradients = shaped_views(gradient.to(theta.dtype, copy=True), self._slices)  # an optimizer may write to them
        flat = {key: shaped_views(state[f"optimizer {key}"], self._slices) for key in self._flat_keys}
        started, stored = state[_STARTED].flatten().tolist(), dict[str, State]()
        for index, (name, parameter) in enumerate(self._parameters.items()):
            parameter.grad, parameter.data = None, views[name].contiguous()
            if not used[index] or parameter not in self._optimizer_of:
                continue
            self._set_gradient(parameter, gradients[name].contiguous())
            template = self._templates[name]
            stored[name] = {
                key: flat[key][name] if self._is_flat(name, key) else state[f"optimizer {key} {name}"]
                for key in template
            }
            entries = {} if started[index] else copy.deepcopy(self._initial[name])
            for key, value in stored[name].items():
                if started[index] or (self._reads_weights and key in entries):
                    entries[key] = _like(template[key], value)
            for depth, holder in enumerate(self._states[self._optimizer_of[parameter]]):
                holder[parameter] = {
                    key.lstrip(_INNER) if depth else key: value
                    for key, value in entries.items()
                    if key.count(_INNER) == depth
                }
        for optimizer in self._optimizers:
            optimizer.step()
        for name, places in stored.items():
            views[name].copy_(self._parameters[name].detach())
            found = self._state_of(name)
            if found.keys() != places.keys():
                raise _unsupported(f"the entries of its state for {name} change from step to step")
            for key, place in places.items():
                place[...] = found[key]
        state[_STARTED] |= state[_STARTED].new_tensor(used)[:, None]

    def _find_state(self) -> dict[str, dict[str, Any]]:
        """Take a step on placeholder values, and return an example of each entry of each parameter's state."""
        for parameter in self._parameters.values():
            self._set_gradient(parameter, torch.ones_like(parameter))
        before = self._shared_numbers()
        for optimizer in self._optimizers:
            closure = signature(optimizer.step).parameters.get("closure")
            if closure is not None and closure.default is closure.empty:
                raise _unsupported(f"{type(optimizer).__name__} needs a closure that computes the loss again")
            if getattr(optimizer, "is_second_order", False):  # timm's mark
                raise _unsupported(f"{type(optimizer).__name__} needs the gradients of `backward(create_graph=True)`")
            try:
                call_user("optimizer", optimizer.step)
            except (AssertionError, RuntimeError, TypeError, ValueError) as error:
                if "closure" in str(error).lower() or "'NoneType' object is not callable" in str(error):
                    raise _unsupported(
                        f"{type(optimizer).__name__} needs a closure that computes the loss again"
                    ) from error
                raise
        foreign = any(
            key not in self._optimizer_of for states in self._states.values() for one in states for key in one
        )
        if foreign or self._shared_numbers() != before or self._updates_group_tensors():
            raise _unsupported(
                "it keeps state outside `state[parameter]`, such as in `param_groups`, which nodes would share"
            )
        templates = {name: self._state_of(name) for name in self._slices}
        for name, template in templates.items():
            for key, value in template.items():
                if isinstance(value, Tensor):
                    template[key] = value.new_zeros(()).expand(value.shape)
                elif not isinstance(value, int | float):
                    raise _unsupported(f"its state {key!r} of {name} is a {type(value).__name__}")
        return templates

    def _shared_numbers(self) -> list[Any]:
        places = [
            place for one in self._optimizers for each in nested(one) for place in (*each.param_groups, vars(each))
        ]
        return [value for place in places for value in place.values() if type(value) in (int, float)]

    def _updates_group_tensors(self) -> bool:
        """Return True if another step changes a tensor in `param_groups`. The first may have cached a constant."""
        groups = [group for one in self._optimizers for each in nested(one) for group in each.param_groups]
        saved = [(group, key, each.clone()) for group in groups for key, each in group.items() if torch.is_tensor(each)]
        for optimizer in self._optimizers if saved else ():
            optimizer.step()
        return not all(torch.equal(group[key], each) for group, key, each in saved)

    def _state_of(self, name: str) -> dict[str, Any]:
        parameter = self._parameters[name]
        states = self._states[self._optimizer_of[parameter]] if parameter in self._optimizer_of else []
        return _entries(states, parameter)

    def _is_flat(self, name: str, key: str) -> bool:
        value, shape = self._templates[name][key], self._slices[name][1]
        return (
            isinstance(value, Tensor)
            and key.lstrip(_INNER) != "step"
            and (value.shape, value.dtype) == (shape, torch.float32)
        )

    def _set_gradient(self, parameter: Tensor, gradient: Tensor) -> None:
        sparse = isinstance(self._optimizer_of.get(parameter), torch.optim.SparseAdam)
        parameter.grad = gradient.to_sparse(1) if sparse else gradient


class ServerTorchOptimizer(TorchOptimizer):
    """The optimizer of a federated server, whose `state` also has entries that belong to the algorithm."""

    def step(
        self,
        theta: Tensor,
        gradient: Tensor,
        state: State,
        lr_scale: float = 1.0,
        out: Tensor | None = None,
        used: Tensor | None = None,
    ) -> tuple[Tensor, State]:
        keys = [name for name in state if name == _STARTED or name.startswith("optimizer ")]
        return super().step(theta, gradient, {name: state[name] for name in keys}, lr_scale, out, used)


def _distinct_states(optimizer: torch.optim.Optimizer) -> list[dict[Tensor, Any]]:
    return list({id(each.state): each.state for each in nested(optimizer)}.values())


def _entries(states: Sequence[Mapping[Tensor, Any]], parameter: Tensor) -> dict[str, Any]:
    return {
        _INNER * depth + key: value
        for depth, state in enumerate(states)
        for key, value in state.get(parameter, {}).items()
        if value is not None
    }


def _tensors(optimizers: Sequence[torch.optim.Optimizer], *parts: str) -> list[Tensor]:
    """Return copies of the tensors in these parts of the optimizers' snapshots, except for the parameters."""
    leaves = tree_leaves([each[part] for one in optimizers for each in snapshot(one) for part in parts])
    return [leaf.clone() for leaf in leaves if isinstance(leaf, Tensor) and not isinstance(leaf, nn.Parameter)]


def _equal(first: Sequence[Tensor], second: Sequence[Tensor]) -> bool:
    return len(first) == len(second) and all(map(torch.equal, first, second))


def _like(template: Any, stored: Tensor) -> Any:
    return stored.to(template.device).contiguous() if isinstance(template, Tensor) else stored.item()


def learning_rates(optimizers: Sequence[torch.optim.Optimizer]) -> list[float]:
    """Return the learning rates of all parameter groups."""
    rates = [group.get("lr") for optimizer in optimizers for group in optimizer.param_groups]
    if not all(isinstance(rate, int | float) for rate in rates):
        raise SpecError(
            "it has no learning rate for the schedule to scale", "give it a number as `lr`", key="optimizer"
        )
    if any(group.get("lr_scale", 1) != 1 for optimizer in optimizers for group in optimizer.param_groups):
        log.warning("optimizer: kuiper does not apply `lr_scale` of a parameter group; multiply the group's `lr` by it")
    return cast(list[float], rates)


def optimizers(
    make: MakeOptimizer, groups: Sequence[ParameterGroup], parameters: Mapping[str, nn.Parameter]
) -> list[torch.optim.Optimizer]:
    """Divide the parameters among the groups. Return the main optimizer, then those of groups with their own."""
    left, main, others = dict(parameters), list[dict[str, Any]](), []
    for group in groups:
        for pattern in group.patterns:
            if not any(fnmatchcase(name, pattern) for name in left):
                raise SpecError(
                    f"{pattern!r} matches no trainable parameter that earlier groups left",
                    f"match whole names with `*` for any text; these are left: {', '.join(list(left)[:20]) or 'none'}",
                    key="optimizer.param_groups",
                )
        members = [left.pop(name) for name in list(left) if any(fnmatchcase(name, one) for one in group.patterns)]
        if group.make is None:
            main.append({"params": members, **group.options})
        else:
            others.append(group.make(members))
    if not left and not main:
        return others
    options = {key for each in main for key in each} - {"params"}
    rest = [{"params": list(left.values())}] if left else []
    optimizer = make(rest + main if main else list(left.values()))
    if not isinstance(optimizer, torch.optim.Optimizer):
        raise SpecError(
            f"its target returns {type(optimizer).__name__}", "return a torch.optim.Optimizer", key="optimizer"
        )
    if unknown := sorted(options - optimizer.defaults.keys()):  # torch would ignore a misspelt option
        raise SpecError(
            f"{unknown[0]!r} is not an option of {type(optimizer).__name__}",
            f"its options are {', '.join(optimizer.defaults)}",
            key="optimizer.param_groups",
        )
    return [optimizer, *others]


def _unsupported(reason: str) -> SpecError:
    return UnsupportedOptimizer(
        reason, f"step it yourself in a `local_update`, which takes it as `optimizer`; {REQUIREMENT}", key="optimizer"
    )
