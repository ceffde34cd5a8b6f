"""Compositions: pre-aggregators one after the other, then a rule, with their f, state and draws."""

import inspect
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache, partial
from types import MappingProxyType
from typing import Any, cast

import numpy as np
import torch
from torch import Tensor

from kuiper import random, registry
from kuiper._base.signatures import signature
from kuiper.aggregation.arguments import as_count, as_mixed, as_returned, as_rows
from kuiper.aggregation.context import Context
from kuiper.aggregation.gram import GramView, RuleFunction, apply, unwrapped
from kuiper.aggregation.layers import Layer
from kuiper.boundary.calling import UserFunction, copies, is_callable_class, is_users
from kuiper.errors import SpecError
from kuiper.registry import Conf

Build = Callable[[Conf], Callable[..., Any]]
"""The function of a choice, with its parameters filled in."""
_NOTHING: Mapping[str, Any] = MappingProxyType({})
_OFFERED = ("generator", "state", "min_rows", "reference", "weights")
RADII = ("aggregator_radius", "pre_aggregator_radius")
_FROM_CONTEXT = object()
"""Placeholder of an argument that each call takes from its context."""


class Rule:
    """Pre-aggregators and a rule: (rows (n, d), f) -> (d,).

    Args:
        rule: as `registry.chosen` gives it: its name, bound and parameters.
        pre: pre-aggregators likewise, in the order in which they are applied.
        f: declared Byzantine rows, a whole number; a call may say another. None: 0, of rules that need none.
        seed: of rules that draw; a draw depends on it, on the name of what draws, and on the step.
        build: makes functions of choices; None takes their `_target_`.

    Raises:
        SpecError: the rule trusts a row, and a pre-aggregator does not keep the order of rows; it takes the senders'
            ids, and a pre-aggregator mixes rows; f is no whole number of 0 or more, or is not given and needed.

    Attributes:
        state: what is kept between calls, named tensors; replaced, never changed in place. A part that the user
            wrote is an entry itself, with its own state; see `kuiper.boundary.calling.stored`.
        weights: (n,) float64, what each row counted in the last result; None for a rule without weights.
        given_weights: (n,) the `samples` or the graph's weights that the last call has taken; None if neither.
        radii: the lengths that the parts derived from the rows in the last call, by their names in `RADII`.
        takes: names of the values of a `Context` that the parts declare in `_context_`.
        context: of the next calls, and of attacks that search against the rule. An algorithm replaces it each step.
        reorder: converts vectors for the user's parts, and back with `inverse=True`; None passes them as they are.
        requires: those of `samples` and `layers` that the user's parts take.
        node_samples: the weight of each node by id, for calls that pass no `samples`; None for equal weights.
        layers: the tensors in a row, if a part takes them.
    """

    def __init__(
        self, rule: Conf, pre: Sequence[Conf] = (), f: int | None = None, seed: int = 0, build: Build | None = None
    ) -> None:
        if any(conflict := registry.trust_conflict(pre, rule)) or any(conflict := registry.sender_conflict(pre, rule)):
            raise SpecError(*conflict)
        needing = registry.needing_f(pre, rule)
        if f is None and needing is not None:
            raise SpecError(
                f"{needing['_name_']} needs f, the number of Byzantine rows to tolerate, and none is given",
                f"pass f=1, say; it needs {registry.bound(needing)} rows",
            )
        self.conf, self.pre_confs, self.seed = rule, list(pre), seed
        self.f = 0 if f is None else as_count(f, "f")
        build = build or registry.function
        self._rule = _built(rule, build, "aggregator", seed)
        self._pres = [_built(one, build, "pre_aggregator", seed) for one in pre]
        self._knows_senders = all(  # An inline pre-aggregator may mix or reorder its inputs.
            conf.get("_keeps_senders_") or not conf.get("_inline_") or hasattr(made.func, "weigh")
            for conf, made in zip(pre, self._pres, strict=True)
        )
        self.state: dict[str, Any] = {}
        self.weights: np.ndarray | None = None
        self.given_weights: np.ndarray | None = None
        self.radii: dict[str, float] = {}
        self.takes = tuple(registry.context(pre, rule))
        self.context = Context()
        self.reorder: Callable[..., Tensor] | None = None
        self.requires = frozenset().union(*map(_required, (*self._pres, self._rule)))
        if "samples" in self.requires and any(conflict := registry.samples_conflict(pre, rule)):
            raise SpecError(*conflict, key="pre_aggregator")
        self.node_samples: np.ndarray | None = None
        self.layers: tuple[Layer, ...] = ()
        self._calls = 0

    def __call__(
        self,
        rows_nd: Tensor,
        f: int | None = None,
        step: int | None = None,
        own: int | None = None,
        weights: np.ndarray | None = None,
        *,
        nodes: Any = None,
        model: Tensor | None = None,
        scale: float | None = None,
        root: Tensor | None = None,
        samples: np.ndarray | None = None,
    ) -> Tensor:
        """Return the aggregate (d,) in the rows' dtype and on their device; the rows are never changed.

        Args:
            rows_nd: (n, d) of float16, bfloat16, float32 or float64, any strides. Of rows that require a gradient
                only the values are used: the result requires none.
            f: in place of the rule's own.
            step: what draws are keyed by; None counts calls.
            own: in gossip, the index of the node's own row: a rule that trusts a row trusts this one, and one with
                `_gossips_` aggregates the differences from it.
            weights: in gossip, (n,) of the rows on the graph, for rules that go by them.
            nodes, model, scale, root: replace those of `context` in this call.
            samples: (n,) the weights that `average` would give the rows.

        Raises:
            SpecError: rows or f are not of these types, or the context does not fit the rows.
            TooManyByzantine: the composition is not defined for so few rows.
            JobFailed: more than f rows are not finite, or a search passed its limit.
        """
        rows_nd = as_rows(rows_nd, str(self))
        f, n = self.f if f is None else as_count(f, "f"), len(rows_nd)
        registry.require_defined(self.pre_confs, self.conf, n, f)
        self._calls += 1
        step = self._calls if step is None else step
        centre_d = rows_nd[own] if own is not None and self.conf.get("_gossips_") else None
        if centre_d is not None:
            rows_nd, model, scale = rows_nd - centre_d, centre_d, 1.0
        view = GramView(rows_nd, f, self.conf["_name_"])
        context = self._context(view, samples, nodes=nodes, model=model, scale=scale, root=root)
        of_graph = weights if self._takes_weights else None
        self.given_weights = context["samples"].cpu().numpy() if "samples" in context else of_graph
        view = self._before(view, f, step, context)
        at_node = {name: value for name, value in {"reference": own, "weights": weights}.items() if value is not None}
        result, shares = apply(self._bound(self._rule, "rule", step, at_node=at_node, context=context), view, f)
        self._keep(shares, view, n)
        result = as_returned("aggregator", result, rows_nd, rows_nd.shape[1:])
        return result if centre_d is None else centre_d + result

    def _context(self, view: GramView, samples: np.ndarray | None = None, **given: Any) -> Mapping[str, Any]:
        """Return the values that the parts take, for the rows of a view."""
        if not (self.takes or self.requires):
            return _NOTHING
        context = replace(self.context, **{name: value for name, value in given.items() if value is not None})
        rows_nd = view.rows_nd
        values = context.arguments(self.takes, rows_nd, str(self))
        if "samples" in self.requires:
            if samples is None and self.node_samples is not None and context.nodes is not None:
                samples = self.node_samples[context.nodes]
            samples = np.ones(len(rows_nd)) if samples is None else samples
            dtype = torch.promote_types(rows_nd.dtype, torch.float32)  # A count can overflow float16.
            values["samples"] = torch.tensor(samples, dtype=dtype, device=rows_nd.device)
        if "layers" in self.requires:
            if not self.layers or self.layers[-1].slice.stop != rows_nd.shape[1]:
                raise SpecError(
                    f"is {self}, which takes `layers`, and its inputs here are not whole models or updates",
                    "remove that argument to aggregate fragments, uploads or single tensors",
                    key="aggregator",
                )
            values["layers"] = list(self.layers)
        return values

    def of_mixture(self, view: GramView) -> tuple[Tensor | None, np.ndarray | None]:
        """Apply the rule, with its f, to a view of rows for which it is defined.

        Returns:
            The result (d,) and None; of a rule that computes weights in n-space None, and the weights (n,) of the rows
            whose sum the result is.
        """
        self._calls += 1
        n, f, step = len(view), self.f, self._calls
        context = self._context(view)
        view = self._before(view, f, step, context)
        rule = self._bound(self._rule, "rule", step, context=context)
        function, parameters = unwrapped(rule)
        if not hasattr(function, "weigh") or view.n < n:
            result, weights = apply(rule, view, f)
            self._keep(weights, view, n)
            return result, None
        weights = function.weigh(view, f, **parameters)
        self._keep(weights.reshape(-1), view, n)
        return None, view.of(weights.reshape(1, -1))[0] / (1.0 if weights.ndim == 2 else weights.sum())

    @property
    def takes_groups(self) -> bool:
        """True if `on_groups` can be called."""
        plain = not (self._pres or self.takes or self.requires or self.conf.get("_gossips_"))
        return plain and hasattr(unwrapped(self._rule)[0], "on_groups")

    @property
    def _takes_weights(self) -> bool:
        """True if the rule goes by the weights of the graph in gossip."""
        return "weights" in _taken(self._rule.func)

    def on_groups(
        self, rows_bnd: Tensor, f: int, step: int, own_b: np.ndarray, weights_bn: np.ndarray
    ) -> Tensor | None:
        """Return the aggregates (b, d) of groups of rows, with the bits of a call for each; see `__call__`.

        None where a call for each is needed: the rule draws, or a row is not finite.
        """
        at_node = {"reference": own_b, "weights": weights_bn}
        function, parameters = unwrapped(self._bound(self._rule, "rule", step, at_node=at_node))
        return cast(RuleFunction, function).on_groups(rows_bnd, f, **parameters)

    def _before(self, view: GramView, f: int, step: int, context: Mapping[str, Any]) -> GramView:
        """Return the view of the vectors that pre-aggregators make for the rule."""
        self.radii = {}
        if self._pres:
            view = view.about_median()  # some rules start there: then one Gram product is enough
        for index, pre in enumerate(self._pres):
            following = registry.min_rows_of_chain(self.pre_confs[index + 1 :], self.conf, f)
            view = self._mixed(view, self._bound(pre, f"pre_aggregator {index}", step, following, context=context), f)
        return view

    def _keep(self, weights: np.ndarray | None, view: GramView, n: int) -> None:
        """Keep the rule's radius, and the shares of n rows in a result if the vectors have weights."""
        if view.radius is not None:
            self.radii["aggregator_radius"] = view.radius
        self.weights = None
        if weights is not None and view.n == n and self._knows_senders:
            share = view.of(weights[None])[0]
            self.weights = share / (share.sum() or 1.0)

    def __str__(self) -> str:
        return registry.names([*self.pre_confs, self.conf])

    @property
    def selected(self) -> list[int] | None:
        """Indices of the rows with weight in the last result, ascending; None before it, and without weights."""
        return None if self.weights is None else np.flatnonzero(self.weights).tolist()

    def influence(self, byzantine: Iterable[int]) -> float | None:
        """Return the share of the last result's weight that these rows had; None without weights."""
        if self.weights is None:
            return None
        rows = set(byzantine)
        if wrong := sorted(row for row in rows if not 0 <= row < len(self.weights)):
            raise SpecError(
                f"influence: the last call had {len(self.weights)} rows, and there is no row {wrong[0]}",
                f"give row numbers from 0 to {len(self.weights) - 1}",
            )
        return float(self.weights[sorted(rows)].sum())

    def copy(self, f: int | None = None, step: int | None = None) -> Rule:
        """Return a rule that goes on from the same state without changing this one's.

        Args:
            f: in place of this one's.
            step: what draws of its next call are keyed by; None for the number of that call.
        """
        other = object.__new__(Rule)
        other.__dict__ = self.__dict__ | {"state": copies(self.state)}
        other.f = self.f if f is None else f
        other._calls = self._calls if step is None else step - 1
        return other

    def _mixed(self, view: GramView, pre: Callable[..., Any], f: int) -> GramView:
        function, parameters = unwrapped(pre)
        if hasattr(function, "weigh"):
            weights_km = function.weigh(view, f, **parameters)
            if view.radius is not None:
                self.radii["pre_aggregator_radius"] = view.radius
            return view.mixed(weights_km, f)
        return GramView(as_mixed(pre(rows_nd := view.vectors(), f), rows_nd), f, view.rule)

    def _bound(
        self,
        part: partial,
        role: str,
        step: int,
        following: int = 1,
        at_node: Mapping[str, Any] = _NOTHING,
        context: Mapping[str, Any] = _NOTHING,
        is_reordered: bool = False,
    ) -> partial:
        """Fill in the arguments that depend on the call.

        They are a generator, the state, the rows that the next part needs, what a gossip node knows, and the context.
        Vectors are reordered once, at the user's outermost part. `is_reordered` is True for the parts within it.
        """
        reorder = self.reorder if isinstance(part.func, UserFunction) and not is_reordered else None
        if reorder is not None:
            context = {**context, **{name: reorder(context[name]) for name in ("model", "root") if name in context}}
            is_reordered = True
        taken = _taken(part.func)
        given: dict[str, Any] = {name: value for name, value in at_node.items() if name in taken}
        for name, value in part.keywords.items():
            if isinstance(value, partial):
                given[name] = self._bound(value, f"{role}.{name}", step, 1, at_node, context, is_reordered)
            elif value is _FROM_CONTEXT:
                given[name] = context[name]
        if "generator" in taken:
            given["generator"] = random.numpy_generator(self.seed, f"{role} {part.func.__name__}", 0, step)
        if "min_rows" in taken:
            given["min_rows"] = following
        if isinstance(part.func, UserFunction):
            inner = tuple(f"{role}.{name}." for name, value in part.keywords.items() if isinstance(value, partial))
            own = part.func.kept_in(self.state, f"{role}.", inner)
            call = partial(own.call_with_state, int(random.keys(self.seed, f"{role} globals", 0, step)))
            if reorder is not None:
                call = partial(_call_reordered, call, reorder)
            return partial(call, **given)
        if "state" in taken:
            given["state"] = _PartState(self, role)
        return partial(part, **given) if given else part


