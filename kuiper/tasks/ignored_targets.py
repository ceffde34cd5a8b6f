"""Find the targets that the user's loss leaves out."""

import warnings
from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, nullcontext, suppress
from copy import deepcopy
from dataclasses import dataclass
from functools import partial
from types import MappingProxyType
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional
from torch.nn.modules.module import register_module_forward_hook, register_module_forward_pre_hook
from torch.overrides import TorchFunctionMode
from torch.utils._pytree import tree_map

from kuiper.boundary.seeding import seeded
from kuiper.data import IGNORED
from kuiper.tasks.task import PredictionTask


@dataclass(frozen=True)
class LossCall:
    """A call `loss(outputs, targets)`, whose outputs contain the logits (B, classes, ...)."""

    loss: Any
    outputs: Any
    logits: Tensor
    targets: Tensor

    @classmethod
    def shaped_like(cls, loss: Any, logits: Tensor, targets: Tensor) -> LossCall:
        """Describe a call without keeping the memory of its tensors."""
        logits, targets = (each.new_empty(()).expand_as(each) for each in (logits, targets))
        return cls(loss, logits, logits, targets)

    @property
    def classes(self) -> int:
        return self.logits.shape[1]

    def declared_indices(self) -> set[int]:
        """Return each `ignore_index` of the loss or its submodules."""
        found = set()
        for part in self.loss.modules() if isinstance(self.loss, nn.Module) else [self.loss]:
            index = getattr(part, "keywords", {}).get("ignore_index", getattr(part, "ignore_index", None))
            if isinstance(index, int):
                found.add(index)
        return found

    def masks(self, index: int) -> bool:
        """Return True if the loss does not depend on the logits at positions whose target is the class `index`."""
        masks = (torch.arange(self.targets.numel()) % self.classes).view(self.targets.shape).to(self.targets)

        def loss_with(value: float) -> Any:
            probe = torch.full_like(self.logits, 0.5)
            channel = probe[:, index - 1]  # The loss may skip the channel `index` itself.
            channel[masks.view(channel.shape) == index] = value
            outputs = tree_map(lambda each: probe if each is self.logits else each, self.outputs)
            with seeded(0), torch.no_grad():  # Call a copy, because the loss may keep statistics of its inputs.
                return deepcopy(self.loss)(outputs, masks.clone())

        with suppress(Exception):  # A loss need not support copying or synthetic inputs.
            return torch.equal(loss_with(0.01), loss_with(0.99))
        return False


class LossTerms(TorchFunctionMode):
    """Records the terms of a loss while it is computed, also those inside the model.

    Attributes:
        indices: the `ignore_index` of each cross entropy, by its number of classes.
        calls: those of the cross entropies. Within `with_modules`, a loss module replaces the calls inside it.
        weights: the class weights of a mean cross entropy, by its number of classes.
        takes_logits: True if a term is a binary cross entropy of logits.
    """

    def __init__(self) -> None:
        super().__init__()
        self.indices: dict[int, set[int]] = defaultdict(set)
        self.calls: list[LossCall] = []
        self.weights: dict[int, Tensor] = {}
        self.takes_logits = False

    def __torch_function__(self, function: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        self.takes_logits |= function is functional.binary_cross_entropy_with_logits
        if function in (functional.cross_entropy, functional.nll_loss) and _are_logits_and_targets(args):
            index = kwargs["ignore_index"]
            self.indices[args[0].shape[1]].add(index)
            if kwargs["weight"] is not None and kwargs["reduction"] == "mean":
                self.weights[args[0].shape[1]] = kwargs["weight"].detach().to("cpu", torch.float32)
            self.calls.append(LossCall.shaped_like(partial(function, ignore_index=index), *args))
        return function(*args, **(kwargs or {}))

    @contextmanager
    def with_modules(self) -> Iterator[None]:
        """Also record each module without parameters that computes a loss from logits and targets."""
        first_call: dict[int, int] = {}

        def before(module: nn.Module, args: tuple[Any, ...]) -> None:
            first_call[id(module)] = len(self.calls)

        def after(module: nn.Module, args: tuple[Any, ...], result: Any) -> None:
            is_loss = isinstance(result, Tensor) and result.requires_grad and not result.dim()
            if is_loss and _are_logits_and_targets(args) and not list(module.parameters()):
                self.calls[first_call[id(module)] :] = [LossCall.shaped_like(module, *args)]

        with register_module_forward_pre_hook(before), register_module_forward_hook(after), warnings.catch_warnings():
            warnings.filterwarnings("ignore", ".*torch.compile.* global hooks")
            yield

    def ignored_targets(self, calls: list[LossCall]) -> dict[int, set[int]]:
        """Return the targets that a loss, which consists of some calls, leaves out, by the number of classes.

        An `ignore_index` that is no class always counts. A class counts if all cross entropies ignore it, or if no
        call depends on its positions. The `ignore_index` of a Dice loss may only skip the channel of that class.
        """
        ignored: dict[int, set[int]] = defaultdict(set)
        for classes, indices in self.indices.items():
            ignored[classes] = {each for each in indices if len(indices) == 1 or not 0 <= each < classes}
        for classes, index in {(call.classes, index) for call in calls for index in call.declared_indices()}:
            is_known = index in ignored[classes] or not 0 <= index < classes
            if is_known or all(call.masks(index) for call in calls if call.classes == classes):
                ignored[classes].add(index)
        return ignored


class ClassTask(PredictionTask):
    """A task whose targets are class numbers. Its scores leave out the targets that the user's loss ignores."""

    _ignored = IGNORED
    _ignored_by_loss: Mapping[int, set[int]] = MappingProxyType({})
    _class_weights: Mapping[int, Tensor] = MappingProxyType({})
    _takes_logits = True
    _has_seen_loss = False

    @contextmanager
    def following_loss(self, call: LossCall | None = None) -> Iterator[None]:
        """Take the ignored targets from the loss in the first such block, unless the task has its own.

        The block also shows the class weights of the loss, and whether it takes a single channel as a logit.

        Args:
            call: that of the user's loss. None if the block calls the user's step, which computes the loss itself.
        """
        if self._has_seen_loss:
            yield
            return
        with LossTerms() as terms, nullcontext() if call else terms.with_modules():
            yield
        self._has_seen_loss, self._takes_logits, self._class_weights = True, terms.takes_logits, terms.weights
        if self._ignored == IGNORED:
            self._ignored_by_loss = terms.ignored_targets([call] if call else terms.calls)

    def ignored(self, classes: int) -> set[int]:
        """Return the targets that the scores of a model with so many classes leave out."""
        return {self._ignored}.union(*self._ignored_by_loss.values())

    def counted(self, targets: Tensor, classes: int) -> Tensor:
        """Return a mask of the targets that the scores include."""
        targets = targets.long()
        return ~torch.isin(targets, targets.new_tensor(list(self.ignored(classes))))

    def loss_weight(self, targets: Tensor, classes: int) -> float:
        """Return the number by which the mean loss of a batch is divided."""
        counted = self.counted(targets, classes)
        if classes not in self._class_weights or targets.is_floating_point():
            return int(counted.sum())
        return float(self._class_weights[classes][targets[counted].long().cpu()].sum())


def _are_logits_and_targets(args: tuple[Any, ...]) -> bool:
    """Return True for two tensors, of which the second has one value for each position of the first."""
    if len(args) != 2 or not all(isinstance(each, Tensor) for each in args):
        return False
    logits, targets = args
    return logits.dim() > 1 and logits.numel() == targets.numel() * logits.shape[1]
