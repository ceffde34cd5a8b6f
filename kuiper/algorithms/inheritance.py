"""The state that a fork or a replay takes from the checkpoints of another run.

That run had the same processes as this one, or this one is a simulation, which joins the state of all of them.
"""

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from fnmatch import filter as matching
from itertools import takewhile
from pathlib import Path
from typing import Any

import numpy as np
import torch

from kuiper.aggregation.sums import ordered_mean
from kuiper.compat.configs import NEW_STATE
from kuiper.compression import ERROR
from kuiper.compression.power_sgd_all_reduce import WARM_START
from kuiper.errors import SpecError
from kuiper.optim import State
from kuiper.record.checkpoint import StoredTensor, verified
from kuiper.record.checkpoint_history import History
from kuiper.record.checkpoints import SUFFIX, StoredPart
from kuiper.record.metrics import read_metrics

_RULE = ("aggregator*", "pre_aggregator", "f", "f_servers", "algorithm.model_rule", "algorithm.fragments")
_PARTS = {
    "rule": _RULE,
    "root": (*_RULE, "optimizer*", "worker_momentum*"),
    "attack": ("attack*", "server_attack*", "*byzantine*", "algorithm.fragments"),
    "selector": ("selector*",),
    "untrained": (),
    "budgets": ("eval_at_*",),
    "server_update": ("server_update*",),
    "server_message": ("server_message*",),
    "server_select": ("server_select*",),
    "passes": ("local_update*", "algorithm*", "batch_size"),
    "node": (
        "train_step",
        "train_step._target_",
        "local_update",
        "local_update._target_",
        "peer_update",
        "peer_update._target_",
    ),
}
"""A word in the prefix of a part's state, and patterns of the settings whose change invalidates that state."""
_OTHER_PARTS = ("algorithm.*", "clock", "devices*", "availability*")
_CLOCKS = ("sent at", "times")
"""State with one value for each node that a process's clock knows."""
_LENGTHS = ("steps", "rounds", "epochs")
_OUTSIDE_TRAINING = (
    *_LENGTHS, "stop_at*", "patience*", "on_divergence", "eval*", "score*", "metrics*",
    "primary_metric*", "predictions*", "fine_tune_*", "checkpoint_interval", "save_model*", "client_state_memory",
    "self_check", "tracker*", "engine", "device", "threads", "loader_workers", "security", "silence", "ports*",
)  # fmt: skip
"""Patterns of the settings that cannot make any state of the training start fresh."""


