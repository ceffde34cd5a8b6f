"""The state of a learner that a pool's tasks read and change, besides their arguments."""

import os
import pickle
import sys
from collections.abc import Collection, Mapping, Sequence
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn.modules.batchnorm import _BatchNorm

from kuiper._base.tensors import DerivedWeights, named_tensors, owner, same_values
from kuiper.boundary.seeding import global_states, set_global_states
from kuiper.boundary.watch import Watch
from kuiper.learner.engines.builtin import Batched, Sequential
from kuiper.learner.engines.poisoned import Poisoned
from kuiper.learner.learner import Learner
from kuiper.learner.peer_code import PeerCode
from kuiper.learner.pool.output import configured_loggers, logging_settings
from kuiper.learner.pool.tasks import Task
from kuiper.learner.pool.workers import NeedsOneProcess
from kuiper.optim import Optimizer

_IN_TASKS = ("labels", "inputs", "samples")
"""What the attacks act on that run while a node trains."""


class TaskContext:
    """The `Context` of a pool for one job.

    Args:
        allow: the spec's `allow`.
        earlier_modules: the names of the modules that were imported before any of the user's.
        peer_code: the job's, if any.
        settings: of the job. Some parts refer to them, and they are not searched for the user's objects.
    """

    inherited_types: tuple[type, ...] = (Learner, Sequential, Batched, Poisoned)

    def __init__(
        self,
        learner: Learner,
        optimizer: Optimizer,
        allow: Collection[str],
        earlier_modules: Collection[str],
        settings: object,
        peer_code: PeerCode | None = None,
    ) -> None:
        self._learner, self._optimizer, self._allow, self._earlier = learner, optimizer, allow, earlier_modules
        self._settings, self._peer_code = settings, peer_code
        self._generators: tuple[object, ...] = ()  # in a worker, as its last task has left them
        self._model, self._adversary, data = learner.model, learner.batches.adversary, learner.data
        samples = data.train_x, data.train_y, data.test_x, data.test_y, data.validation_x, data.validation_y
        parts = self._model, optimizer, peer_code, data, learner.batches.poisoning, *samples
        whole = getattr(learner, "whole", learner)
        early = learner, whole, whole.pooled.engine  # Each would otherwise cost another fork of all workers.
        self.inherited: Sequence[Any] = [each for each in (*parts, *early) if each is not None]

    def watch(self) -> Watch:
        model, batches, watch = self._model, self._learner.batches, self.watch_objects({}, ())
        watch.mark("the set of imported modules", lambda: len(sys.modules))
        watch.mark("the configuration of logging", logging_settings)
        for each in (model, batches, self._optimizer):  # A subclass of an algorithm may assign these.
            names = [name for name in getattr(each, "__dict__", ()) if not name.startswith("_") and name != "seeds"]
            watch.mark("a setting of the job", lambda each=each, names=names: [vars(each)[name] for name in names])  # type: ignore[misc]
        return watch

    def watch_objects(self, more_roots: Mapping[str, Any], managed: Collection[Any]) -> Watch:
        """Watch the user's objects and the settings that their results depend on. See `Watch` for the arguments."""
        model, batches, step = self._model, self._learner.batches, self._model.step
        roots = {"model": model.module, **step.user_objects(), "a metric or loss": model.task}
        roots["peer_update"] = self._peer_code and self._peer_code.function
        if self._adversary.acts_on in _IN_TASKS:
            roots["attack"] = [self._adversary.attack, batches.poisoning]
        roots |= {name: each for name, each in list(sys.modules.items()) if name not in self._earlier}
        roots["a logger"] = configured_loggers()
        roots |= {f"the job's {name}": each for name, each in more_roots.items()}
        rewritten = {each for name, each in model.frozen.items() if name in model.rewritten}
        frozen = [each for each in model.frozen.values() if isinstance(each, nn.Parameter) or each in rewritten]
        parameters = list(model.module.parameters())
        loaded: list[Any] = [*model.trainable.values(), *model.statistics.values()]
        ignored = [(vars(layer), "training") for layer in model.module.modules()] + DerivedWeights(model.module).entries
        for layer, name in (owner(model.module, name) for name in model.statistics):  # `forward` may assign them
            ignored += [(table, name) for table in (vars(layer), layer._buffers) if name in table]
            loaded += [layer.num_batches_tracked] if isinstance(layer, _BatchNorm) else []
        if (global_model := roots.get("global_model")) is not None:
            loaded += named_tensors(global_model).values()
            ignored += [(vars(layer), "training") for layer in global_model.modules()]
            ignored += DerivedWeights(global_model).entries
        watch = Watch(
            roots,
            self._learner.data,
            [
                model,
                step,
                model.messages,
                model.node_calls,
                self._adversary,
                self._settings,
                *loaded,
                *frozen,
                *managed,
            ],
            ignored,
            self._allow,
            model.node_calls.undone_tensors(),
        )
        watch.sample("a frozen parameter", [each.data if each in rewritten else each for each in frozen])  # no version
        watch.mark("a hook of a parameter", lambda: [len(_hooks(each)) for each in parameters])
        watch.sample("the partition", [batches.samples, batches.sizes, batches.starts])
        watch.mark("a setting of PyTorch or of the process", _process_settings)
        watch.mark("wandb.config", _wandb_config)
        return watch

    def pack(self, task: Task) -> tuple[Any, ...]:
        model = self._model
        tensors = [model.theta, *model.statistics.values()] if task.reads_module else []
        states = model.node_calls.states.lend(task.nodes)
        return states, model.step.lend(task.nodes), model.messages.lend(task.nodes), tensors, torch.is_grad_enabled()

    def run(self, task: Task, packed: tuple[Any, ...]) -> tuple[Any, tuple[Any, ...]]:
        model, (states, step, messages, tensors, needs_gradients) = self._model, packed
        model.node_calls.borrow(states)
        model.step.borrow(step)
        model.step.tally.take()
        model.messages.borrow(messages)
        if tensors:
            self._load(tensors)
        before, seeds = self._generators or global_states(), model.seeds
        with torch.set_grad_enabled(needs_gradients):
            result = task.call()
        after = self._generators = global_states()
        keyed = 0 if model.seeds == seeds else len(before) if model.seeds_all else 1
        if after[keyed:] != before[keyed:]:
            raise NeedsOneProcess("a step draws random numbers that depend on earlier batches")
        if tensors and not all(map(_is_same, [model.theta, *model.statistics.values()], tensors)):
            raise NeedsOneProcess("the model changes while it is evaluated")
        generators = pickle.dumps(after[:keyed]) if keyed else b""  # Only those of a call's last task are loaded.
        kept = states.written, model.step.give_back(), model.step.tally.take(), model.messages.give_back()
        return result, (*kept, generators, self._adversary.has_changed)

    def commit(self, changes: Sequence[Any]) -> None:
        for states, step, trained, uploads, _, attack_has_changed in changes:
            self._model.node_calls.states.take_back(states)
            self._model.step.take_back(step)
            self._model.step.tally.add(trained)
            self._model.messages.take_back(uploads)
            if attack_has_changed is not None:
                self._adversary.has_changed = self._adversary.has_changed or attack_has_changed
        if seeded := [generators for *_, generators, _ in changes if generators]:
            set_global_states(pickle.loads(seeded[-1]))  # The user's optimizer or algorithm may draw from them next.

    @torch.no_grad()
    def _load(self, tensors: list[Tensor]) -> None:
        model = self._model
        model.theta.copy_(tensors[0])
        model.refresh()
        for statistic, values in zip(model.statistics.values(), tensors[1:], strict=True):
            statistic.copy_(values)
        model.module.eval()


def _is_same(first: Tensor, second: Tensor) -> bool:
    return torch.equal(first, second) or same_values(first, second)


def _process_settings() -> list[Any]:
    kernels = torch.backends.mkldnn.enabled, torch.are_deterministic_algorithms_enabled(), torch.get_num_threads()
    matmul = getattr(torch.backends.mkldnn, "matmul", None)  # The older getter may raise where this exists.
    precision = torch.get_float32_matmul_precision() if matmul is None else matmul.fp32_precision
    dtypes = torch.get_default_dtype(), precision, torch.is_autocast_enabled("cpu")
    return [*dtypes, *kernels, os.getcwd(), dict(vars(os.environ).get("_data", ()))]


def _wandb_config() -> dict[str, Any]:
    wandb = sys.modules.get("wandb")
    return dict(wandb.config) if wandb and getattr(wandb, "run", None) is not None else {}


def _hooks(parameter: Tensor) -> list[Any]:
    return [*(parameter._backward_hooks or ()), *(parameter._post_accumulate_grad_hooks or ())]