def _call_reordered(
    call: Callable[..., Any], reorder: Callable[..., Tensor], rows_nd: Tensor, /, *args: Any, **given: Any
) -> Any:
    """Call a part with its rows converted by `reorder`, and convert its result back."""

    def restore(value: Any) -> Any:
        return reorder(value, inverse=True) if isinstance(value, Tensor) else value

    result = call(reorder(rows_nd), *args, **given)
    return (restore(result[0]), result[1]) if isinstance(result, tuple) and len(result) == 2 else restore(result)


def _required(part: partial) -> set[str]:
    """Return those of `samples` and `layers` that a part or its inner rules take."""
    names = {name for name in registry.IF_PLACEHOLDER["aggregator"] if part.keywords.get(name) is _FROM_CONTEXT}
    return names.union(*(_required(each) for each in part.keywords.values() if isinstance(each, partial)))


def _taken(function: Callable[..., Any]) -> frozenset[str]:
    return function.takes if isinstance(function, UserFunction) else _parameters(function)


@lru_cache(maxsize=256)
def _parameters(function: Callable[..., Any]) -> frozenset[str]:
    """Return the names of a function's parameters."""
    try:
        return frozenset(signature(function).parameters)
    except ValueError:  # Functions written in C, such as torch.dist, have no signature.
        return frozenset()