class Inheritance:
    """The checkpoints of all processes of a run at one step.

    Args:
        about: `job.parent` or `job.replay` of the resolved configuration. Its `folder` holds PROCESS.checkpoint of each
            process, and the records of the first. `changed` lists the settings that differ in this run, as `optimizer`
            for another choice or `optimizer.lr`. Forks from before 0.9.0 lack `keeps_initial`: any change but that of
            the length has replaced their initial model, also for clients that had not trained.
        is_fork: False for a replay.
    """

    def __init__(self, about: Mapping[str, Any], is_fork: bool) -> None:
        self.folder = folder = Path(about["folder"])
        self.step: int = about["step"]
        self.is_fork, self._about, self._changed = is_fork, about, about.get("changed", ())
        self._keeps_initial = about.get("keeps_initial", False)
        if self._keeps_initial:
            self._changed = [key for key in self._changed if key != "algorithm.evaluated_peers"]
        harmless = self.changes(*(_OUTSIDE_TRAINING if self._keeps_initial else _LENGTHS))
        self._replaces_model = set(self._changed) != set(harmless)
        self._initial: torch.Tensor | None = None
        self._parts: dict[str, list[StoredPart]] = {"serve": [], "work": []}
        for values, tensors in map(verified, folder.glob(f"*{SUFFIX}")):
            for role in values:
                own = {name.partition(".")[2]: each for name, each in tensors.items() if name.startswith(f"{role}.")}
                self._parts[role].append((values[role], own))
        for parts in self._parts.values():
            parts.sort(key=lambda part: part[0]["nodes"])
        if not self._parts["serve"]:
            raise SpecError(f"the checkpoint that this run starts from is not in {folder}", "fork its parent again")

    def events(self) -> Iterator[dict[str, Any]]:
        """Iterate over the first process's events up to the checkpoint.

        Epsilon is left out if a fork does not keep the guarantee, so that no reader takes it for the fork's last value.
        """
        void = self.is_fork and self._about["spent"].keys() == {"later"}
        for event in takewhile(
            lambda each: each.get("step", 0) <= self.step, read_metrics(self.folder / "metrics.jsonl")
        ):
            if event["event"] not in ("start", "end", "not_inherited"):
                yield {key: value for key, value in event.items() if not (void and key.startswith("epsilon"))}

    def record(self) -> dict[str, Any]:
        """Return the state of the first process's recorder."""
        values = self._parts["serve"][0][0]
        history = {"perf": History(self.folder).resume(values["history"])} if "history" in values else {}
        record = {**values["record"], **history}
        if self.is_fork and "ending" in record:  # a fork goes on where a result has ended its parent
            record["ending"] |= {"stopped": 0, "why": {}, "best": None, "stale": 0}
            record["ending"] |= {"schedule": None} if self.changes("schedule*") else {}
        return record

    def initial_model(self) -> Any:
        """Return the digest of the model with which the inherited record begins; None before 0.9.0."""
        start = next(each for each in read_metrics(self.folder / "metrics.jsonl") if each["event"] == "start")
        return start.get("conditions", {}).get("initial_model")

    def set_model(self, theta: torch.Tensor) -> None:
        """Set the initial model (d,), which fresh state derives from, to that of the server or the mean of all nodes.

        A fork that trains as its parent does has no fresh state, and keeps the initial model.

        Raises:
            SpecError: the models differ in size.
        """
        size, rows = len(theta), list[torch.Tensor]()
        for role, parts in self._parts.items():
            for values, tensors in parts:
                if "theta" in tensors and not rows:
                    rows = [tensors["theta"].read()]
                elif "thetas" in tensors:
                    models = zip(values["nodes"], tensors["thetas"].rows(), strict=False)
                    rows += [row for node, row in models if role == "serve" or node not in self._about["byzantine"]]
        if (len(rows[0]) != size) if rows else self._replaces_model:
            raise SpecError(
                f"the model of this fork shares {size} values among nodes, which its parent's checkpoint does not have",
                "keep the model's layers and its private tensors, or start a new run with `init_from`",
            )
        if not self._replaces_model:
            return
        may_store_clients = self._invalid() or any("trained" in values for values, _ in self._parts["work"])
        if self._keeps_initial and may_store_clients:
            self._initial = theta.to("cpu", copy=True)
        theta.copy_(rows[0] if len(rows) == 1 else ordered_mean(torch.stack(rows)))

    def untrained(self, theta: torch.Tensor, fresh_state: Callable[[], State]) -> State:
        """Return the state of a client that has not trained, as far as `set_model(theta)` has affected it.

        It derives from the initial model as in the parent, unless the state of all clients starts fresh.
        """
        if self._initial is None:
            return {}
        inherited, theta.data = theta.data, self._initial.to(theta.device)
        before = fresh_state()
        theta.data = inherited
        after = fresh_state()
        chosen = after if self._invalid() else before
        return {name: each[0] for name, each in chosen.items() if not torch.equal(before[name], after[name])}

    def times(self, role: str, nodes: np.ndarray, count: int) -> np.ndarray:
        """Return the times of a block's link, which has `count` of them, or one time for all."""
        latest = max(max(values["times"]) for values, _ in self._parts["serve"])
        if self.changes("num_*", "algorithm", "clock"):
            return np.array([latest])
        of_node: dict[int, float] = {}
        for values, _ in self._parts[role]:
            if values["nodes"] == nodes.tolist() and len(values["times"]) == count:
                return np.array(values["times"])
            if len(values["times"]) > len(values["nodes"]):  # its process kept a copy of the virtual clock
                of_node |= {node: values["times"][node] for node in values["nodes"]}
        return np.array([of_node.get(node, latest) for node in nodes.tolist()])

    def parts(self, role: str, nodes: np.ndarray, prefixes: Iterable[str]) -> dict[str, StoredTensor]:
        """Return the state of those aggregators, attacks and other parts whose settings are unchanged."""
        valid = tuple(prefix for prefix in prefixes if not self._invalid(*_settings_of(prefix)))
        found = {name: each for _, tensors in reversed(self._of(role, nodes)) for name, each in tensors.items()}
        return {name: each for name, each in found.items() if name.startswith(valid)}

    def dense(self, role: str, nodes: np.ndarray, fresh: State, optimizer: tuple[str, Collection[str]]) -> State:
        """Return those tensors of a role that can replace the `fresh` ones.

        Args:
            optimizer: the group of the role's optimizer, and the names of its state.
        """
        parts, found = self._of(role, nodes), {}
        for name, like in fresh.items():
            stored = [tensors[name] for _, tensors in parts if name in tensors]
            if stored and self._is_valid(name, optimizer) and (tensor := _joined(name, stored, like)) is not None:
                found[name] = tensor
        has_fresh_state = any(_owner(name, optimizer) == "algorithm" for name in fresh.keys() - found.keys())
        if has_fresh_state and (self._replaces_model or not self._keeps_initial):
            found.pop("thetas", None)  # a method's fresh state assumes that all peers begin with one model
        if self.is_fork:
            found.pop("asked", None)  # the parent's rounds enter epsilon with the parent's noise
        return found

    def sparse(
        self, nodes: np.ndarray, fresh: State, optimizer: tuple[str, Collection[str]]
    ) -> Iterator[tuple[int, str, torch.Tensor]]:
        """Iterate over the node, name and value of each tensor that a block's clients can continue from."""
        hosted = set(nodes.tolist())
        for values, tensors in self._of("work", nodes):
            for name, like in fresh.items():
                if name in tensors and tensors[name].shape[1:] == like.shape and self._is_valid(name, optimizer):
                    rows = zip(values.get("trained", values["nodes"]), tensors[name].rows(), strict=True)
                    yield from ((node, name, row.to(like.device)) for node, row in rows if node in hosted)

    def left_out(self, role: str, nodes: np.ndarray, fresh: Iterable[str], taken: Iterable[str]) -> list[str]:
        """Return the names of the state that is dropped or begins anew, without the ids of nodes."""
        stored = [name for _, tensors in self._of(role, nodes) for name, each in tensors.items() if 0 not in each.shape]
        names = {*fresh, *stored} - {*taken, "theta", *NEW_STATE}
        return sorted({re.sub(r" \d+\b", "", name).replace("thetas", "each node's own model") for name in names})

    def _of(self, role: str, nodes: np.ndarray) -> list[StoredPart]:
        parts = self._parts[role]
        return [part for part in parts if np.isin(part[0]["nodes"], nodes).any()] or parts[: role == "serve"]

    def _is_valid(self, name: str, optimizer: tuple[str, Collection[str]]) -> bool:
        owner = _owner(name, optimizer)
        if owner == "algorithm":
            return not self._invalid("topology*")
        return name == "theta" or not self.changes(owner, "num_workers", "num_servers")

    def _invalid(self, *patterns: str) -> bool:
        return bool(self.changes(*patterns, "algorithm", "num_workers", "num_servers"))

    def changes(self, *patterns: str) -> list[str]:
        """Return the settings that differ in this run and match one of the patterns."""
        return [key for pattern in patterns for key in matching(self._changed, pattern)]


def _settings_of(prefix: str) -> tuple[str, ...]:
    return next((settings for word, settings in _PARTS.items() if word in prefix.split()), _OTHER_PARTS)


def _owner(name: str, optimizer: tuple[str, Collection[str]]) -> str:
    """Return the group that a role's tensor belongs to; "" for models and counters."""
    if name in ("theta", "thetas", *NEW_STATE):
        return ""
    if name.removeprefix("inner ").removeprefix("local optimizer ") in optimizer[1]:
        return optimizer[0]
    return "compressor" if name in (ERROR, WARM_START) else "algorithm"


def _joined(name: str, stored: Sequence[StoredTensor], like: torch.Tensor) -> torch.Tensor | None:
    """Join the rows of several blocks, or take a tensor that all blocks share; None if it has another form."""
    first = stored[0]
    if first.dtype != like.dtype or first.shape[1:] != like.shape[1:] or len(first.shape) != like.dim():
        return None
    if len(stored) > 1 and like.dim() and sum(each.shape[0] for each in stored) == len(like):
        return torch.cat([each.read() for each in stored])
    if name in _CLOCKS and first.shape[0] > len(like):
        return first.read()[: len(like)]
    return first.read() if first.shape == like.shape else None
