"""The context in which the user's functions run on a node. All nodes of a process share one module."""

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import Any
from weakref import WeakValueDictionary

import numpy as np
import torch
from torch import Tensor, nn
from torch.optim import Optimizer
from torch.utils.hooks import RemovableHandle

from kuiper.boundary.calling import UserFunction
from kuiper.boundary.codec.reading import load
from kuiper.boundary.codec.surroundings import Globals
from kuiper.boundary.codec.writing import Stored, store
from kuiper.boundary.fingerprints import fingerprint
from kuiper.boundary.functions import EXCHANGE, TRAIN_STEP
from kuiper.boundary.guard import SAMPLE_EVERY
from kuiper.boundary.links import find_links, restore_links
from kuiper.boundary.objects import MODEL, Change, Keys, Objects, restoring_globals
from kuiper.boundary.places import Entries, TensorHooks, TensorValues, Unrestorable
from kuiper.boundary.plain_changes import from_plain, to_plain
from kuiper.boundary.sandbox import Flags, sparing_created
from kuiper.boundary.state import copied
from kuiper.boundary.walk import Form, form_of, table_of
from kuiper.compat.attributes import load_changes
from kuiper.data import Dataset, Source
from kuiper.data.silos import ClientData
from kuiper.errors import JobFailed
from kuiper.learner.batches import Batches
from kuiper.learner.node_states import ATTRIBUTES, BorrowedStates, NodeStates
from kuiper.learner.pool.workers import NeedsOneProcess
from kuiper.learner.user_code import dataset_edits, local_data, own_samples
from kuiper.learner.user_code.large_arrays import warn_of_table
from kuiper.learner.user_code.lent import Lent
from kuiper.learner.user_code.messages import NodeMessages
from kuiper.learner.user_code.round_batches import RoundBatches
from kuiper.learner.user_code.sample_device import explain_devices
from kuiper.record.atomic import write_json
from kuiper.tasks.notices import warn_once