class _PartState(dict):
    """The state of one built-in part of a rule, kept under its role in the rule's."""

    def __init__(self, rule: Rule, role: str) -> None:
        super().__init__(
            {key.removeprefix(f"{role}."): value for key, value in rule.state.items() if key.startswith(f"{role}.")}
        )
        self._rule, self._role = rule, role

    def __setitem__(self, name: str, value: Tensor) -> None:
        super().__setitem__(name, value)
        self._rule.state[f"{self._role}.{name}"] = value


def make(spec: Any, f: int | None = None, pre: Any = (), seed: int = 0) -> Rule:
    """Make a rule from a choice as a spec writes it.

    >>> import torch
    >>> make({"ctma": {"base": "median"}}, f=1)(torch.tensor([[0.0], [1.0], [2.0], [3.0], [100.0]]))
    tensor([1.5000])

    Args:
        spec: `name` or `{name: {parameter: value}}`, as behind `aggregator:`.
        f: declared Byzantine rows; needed but for rules that tolerate none.
        pre: one or a list of them, as behind `pre_aggregator:`.
        seed: of rules that draw.

    Raises:
        SpecError: there is no such name, parameter or value; f is missing or no whole number; or the rule trusts
            a row or takes the senders' ids, and a pre-aggregator does not keep them.
    """
    pres = [registry.chosen("pre_aggregator", word) for word in registry.as_list(pre)]
    return Rule(registry.chosen("aggregator", spec), pres, f, seed)


