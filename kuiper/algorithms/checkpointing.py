"""The part of a checkpoint that belongs to one role: its own state, and that of aggregators, selectors and attacks."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any, Protocol

import numpy as np
import torch

from kuiper.algorithms.client_states import ClientStates
from kuiper.algorithms.inheritance import Inheritance
from kuiper.algorithms.parts import JobParts
from kuiper.boundary import calling
from kuiper.boundary.state import decode, encode
from kuiper.compat.configs import NEW_STATE
from kuiper.errors import RecordError
from kuiper.learner.node_states import NodeStates
from kuiper.learner.server_code import ServerCode
from kuiper.link import Link
from kuiper.optim import State
from kuiper.record.checkpoint import NODES as NODES
from kuiper.record.checkpoint import StoredTensor, TensorRows

RULE, ATTACK, SELECTOR, BUDGETS = "rule ", "attack ", "selector ", "budgets "
"""Prefixes of the state of a part of the job in a checkpoint; it may change shape, or be missing."""
_VALUES = "(values)"
"""The name under which a checkpoint holds the entries of a role's state that are not tensors."""


class Stateful(Protocol):
    """A part of a job with a state between steps, which a checkpoint holds."""

    state: State


PartsOf = Callable[[str, np.ndarray], Mapping[str, Stateful]]
"""(role, its nodes) -> the stateful parts that it uses, by prefix."""
OptimizerOf = Callable[[str], tuple[str, Collection[str]]]
"""role -> the group of its optimizer, and the names of that optimizer's state."""


