"""Calls of the user's `train_step` or `local_update` on the one module that all nodes of a process share."""

from __future__ import annotations

import copy
import inspect
import logging
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import partial
from itertools import islice
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from kuiper._base.tensors import named_tensors, storage_of
from kuiper._base.user_code import call_user, trial_calls
from kuiper.boundary.state import unshare
from kuiper.errors import SpecError
from kuiper.learner.module.batch_norm import watch_eval_mode
from kuiper.learner.module.tensors import fixed_modes
from kuiper.learner.user_code.messages import NodeMessages
from kuiper.learner.user_code.node_states import NodeStates
from kuiper.tasks.calling import is_number

log = logging.getLogger(__name__)

TRAIN_STEP, LOCAL_UPDATE = "train_step", "local_update"
OPTIONAL = ("node", "step", "state", "global_model", "label_counts", "optimizer")
NUMBERS = "train_"
"""Prefix of the numbers that the function returns, in messages and records."""


class RoundBatches:
    """The batches of one call of a `local_update`. Every pass calls `read` again."""

    def __init__(self, read: Callable[[], Iterator[Any]], count: int) -> None:
        self._read, self._count = read, count

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[Any]:
        return self._read()


class OwnCode:
    """The user's function, with the arguments that it names and the state that it keeps.

    Args:
        key: TRAIN_STEP or LOCAL_UPDATE.
        function: with the spec's keyword arguments.
        make_optimizer: builds the spec's optimizer on a module.
        max_norm: of the gradient at each step of that optimizer.
        precision: of autocast.
        messages: give the function `received` and `upload`.

    Attributes:
        takes: the optional arguments that the function names.
        states: of the nodes of this process.
        keeps_optimizer: True if a node continues with the state of its optimizer.
        names: of the numbers that the function returned when the job was built, with their prefix.
        returns_loss: False if it returned no loss then.
        last_step: the `step` of calls that compute the test loss.
        received, lr_scales: set by an algorithm whose nodes take inner steps: the weights (d,) that they received, and
            the factor of the learning rate for each batch.
        trial_batches, fine_tune_batches: that a `local_update` gets in a trial call, and when it fine-tunes.
        can_fine_tune: False if it does not train on `fine_tune_batches`.
        reads_statistics: a watched BatchNorm layer that the function has called in eval mode while training, or "".
        initial_statistics: pairs of a buffer that nodes do not keep and its initial value, from which each node starts.
        reports_inner_backward: True until the user has been told that gradients from within the step are discarded.
    """

    def __init__(
        self,
        key: str,
        function: partial[Any],
        make_optimizer: Callable[[nn.Module], torch.optim.Optimizer],
        max_norm: float | None = None,
        precision: torch.dtype = torch.float32,
        messages: NodeMessages | None = None,
    ) -> None:
        self.key, self.function, self.make_optimizer, self.max_norm = key, function, make_optimizer, max_norm
        named = inspect.signature(function).parameters.keys() - function.keywords.keys()
        self.takes = {name for name in OPTIONAL if name in named} - ({"optimizer"} if key == TRAIN_STEP else set())
        self.messages = messages or NodeMessages()
        self.takes |= self.messages.taken_by(function, ("received", "upload") if key == LOCAL_UPDATE else ("received",))
        self.states = NodeStates()
        self.keeps_optimizer = False
        self.names: tuple[str, ...] = ()
        self.returns_loss = True
        self.last_step = 1
        self.received: Tensor | None = None
        self.lr_scales: list[float] | None = None
        self.trial_batches, self.fine_tune_batches, self.can_fine_tune = 1, 0, True
        self.reads_statistics = ""
        self.reports_inner_backward = True
        self._precision = precision
        self._arguments: dict[str, Any] = {}
        self._numbers: dict[int, dict[str, tuple[Any, int]]] = {}  # sums and counts
        self._unrecorded: set[str] = set()

    def bind(self, module: nn.Module, classes: int, device: torch.device | str, watch: bool = False) -> None:
        """Attach the module, in its training modes. Each call leaves it with these modes and `requires_grad`.

        Args:
            watch: True to keep `reads_statistics` up to date.
        """
        self.initial_statistics: list[tuple[Tensor, Tensor]] = []
        self._in_eval_mode, self.reads_statistics = watch_eval_mode(module) if watch else set(), ""
        self._module, self._device = module, torch.device(device)
        self._modes = [(layer, layer.training) for layer in module.modules()]
        self._parameters = [(parameter, parameter.requires_grad) for parameter in module.parameters()]
        self._equal_counts = torch.ones(classes, dtype=torch.int64, device=device)
        self._global_model: nn.Module | None = None
        self.messages.start(module)

    @property
    def stateful(self) -> bool:
        """True if nodes keep something between calls."""
        return "state" in self.takes or (self.keeps_optimizer and "optimizer" in self.takes)

    @contextmanager
    def at_node(self, node: int, step: int, label_counts: Tensor | None = None) -> Iterator[dict[str, Any]]:
        """Make the calls within a `with` block those of one node. Yield what it keeps, and store that afterwards."""
        kept = self.states.get(node, self._device) if self.stateful else {}
        for buffer, initial in self.initial_statistics:
            buffer.copy_(initial)
        counts = self._equal_counts if label_counts is None else label_counts.to(self._device)
        self._arguments = {"node": node, "step": step, "state": kept.setdefault("state", {}), "label_counts": counts}
        self._arguments |= {"received": self.messages.received(node) if "received" in self.takes else {}, "upload": {}}
        yield kept
        self.messages.send(node, self._arguments["upload"])
        if self.stateful:
            self.states.put(node, kept)

    @contextmanager
    def rehearsal(self) -> Iterator[None]:
        """Let the calls within a `with` block start without state, and keep neither their state nor their numbers."""
        kept = self.states, self._numbers
        self.states, self._numbers = NodeStates(), {}
        try:
            yield
        finally:
            self.states, self._numbers = kept

    def freeze_global_model(self) -> None:
        """Copy the module's current weights to `global_model`, for the remaining calls of this node."""
        if "global_model" not in self.takes:
            return
        if self._global_model is None:
            self._global_model = frozen_copy(self._module)
        else:
            source = named_tensors(self._module)
            for name, tensor in named_tensors(self._global_model).items():
                if tensor.is_sparse or tensor.data_ptr() != source[name].data_ptr():
                    tensor.detach().copy_(source[name].detach())
        self._arguments["global_model"] = self._global_model.eval()

    def train(self, given: Any, optimizer: torch.optim.Optimizer | None = None) -> Tensor:
        """Call the function on a batch or on batches, and return the detached loss; 0 if it returns none.

        After a `train_step`, the gradients are in `.grad`.
        """
        if "global_model" not in self._arguments:
            self.freeze_global_model()
        earlier = self._take_gradients()  # of the batch's other parts under `grad_accumulation`
        self._in_eval_mode.clear()
        try:
            with autocast(self._device, self._precision):
                loss, others = self._call(self._module, given, self._arguments | {"optimizer": optimizer})
            if loss is not None and self.key == TRAIN_STEP:
                self._backward(loss, earlier)
        finally:
            self._restore(self._modes)
        self.reads_statistics = self.reads_statistics or min(self._in_eval_mode, default="")
        numbers = self._recorded(others)
        if self._arguments["state"]:
            unshare(self._arguments["state"], set(map(storage_of, named_tensors(self._module).values())))
        own = self._numbers.setdefault(self._arguments["node"], {})
        for name, value in (numbers | ({} if loss is None else {"loss": 0})).items():
            total, count = own.get(name, (0.0, 0))
            own[name] = (total + value, count + 1)
        return torch.zeros((), device=self._device) if loss is None else loss.detach().float()

    def _take_gradients(self) -> dict[Tensor, Tensor]:
        """Remove the gradients from the module, and return them by parameter."""
        found: dict[Tensor, Tensor] = {each: each.grad for each, _ in self._parameters if each.grad is not None}
        for parameter in found:
            parameter.grad = None
        return found

    def _backward(self, loss: Tensor, earlier: Mapping[Tensor, Tensor]) -> None:
        """Leave the earlier gradients plus those of the loss in `.grad`. A detached loss has its own there already."""
        inner = self._take_gradients() if loss.requires_grad else {}
        if self.reports_inner_backward and any(each.is_sparse or each.any() for each in inner.values()):
            self.reports_inner_backward = False
            log.warning(
                "train_step: it calls backward() and returns a loss that is not detached, so the gradients of that "
                "call are discarded, as by zero_grad() in a loop. To keep them, call backward() on the loss too and "
                "return loss.detach(); to confirm that they are not wanted, call model.zero_grad()"
            )
        for parameter, gradient in earlier.items():
            parameter.grad = gradient if parameter.grad is None else gradient + parameter.grad
        if loss.requires_grad:
            loss.backward()

    def _restore(self, modes: list[tuple[nn.Module, bool]]) -> None:
        for layer, training in modes:
            if layer.training != training:
                layer.training = training
        for parameter, requires_grad in self._parameters:
            parameter.requires_grad = requires_grad
            if self.key == LOCAL_UPDATE or not requires_grad:
                parameter.grad = None

    def _recorded(self, returned: Mapping[str, Any]) -> dict[str, Any]:
        """Return the numbers among the function's results, by their names in records, and report the rest."""
        numbers = {}
        for name, value in returned.items():
            if is_number(value):
                key = NUMBERS + ("own_clock" if name == "clock" else f"{name}")  # `train_clock` is the training time
                numbers[key] = value.detach().float().sum() if isinstance(value, Tensor) else value
            elif value is not None and f"{NUMBERS}{name}" not in self._unrecorded:
                self._unrecorded.add(f"{NUMBERS}{name}")
                message = "%s: it returns %s as %s, which is neither recorded nor sent; return one number per name"
                log.warning(message, self.key, _described(value), name)
        return numbers

    def trial(self, batches: Iterator[Any], count: int) -> Tensor:
        """Make a node's first calls, with `count` batches each, and note what the function returns."""
        with self.rehearsal():
            for step in (1, 2) if self.takes & {"state", "step"} else (1,):
                loss = self._trial_call(step, batches, count)
            returned = self._numbers[0].keys()
            self.names, self.returns_loss = tuple(sorted(returned - {"loss"})), "loss" in returned
        return loss

    def trial_round(self, step: int, batches: Iterator[Any]) -> dict[str, Any]:
        """Make one more trial call, which may return more numbers because of its `received`. Return its upload."""
        self._trial_call(step, batches, self.trial_batches)
        self.names = tuple(sorted({*self.names, *self._numbers[0]} - {"loss"}))
        upload: dict[str, Any] = self._arguments["upload"]
        return upload

    def _trial_call(self, step: int, batches: Iterator[Any], count: int) -> Tensor:
        with self.at_node(0, step):
            optimizer = self.make_optimizer(self._module) if "optimizer" in self.takes else None
            several = RoundBatches(lambda: islice(batches, count), count)
            return self.train(next(batches) if self.key == TRAIN_STEP else several, optimizer)

    def test_loss(self, module: nn.Module, batch: Any) -> Tensor:
        """Return the loss of a `train_step` on a test batch. It is called as for a new node 0 in the last step."""
        self._arguments = {"node": 0, "step": self.last_step, "state": {}, "label_counts": self._equal_counts}
        if "received" in self.takes:
            self._arguments["received"] = self.messages.received(self.messages.scored or 0)
        self.freeze_global_model()
        modes = [(layer, layer.training) for layer in module.modules()]
        try:
            with fixed_modes(module):
                loss, _ = self._call(module, batch, self._arguments)
        except RuntimeError as error:
            if not self._runs_with_gradients(module, batch):
                raise
            raise SpecError(
                "train_step: it computes gradients itself, so it cannot give the test loss",
                "add `evaluate: {_target_: ...}`, a function (model, batches) that returns a dict of numbers",
            ) from error
        finally:
            self._restore(modes)
        assert loss is not None
        return loss

    def _runs_with_gradients(self, module: nn.Module, batch: Any) -> bool:
        with suppress(Exception), torch.enable_grad(), fixed_modes(module), trial_calls():
            self._call(module, batch, self._arguments)
            return True
        return False

    def take_numbers(self, nodes: np.ndarray) -> dict[str, np.ndarray]:
        """Return each node's mean (k,) of each number since the last call of this method; NaN where there is none."""
        found = [self._numbers.pop(node, {}) for node in nodes.tolist()]
        for name in {name for each in found for name in each} - {"loss", *self.names, *self._unrecorded}:
            self._unrecorded.add(name)
            message = "%s: %s is not recorded, because the trial steps did not return it; return it in every call"
            log.warning(message, self.key, name.removeprefix(NUMBERS))
        sums = {name: [each.get(name, (np.nan, 1)) for each in found] for name in self.names}
        return {name: np.array([float(total) / count for total, count in each]) for name, each in sums.items()}

    def _call(self, module: nn.Module, given: Any, values: Mapping[str, Any]) -> tuple[Tensor | None, dict[str, Any]]:
        """Call the function, and return its loss and its other results."""
        result = call_user(self.key, self.function, module, given, **{name: values[name] for name in self.takes})
        items = dict(result) if isinstance(result, Mapping) else {"loss": result}
        loss = items.pop("loss", None)
        if not (is_number(loss) or (loss is None and self.key == LOCAL_UPDATE)):
            raise SpecError(
                f"{self.key}: it returns {_described(loss)} as the loss",
                "return one number for the loss, or a dict with `loss` and other numbers",
            )
        return None if loss is None else torch.as_tensor(loss, device=self._device).reshape(()), items


def autocast(device: torch.device, precision: torch.dtype) -> AbstractContextManager[Any]:
    """Return autocast without its cache of weights, which would be stale after an optimizer step."""
    return nullcontext() if precision is torch.float32 else torch.autocast(device.type, precision, cache_enabled=False)


def frozen_copy(module: nn.Module) -> nn.Module:
    """Return a copy of a module in eval mode that needs no gradients. It shares the frozen parameters."""
    shared: dict[int, Any] = {id(each): each for each in module.parameters() if not each.requires_grad}
    for layer in module.modules():  # deepcopy refuses computed tensors, such as the weight under weight_norm
        shared |= {id(one): one.detach() for one in vars(layer).values() if isinstance(one, Tensor) and one.grad_fn}
    return copy.deepcopy(module, shared).requires_grad_(False).eval()


def _described(value: Any) -> str:
    return f"a tensor of shape {list(value.shape)}" if isinstance(value, Tensor) else f"{value!r:.80}"