def names() -> list[str]:
    """Return the names of all rules that `make` knows."""
    return list(registry.table("aggregator"))


def pre_names() -> list[str]:
    """Return the names of all pre-aggregators that `make` knows."""
    return list(registry.table("pre_aggregator"))


def _built(conf: Conf, build: Build, key: str, seed: int) -> partial:
    """Return a choice's function as a partial; rules among its parameters are built too."""
    inner = {name: _built(conf[name], build, key, seed) for name in conf.get("_rules_") or ()}
    made = partial(build({name: value for name, value in conf.items() if name not in inner}))
    per_call = inner | dict.fromkeys(conf.get("_context_") or (), _FROM_CONTEXT)
    is_kuipers = not is_users(conf) or hasattr(made.func, "weigh") or hasattr(made.func, "on_view")
    if is_kuipers:
        return partial(made, **per_call)
    return _users_part(made, per_call, key, seed, registry.IF_PLACEHOLDER[key])


def _users_part(
    made: partial, per_call: Mapping[str, Any], key: str, seed: int, if_placeholder: Sequence[str] = ()
) -> partial:
    """Return the user's function as a partial whose keywords are the arguments that depend on the call."""
    if not is_callable_class(made.func):
        inner = {name: each for name, each in made.keywords.items() if isinstance(each, partial)}
        for name, each in inner.items():
            if (
                inspect.isfunction(each.func)
                and "state" in _parameters(each.func)
                and not hasattr(each.func, "on_view")
            ):
                inner[name] = _users_part(each, {}, key, seed)
        per_call = {**inner, **per_call}
    own = UserFunction(key, made, _OFFERED, seed, always=per_call)
    unset = own.unset_after(2).intersection(if_placeholder)  # The updates and f may have any name.
    own.takes |= unset
    return partial(own, **{**dict.fromkeys(unset, _FROM_CONTEXT), **per_call})