class Checkpointer:
    """Saves and restores a role, see `Algorithm.begin` and `Algorithm.keep`.

    Attributes:
        keeps_undeclared: True if a role's state may gain entries that it began without, and these need not be tensors.
    """

    keeps_undeclared = False

    def __init__(self, job: JobParts, optimizer_of: OptimizerOf) -> None:
        self._job, self._optimizer_of, self._device = job, optimizer_of, job.theta.device
        self._several_servers = len(job.servers) > 1
        self._counted = np.zeros(len(job.nodes) + len(job.servers), bool)

    def restore(self, role: str, link: Link, fresh: State, parts_of: PartsOf) -> State:
        """Restore the parts, and return the state of the role; `fresh` without a checkpoint."""
        if source := self._job.checkpoints.inherited:
            state = source.dense(role, link.nodes, fresh, self._optimizer_of(role))
            self._inherit_parts(source, role, link, fresh, state, parts_of)
            return fresh | {name: each.to(fresh[name].device) for name, each in state.items()}
        saved = self._job.checkpoints.stored(role)
        if saved is None:
            return fresh
        values, stored = saved
        parts = parts_of(role, link.nodes)
        kept = {name for name in stored if name.startswith((RULE, ATTACK, *parts))}
        for prefix, part in parts.items():
            part.state = self._with_prefix(stored, prefix)
        if role == "serve":
            for prefix, attack_state in self._attack_states(link.nodes):
                attack_state.update(self._with_prefix(stored, prefix))
        state = {name: each.read() for name, each in stored.items() if name not in kept}
        state |= {name: fresh[name] for name in NEW_STATE if name in fresh and name not in state}
        undeclared = self._take_undeclared(state, fresh) if self.keeps_undeclared else {}
        shapes = [{name: each.shape for name, each in one.items()} for one in (state, fresh)]
        if shapes[0] != shapes[1] or values["nodes"] != link.nodes.tolist():
            raise self._mismatch(role)
        link.set_times(np.array(values["times"]))
        return {name: each.to(fresh[name].device) for name, each in state.items()} | undeclared

    def _take_undeclared(self, state: dict[str, torch.Tensor], fresh: State) -> dict[str, Any]:
        """Remove the entries that `fresh` lacks from the state of a checkpoint, and return them."""
        found: dict[str, Any] = {name: state.pop(name).to(self._device) for name in state.keys() - fresh.keys()}
        values = found.pop(_VALUES, None)
        return found | ({} if values is None else decode(bytearray(values.cpu().numpy().data), self._device))

    def restore_sparse(self, link: Link, states: ClientStates, parts_of: PartsOf) -> None:
        """Restore the parts of the role `work`, and its state node by node.

        Older checkpoints have a row for every node. Rows that equal the fresh state are left out.
        """
        parts_of = _with_untrained(parts_of, states)
        if source := self._job.checkpoints.inherited:
            taken = set()
            for node, name, row in source.sparse(link.nodes, states.fresh, self._optimizer_of("work")):
                states.keep(np.array([node]), {name: row[None]})
                taken.add(name)
            return self._inherit_parts(source, "work", link, (), taken, parts_of)
        stored = self._job.checkpoints.stored("work")
        if stored is None:
            return
        values, tensors = stored
        parts = parts_of("work", link.nodes)
        for prefix, part in parts.items():
            part.state = self._with_prefix(tensors, prefix)
        nodes = values.get("trained", values["nodes"])
        shapes = {name: each.shape for name, each in tensors.items() if not name.startswith(tuple(parts))}
        expected = {name: (len(nodes), *each.shape) for name, each in states.fresh.items()}
        if shapes != expected or values["nodes"] != link.nodes.tolist():
            raise self._mismatch("work")
        link.set_times(np.array(values["times"]))
        for name, fresh in states.fresh.items():
            if tensors[name].places and tensors[name].dtype == fresh.dtype:
                states.restore(nodes, name, tensors[name])
                continue
            for node, row in zip(nodes, tensors[name].rows(), strict=True):
                row = row.to(fresh.device)
                if "trained" in values or not torch.equal(row, fresh):
                    states.keep(np.array([node]), {name: row[None]})

    def _inherit_parts(
        self, source: Inheritance, role: str, link: Link, fresh: Iterable[str], taken: Iterable[str], parts_of: PartsOf
    ) -> None:
        """Take the parts and times of a role from another run, and name the state that was not `taken`."""
        parts = parts_of(role, link.nodes)
        attacks = dict(self._attack_states(link.nodes)) if role == "serve" else {}
        state, dropped = source.parts(role, link.nodes, [*parts, *attacks]), list[str]()
        for prefix, part in parts.items():
            if own := self._with_prefix(state, prefix):
                part.state = own
                if isinstance(part, NodeStates):
                    dropped += self._fit_to_fork(part, source)
        for prefix, attack_state in attacks.items():
            attack_state.update(self._with_prefix(state, prefix))
        link.set_times(source.times(role, link.nodes, len(link.times())))
        if names := source.left_out(role, link.nodes, fresh, [*taken, *state]) + dropped:
            whose = "server" if role == "serve" else "nodes"
            self._job.recorder.log.warning("state of the %s that is not inherited: %s", whose, ", ".join(names))
            self._job.recorder.metrics.event("not_inherited", of=whose, state=names)

    def _fit_to_fork(self, states: NodeStates, source: Inheritance) -> list[str]:
        """Drop the state of the spec's optimizer if that has changed, and return its name. `state` itself stays."""
        arguments = source.changes("train_step.*", "local_update.*", "peer_update.*")
        changed = [*source.changes("optimizer*", "schedule*"), *arguments]
        if changed and (kept := states.kept_settings(with_floats=bool(arguments))):
            self._job.recorder.log.warning(
                "nodes that have trained keep the parent's %s although this fork changes %s; to apply a new value to "
                "these, assign it in every call, or start a new run with `init_from`",
                ", ".join(kept[:3]),
                ", ".join(changed),
            )
        if changed and states.hold_optimizer():
            self._job.recorder.log.warning(
                "the nodes keep an optimizer in `state`, whose load_state_dict() restores the parent's learning rate "
                "although this fork changes %s; set the rate again after loading",
                ", ".join(changed),
            )
        return ["optimizer of node"] if source.changes("optimizer*") and states.drop("optimizer", self._device) else []

    def save_sparse(self, link: Link, step: int, states: ClientStates, parts_of: PartsOf) -> None:
        """Hand in the state of the block's nodes that have trained, if a checkpoint is due."""
        if self._due("work", step) is not None:
            nodes, parts_of = states.trained(link.nodes), _with_untrained(parts_of, states)
            self.save("work", link, step, states.rows(nodes), None, parts_of, trained=nodes.tolist())

    def _due(self, role: str, step: int) -> int | None:
        """A pause has a checkpoint, and so has the last step of a run that keeps any."""
        checkpoints, ending = self._job.checkpoints, self._job.ending
        return checkpoints.due(role, step, step == ending.last and (ending.paused or checkpoints.keeps_last()))

    def _mismatch(self, role: str) -> RecordError:
        return RecordError(
            f"the checkpoint of {self._job.unit} {self._job.checkpoints.step} is not of this job's {role}",
            "resume with the configuration that it was made with",
        )

    def save(
        self,
        role: str,
        link: Link,
        step: int,
        state: dict[str, Any],
        nodes: np.ndarray | None,
        parts_of: PartsOf,
        **values: Any,
    ) -> bool:
        """Hand in the state of the role and its parts if a checkpoint is due. Return True if all processes must."""
        checkpoints, ending = self._job.checkpoints, self._job.ending
        if nodes is not None:
            self._counted[nodes] = True
        due = self._due(role, step)
        if due is None:
            return False

        def part() -> tuple[dict[str, Any], dict[str, Any]]:
            about = values | {"nodes": link.nodes.tolist(), "times": link.times().tolist()}
            if nodes is not None:
                about |= {"present": np.flatnonzero(self._counted).tolist(), "record": self._job.recorder.state()}
            return about, self._tensors(role, link, state, parts_of)

        checkpoints.reached = due
        with self._job.recorder.phase("checkpoint"):
            if checkpoints.timer.is_optional and not (step == ending.last and ending.paused):
                checkpoints.offer(role, due, part)
                if nodes is not None:  # A live process may have skipped it, so its state is needed in the next one.
                    counted = np.flatnonzero(self._counted)
                    self._counted[counted[link.lost(counted)]] = False
                return False
            checkpoints.give(role, due, *part())
        if not (checkpoints.is_binding(due) or step == ending.last):
            return False
        if nodes is not None:
            self._counted[:] = False
        return True

    def _tensors(self, role: str, link: Link, state: dict[str, Any], parts_of: PartsOf) -> dict[str, Any]:
        """Return the state of a role, its parts and its attacks as named tensors."""
        others = {name: each for name, each in state.items() if not isinstance(each, torch.Tensor | TensorRows)}
        if others and self.keeps_undeclared:
            encoded = torch.frombuffer(encode(others, key="algorithm", strict=True), dtype=torch.uint8)
            state = {name: each for name, each in state.items() if name not in others} | {_VALUES: encoded}
        for prefix, part in parts_of(role, link.nodes).items():
            copies = part.state if isinstance(part, NodeStates | ServerCode) else _copied(part.state)
            state = state | {f"{prefix}{name}": each for name, each in copies.items()}
        if role == "serve":
            for prefix, attack_state in self._attack_states(link.nodes):
                state = state | {f"{prefix}{name}": each for name, each in _copied(attack_state).items()}
        return state

    def _attack_states(self, nodes: np.ndarray) -> Iterator[tuple[str, State]]:
        """Iterate over what attacks keep of some servers, with its prefix; the only server of a job needs no id."""
        for node in nodes.tolist():
            yield (
                f"{ATTACK}{node} " if self._several_servers else ATTACK,
                self._job.attack_states.setdefault(node, {}),
            )
            if self._several_servers:
                yield f"{ATTACK}on models {node} ", self._job.server_attack_states.setdefault(node, {})

    def _with_prefix(self, stored: Mapping[str, StoredTensor], prefix: str) -> dict[str, Any]:
        """Read the part of a checkpoint under a prefix, without the prefix. The states of nodes stay on disk."""
        own = {name.removeprefix(prefix): each for name, each in stored.items() if name.startswith(prefix)}
        device = "cpu" if prefix == SELECTOR else self._device
        return own if prefix == NODES else {name: each.read().to(device) for name, each in own.items()}


def _with_untrained(parts_of: PartsOf, states: ClientStates) -> PartsOf:
    return lambda role, nodes: {**parts_of(role, nodes), "untrained clients' ": states}


def _copied(state: Mapping[str, Any]) -> State:
    return {name: each.clone() for name, each in calling.stored(state).items()}