class NodeCalls:
    """Gives each call the arguments and the objects of its node, as if every node had its own module and functions.

    A node owns its `state`, and its changes to the attributes of the module, of a callable instance and of the spec's
    arguments. These changes are redone before its call and undone afterwards. They are stored with `state`. If one of
    them cannot be stored, such as an iterator, the objects themselves also stay in this process.

    Args:
        modules: the names of the user's modules that the spec refers to.
        mixes: True if the job has a `peer_update`.
        wants_checkpoints: True if the spec asks for checkpoints.

    Attributes:
        functions: those that may change a node's objects, by spec key.
        data: the job's dataset, if it has `own_samples`.
        last_changes: what the last call that was stored has left. The values are kept only within `discarding`.
        changed_globals: the names of the global variables that the trial calls have changed.
        trial_bytes: the size of a node's state after trial calls.
        temporary: names of the attributes that trial calls have set without reading their earlier values.
        is_checkpointed: False if the job's checkpoints leave out `states`.
        unsaved: the name of an attribute that a call has changed and no checkpoint holds, or "".
        unsaved_file: gets the name of an attribute that a resumed run would lack.
        among_peers: True if only a peer itself can score its model with its `state`.
        loaders: the `batches` that nodes have kept, by node.
        scoring_server: see `Learner.scoring_server`.
    """

    def __init__(
        self,
        messages: NodeMessages | None = None,
        modules: Collection[str] = (),
        mixes: bool = False,
        wants_checkpoints: bool = False,
    ) -> None:
        self.messages, self.modules, self.mixes = messages or NodeMessages(), modules, mixes
        self.functions: dict[str, UserFunction] = {}
        self.states, self.last_step = NodeStates(), 1
        self.batches: Batches | None = None
        self.data: Dataset | None = None
        self.last_changes: list[Change] = []
        self.temporary: frozenset[str] = frozenset()
        self.is_checkpointed, self.among_peers = True, False
        self.wants_checkpoints = wants_checkpoints
        self.unsaved = ""
        self.unsaved_file: Path | None = None
        self.loaders: WeakValueDictionary[int, RoundBatches] = WeakValueDictionary()
        self.scoring_server: Callable[[], AbstractContextManager[Any]] = nullcontext
        self._globals: Globals | None = None
        self._may_hold_optimizer = self._is_discarding = False
        self.trial_bytes = 0
        self.changed_globals: Collection[str] = ()
        self._live: dict[int, list[Change]] = {}
        self._objects: Objects | None = None
        self._count, self._is_entered, self._is_forked = 0, False, False
        self._reported: set[str] = set()
        self._owner: int | None = None
        self._equal_counts: Tensor | None = None

    def bind(self, module: nn.Module, classes: int) -> None:
        """Attach the module."""
        self._module, self.device, self._objects = module, next(module.parameters()).device, None
        self._parameters, self.flags = list(module.parameters()), Flags(module)
        self._equal_counts = torch.ones(classes, dtype=torch.int64, device=self.device)

    def start(self, states: NodeStates, batches: Batches, last_step: int) -> None:
        """Take the job's store of states, and the data and the `step` of calls that compute scores."""
        self.states, self.batches, self.last_step = states, batches, last_step
        self._objects, self._globals, self._count = None, None, 0

    def arguments(
        self, function: UserFunction, node: int, step: int, kept: dict[str, Any], batches: Batches | None
    ) -> dict[str, Any]:
        """Return the optional arguments of a call.

        Args:
            kept: what `at` has yielded.
            batches: the nodes' data; None for a call that belongs to no node, such as a trial call.
        """
        if batches is not None and batches.poisoning is not None:
            batches.call_step.cell()[0] = step
        takes, messages = function.takes, self.messages
        state = kept.setdefault("state", {}) if "state" in takes else {}
        found = {"node": node, "step": step, "state": state, "upload": {}, "label_counts": self._equal_counts}
        if EXCHANGE in takes:
            found[EXCHANGE] = messages.exchange
        if "byzantine" in takes:
            found["byzantine"] = batches is not None and node in batches.adversary.byzantine
        if "received" in takes:
            found["received"] = messages.received(node)
        if "label_counts" in takes and batches is not None:
            found["label_counts"] = local_data.label_counts(batches, node).to(batches.device)
        if "local_data" in takes:
            found["local_data"] = messages.stand_in() if batches is None else own_samples.of_node(batches, node, step)
        return found

    def scoring_arguments(self, function: UserFunction) -> dict[str, Any]:
        """Return the arguments for the node that is being scored. The server's model counts as a new node 0."""
        if (node := self.messages.scored) is None:
            return self.arguments(function, 0, self.last_step, {}, None)
        has_state = "state" in function.takes and (self._owner == node or not self.among_peers)
        kept = self.states.get(node, self.device) if has_state else {}
        return self.arguments(function, node, self.last_step, kept, self.batches)

    @contextmanager
    def at(self, node: int | None, stores: bool = True, follows: bool = False) -> Iterator[dict[str, Any]]:
        """Give the module and the functions a node's attributes within a block, and yield its stored state.

        Within another such block, as when a node fine-tunes for its score, the attributes belong to the outer one.

        Args:
            node: None for a new node, which keeps nothing.
            stores: False to discard the block's changes.
            follows: True if no code of the user's has used the module since the last such block.
        """
        kept = {} if node is None else self.states.get(node, self.device, in_place=stores and not self._is_entered)
        if self._is_entered:
            yield kept
            return
        objects, had_state = self._current_objects(follows), bool(kept)
        self._is_entered, self._owner, self._count = True, node, self._count + 1
        try:
            if node is None or ATTRIBUTES not in kept:
                yield kept
            else:
                with self._redoing(node, objects, kept, stores):
                    yield kept
        except Exception as error:
            if dataset_edits.is_watching():
                explain_devices(error, self._module, samples_on_cpu=False)
            raise
        finally:
            self._is_entered, self._owner, self._may_hold_optimizer = False, None, False
            changes = objects.changes(thorough=self._count <= SAMPLE_EVERY)
            try:
                links = self._links(kept, changes, objects) if stores else []
                if changes and stores and kept.get("state") and _changes_data(changes, objects):
                    kept["state"].update(copied(kept["state"], self.device, "state", next(iter(self.functions))))
            finally:
                objects.undo(changes)
            edited = local_data.end_call()
        local_data.refuse_edits(edited)
        objects.require_copied(each.path for each in changes if isinstance(objects.places[each.path], Unrestorable))
        for function in self.functions.values():
            function.require_unchanged(objects)
        if node is not None and stores:
            self._live.pop(node, None)
            self.last_changes = changes and _without_resets(changes, objects)
            if self.last_changes or links:
                kept[ATTRIBUTES] = self._stored(node, objects, self.last_changes, links, kept)
            del changes, links  # The store copies every tensor to which something still refers.
            if not self._is_discarding:
                self.last_changes = [each._replace(value=None) for each in self.last_changes]
            if kept or had_state:
                self.states.move(node, kept)

    def _links(self, kept: dict[str, Any], changes: list[Change], objects: Objects) -> list[Change]:
        """Return the parts of a node's `state` that its other objects also hold."""
        if not (kept.get("state") and (changes or any(each.has_objects for each in self.functions.values()))):
            return []
        return find_links(kept["state"], objects, (each.value for each in changes))

    @contextmanager
    def updating(self) -> Iterator[None]:
        """Give the module its modes, `requires_grad` and device back after a call, and drop its gradients."""
        try:
            yield
        finally:
            self.flags.restore()
            for parameter in self._parameters:
                parameter.grad = None

    def is_in_globals(self, parts: Collection[Any]) -> bool:
        """Return True if the user's global variables hold one of some objects, or a view of one."""
        return self._globals is not None and self._globals.holds_any(parts)

    def _current_objects(self, follows: bool = False) -> Objects:
        if self._objects is None or (not follows and self._objects.changes(thorough=False, between_calls=True)):
            self._objects = self.snapshot(self._module)  # An evaluation may have filled a cache.
            self._globals = self._globals or Globals(self.modules)
        return self._objects

    def undone_tensors(self) -> list[Tensor]:
        """Return the tensors of which each node has its own values."""
        places = self._current_objects(follows=True).places.values() if self.functions else ()
        return [each.live for each in places if isinstance(each, TensorValues)]

    def _roots(self, module: nn.Module) -> dict[str, Any]:
        roots: dict[str, Any] = {MODEL: module} if self.functions else {}
        for key, each in self.functions.items():
            roots[key] = each.function.keywords if isinstance(each.function, partial) else each.function
        return roots

    def snapshot(self, module: nn.Module) -> Objects:
        """Return a snapshot of the objects of which each node has its own."""
        layers = module.modules() if hasattr(module, "training_step") else ()  # `lightning` resets its metrics itself.
        metrics = [each for each in layers if type(each).__module__.startswith("torchmetrics.")]
        return Objects(self._roots(module), module, self.modules, skipped=[*metrics, *self._datasets()])

    def _datasets(self) -> Iterator[Any]:
        """Iterate over the job's own training and test sets, which all nodes share with their caches."""
        source: Any
        for source in (self.batches.data.train, self.batches.data.test) if self.batches else ():
            while (source := getattr(source, "__dict__", {}).get("dataset")) is not None:
                yield source

    def optimizers(self, module: nn.Module | None = None) -> dict[Keys, Optimizer]:
        """Return the optimizers of the current node if it has kept any, or those of a plain loop with its module."""
        if module is None and not self._may_hold_optimizer:
            return {}
        roots = self._roots(self._module if module is None else module)
        found = Objects(roots, modules=self.modules, values="none").by_path
        for path, holder in list(found.items()):  # The search leaves out aliases, and the objects of other libraries.
            if (attributes := table_of(holder)) and form_of(holder) is not Form.DEFINITION:
                found |= {(*path, name): each for name, each in attributes.items()}
        return {path: each for path, each in found.items() if issubclass(type(each), Optimizer)}

    def _own_source(self, node: int) -> Source | None:
        """Return the source that holds the user's Dataset of a node, if the job has `own_samples`."""
        data = self.data.silos.hosted.get(node) if isinstance(self.data, ClientData) else self.data
        if data is None:
            return None
        source, _ = data.train.unwrapped(np.arange(1))
        return source if source._own_dataset else None

    def _lent(self, node: int, kept: dict[str, Any]) -> Lent:
        assert self._globals is not None
        return Lent(node, kept, self.batches, self.loaders, self.messages, self._globals, self._own_source(node))

    @contextmanager
    def _redoing(self, node: int, objects: Objects, kept: dict[str, Any], stores: bool) -> Iterator[None]:
        """Put a node's changes in. Loaded objects are copies, but those that stay alive need protection from scores."""
        self._may_hold_optimizer = isinstance(kept[ATTRIBUTES], dict) and kept[ATTRIBUTES]["may_hold_optimizer"]
        changes = self._take_changes(node, objects, kept)
        if stores or node not in self._live:
            objects.redo(changes)
            restore_links(kept.get("state", {}), changes)
            yield
            return
        with sparing_created(changes, objects) as (spared, lasting), local_data.rewinding():
            objects.redo(spared)
            restore_links(kept.get("state", {}), spared)
            yield
        for name in lasting:
            warn_once(
                self._module, f"a call for a score changes {name}, which kuiper cannot undo; create it in each call"
            )

    def _take_changes(self, node: int, objects: Objects, kept: dict[str, Any]) -> list[Change]:
        stored = kept.pop(ATTRIBUTES)
        is_old = isinstance(stored, tuple)
        self._require_storable(lacking := stored[1] if is_old else stored["lacking"])
        if lacking and node in self._live:
            return self._live[node]
        changes = load_changes(stored[0], objects) if is_old else load(stored, objects, self._lent(node, kept))
        return [] if lacking and self.temporary.issuperset(each.name for each in changes) else changes

    def _stored(
        self, node: int, objects: Objects, changes: list[Change], links: list[Change], kept: dict[str, Any]
    ) -> Stored:
        nodes = len(self.batches.sizes) if self.batches else 0
        for change in changes:
            if change.path[0] == MODEL and change.path[-1] in ("_parameters", "_modules"):
                self._check_addition(change)
            warn_of_table(change, objects.places[change.path], node, nodes, self._module)
            if not (self.is_checkpointed or change.name in self.temporary):
                text = "stays with each node, but would be lost with its process or on resume"
                warn_once(self._module, f"{change.name} {text}; to checkpoint it, let your function take `state`")
            if not self.is_checkpointed and self.unsaved_file is not None:  # Trials cannot prove that it is temporary.
                write_json(self.unsaved_file, {"name": change.name})
                self.unsaved_file = None
        changes = [*changes, *links]
        # What a node notes about a shared cache holds only in this process, since no checkpoint has the cache.
        local = objects.beside_caches(changes)
        stored = store([each for each in changes if each.path not in local], objects, self._lent(node, kept))
        stored["lacking"] += [each.name for each in changes if each.path in local]
        self._require_storable(lacking := stored["lacking"])
        if lacking:
            self._live[node] = changes
        if lacking or not self.is_checkpointed:
            self.unsaved = lacking[0] if lacking else changes[0].name
        return stored | {MODEL: any(each.path[0] == MODEL for each in changes)}

    def _check_addition(self, change: Change) -> None:
        """Report a new parameter or layer that displaces a shared parameter, as pruning does, or is never trained."""
        remedy = "create it in the model's __init__"
        if len(list(self._module.parameters())) < len(self._parameters):
            raise JobFailed(f"a call creates {change.name} in place of a shared parameter", remedy, key=MODEL)
        added = change.value.parameters() if isinstance(change.value, nn.Module) else [change.value]
        if TRAIN_STEP in self.functions and any(getattr(each, "grad", None) is not None for each in added):
            warn_once(self._module, f"train_step: the optimizer does not train {change.name}; if it should, {remedy}")

    def _require_storable(self, lacking: list[str]) -> None:
        if lacking and self._is_forked:
            raise NeedsOneProcess(f"{lacking[0]} cannot be copied to another process")

    def changes_model(self, node: int) -> bool:
        """Return True if a node has changed an attribute of the module."""
        stored = self.states.get(node, self.device).get(ATTRIBUTES, {MODEL: False})
        return any(path[0] == MODEL for path, *_ in stored[0]) if isinstance(stored, tuple) else bool(stored[MODEL])

    def model_attributes(self, node: int) -> list[Any]:
        """Return a node's changes to the module, as `to_plain` gives them."""
        if not self.changes_model(node):
            return []
        objects = self._current_objects()
        changes = self._take_changes(node, objects, self.states.get(node, self.device))
        return to_plain([each for each in changes if each.path[0] == MODEL], objects)

    def put_model_attributes(self, node: int, tree: list[Any]) -> None:
        """Replace the state of a node by its `model_attributes`."""
        objects = self._current_objects()
        stored = store(from_plain(tree, objects), objects) | {MODEL: bool(tree)}
        self.states.put(node, {ATTRIBUTES: stored})

    def last_values(self) -> dict[str, Any]:
        """Return a fingerprint of each of the `last_changes` of a trial call, by name."""
        assert self._objects is not None
        found = {}
        for change in reversed(self.last_changes):  # A new value counts, and not a write to the one that it replaced.
            stored = store([change._replace(key=None)], self._objects, self._lent(0, {}))
            is_comparable = not (stored["lost"] or isinstance(change.value, RemovableHandle))
            found[change.name] = is_comparable and fingerprint([stored["outline"], stored["blocks"]], set())
        return found

    def may_hold_optimizer(self, node: int) -> bool:
        """Return True if a node's last call in this process may have left a new optimizer."""
        return bool(self.states.get(node, self.device).get(ATTRIBUTES, {}).get("may_hold_optimizer"))

    def replaced_setting(self) -> str:
        """Return a hook or an existing attribute of the module among the `last_changes`, or ""."""
        for change in self.last_changes:
            if self._objects is not None and change.path[0] == MODEL:
                place = self._objects.places[change.path]
                if not isinstance(change.key, str) or change.key in place.saved:
                    return change.name
        return ""

    def can_copy(self, node: int) -> bool:
        """Return True if `states` holds everything that a node owns."""
        return node not in self._live

    def drop_unstorable(self, node: int) -> list[str]:
        """Leave a node only what a checkpoint holds, and return the names of its other attributes."""
        return self.states.get(node, self.device)[ATTRIBUTES]["lacking"] if self._live.pop(node, None) else []

    @contextmanager
    def discarding(self, nodes: Sequence[int] = ()) -> Iterator[None]:
        """Discard what the calls in a block store. They start from copies of some nodes' states, or without any."""
        before = self.states, self._live, self.is_checkpointed, self._is_discarding
        self.states = self.states.lend(nodes) if nodes else NodeStates(key=next(iter(self.functions), ""))
        self._live, self.is_checkpointed, self._is_discarding = {}, True, True
        try:
            yield
        finally:
            self.trial_bytes = max(self.trial_bytes, self.states.mean_bytes)
            self.states, self._live, self.is_checkpointed, self._is_discarding = before

    def restoring_globals(self, module: nn.Module | None = None) -> AbstractContextManager[list[str]]:
        """Return a context for trial calls, which undoes their changes to the user's global variables."""
        return restoring_globals(self.modules, module, self._reported)

    def borrow(self, states: BorrowedStates) -> None:
        """In a worker of the pool, continue from the result of `states.lend`."""
        self.states, self._is_forked = states, True


def _changes_data(changes: list[Change], objects: Objects) -> bool:
    """Return True for a change to a tensor or container. `state` may hold it too, and must not lose that change."""
    return any(form_of(objects.by_path.get(each.path)) in (Form.ARRAY, Form.CONTAINER) for each in changes)


def _without_resets(changes: list[Change], objects: Objects) -> list[Change]:
    written = {each.path for each in changes}  # A reset is needed if the old value was changed in place before it.
    return [each for each in changes if (*each.path, each.key) in written or not _is_as_before(each, objects)]


def _is_as_before(change: Change, objects: Objects) -> bool:
    """Return True if a call has replaced a plain value by an equal one, as when it resets a setting or a metric."""
    place, new = objects.places[change.path], change.value
    if isinstance(place, TensorHooks):
        return not (new or place.saved[change.key])
    if not isinstance(place, Entries) or type(old := place.saved.get(change.key)) is not type(new):
        return False
    if type(new) is Tensor:
        is_plain = all(each.is_cpu and not each.requires_grad and each.layout is torch.strided for each in (old, new))
        return is_plain and old.dtype == new.dtype and torch.equal(old, new)
    return isinstance(new, int | float | str | torch.device) and old == new
