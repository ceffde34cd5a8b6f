"""The objects of the job that a node may keep between its calls. They are stored by name."""

from collections.abc import Collection, MutableMapping
from dataclasses import dataclass
from typing import Any

from kuiper.boundary.codec.surroundings import Globals, Surroundings
from kuiper.data import Source
from kuiper.learner.batches import Batches
from kuiper.learner.user_code import local_data
from kuiper.learner.user_code.local_data import LocalData
from kuiper.learner.user_code.messages import NodeMessages
from kuiper.learner.user_code.own_samples import OwnSamples
from kuiper.learner.user_code.round_batches import RoundBatches


@dataclass
class Lent(Surroundings):
    """A node's `state`, `batches` and `local_data`, and the constants among the user's global variables.

    Attributes:
        kept: the node's stored state.
        loaders: the `batches` that nodes have kept, by node.
        source: holds the user's Dataset, if the node may have got that.
    """

    node: int
    kept: dict[str, Any]
    batches: Batches | None
    loaders: MutableMapping[int, RoundBatches]
    messages: NodeMessages
    variables: Globals
    source: Source | None = None

    def name(self, value: Any) -> tuple[Any, ...] | None:
        if value is self.kept.get("state"):
            return ("state",)
        if type(value) is RoundBatches:
            return "batches", *value.origin
        if type(value) is LocalData:
            if value is self.messages.stand_in():
                return ("stand-in",)
            position = value.position(self.batches)
            return position and ("local_data", *position)
        if self.source is not None and type(value) is OwnSamples:
            arguments = value.stored_name(self.source)
            return arguments and ("own samples", *arguments)
        if self.source is not None and (place := self.source._own_dataset.paths.get(id(value))) is not None:
            return "own dataset", *place
        path = self.variables.constant(value)
        return path and ("global", *path)

    def find(self, name: tuple[Any, ...]) -> Any:
        kind, details = name[0], name[1:]
        if kind == "state":
            return self.kept.setdefault("state", {})
        if kind == "global":
            return self.variables.initial.find(details)
        if kind == "own samples":
            return None if self.source is None else OwnSamples.restored(self.source, *details)
        if kind == "own dataset":
            return None if self.source is None else self.source._own_dataset.objects.get(details)
        if kind == "stand-in":
            return self.messages.stand_in()
        if kind == "local_data":
            return self.batches and local_data.of_node(self.batches, *details)
        if details and self.batches is not None:
            loader = RoundBatches.of_node(self.batches, self.node, details[0], range(*details[1:]))
        else:  # The next trial call fills it.
            loader = RoundBatches(lambda: iter(()), 0, 1, self.messages.stand_in)
        return loader.in_loader_of(self.node, self.loaders)

    def shared(self) -> Collection[int]:
        return self.variables.reachable()
