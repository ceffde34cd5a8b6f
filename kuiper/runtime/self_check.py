"""The self-check: a job with the user's objects is compared with a plain PyTorch loop before it starts.

Every run of the check builds its own model and frees it again, before the job builds the one that it trains. The check
therefore leaves no state behind, and never holds two models.
"""

from __future__ import annotations

import copy
import gc
import json
import logging
import tempfile
import weakref
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper import registry
from kuiper.attacks.adversary import Adversary
from kuiper.config.targets import mentioned
from kuiper.data import Dataset
from kuiper.data.cache import Entry, cached
from kuiper.data.source import digest_of, tensors_in
from kuiper.errors import KuiperError, SpecError
from kuiper.identity.code_digest import running
from kuiper.learner import Batches, Learner
from kuiper.learner.poisoned import PoisonedBatches
from kuiper.learner.probe import eager
from kuiper.learner.saved import WEIGHTS, ModelWriter
from kuiper.models.state_file import load_state, restore
from kuiper.optim import Optimizer
from kuiper.runtime._plain_loop import STEPS, plain_loop, restoring
from kuiper.runtime.build import Builder
from kuiper.runtime.torch_objects import is_torch_optimizer
from kuiper.tasks._own_step import has_unshifted_labels
from kuiper.tasks.calling import _accepts, call_module, predictions

log = logging.getLogger(__name__)

Weights = dict[str, Tensor]
_OBJECTS = ("model", "dataset", "client_dataset", "loss", "task", "optimizer", "train_step", "local_update")
_SETTINGS = (
    "batch_size",
    "grad_accumulation",
    "clip_grad_norm",
    "precision",
    "engine",
    "buffers",
    "running_buffers",
    "unused_parameters",
    "init_from",
    "save_model",
)
_AGREEMENT, _REPEATABILITY = 0.02, 1e-4
"""Differences that always pass, as parts of a tensor's change: from the plain loop, and between two equal steps."""
_NOISE = 10
"""Multiple of the plain loop's own deviation that passes too."""
_SEARCHED = 20
"""Batches in which one that the attack changes is looked for."""
_SKIP = "`self_check: false` skips this check"


def checked_learner(builder: Builder, adversary: Adversary, device: str, data: Dataset | None = None) -> Learner:
    """Return `builder.learner`, after the self-check if the job uses the user's objects.

    Raises:
        SpecError: the job would not train as a plain loop does.
    """
    targets = [target for key in _OBJECTS for target in mentioned(builder.conf.get(key))]
    has_own_objects = builder._own or not all(each.startswith("kuiper.") for each in targets)
    if not (builder.values.self_check and has_own_objects):
        return builder.learner(adversary, device, data)
    batches = builder._batches(adversary, device, data or builder.dataset())
    if len(batches._hosted):
        builder._shortcuts = _once_per_study(builder, batches)
    return builder._learner(batches, device)


def _once_per_study(builder: Builder, batches: Batches) -> bool:
    """Run the check, or take the result of another job of the study with the same objects and code."""
    conf, series, code = builder.conf, builder.config["job"].get("series"), running()
    if not series or code is None:
        return _check(builder, batches)

    def check(entry: Entry) -> None:
        entry.values["shortcuts"] = _check(builder, batches)

    attack = conf["attack"] if _attacks_data(batches) else None
    objects = json.dumps([registry.unit(conf), attack, *map(conf.get, (*_OBJECTS, *_SETTINGS))], sort_keys=True)
    found = cached(("self-check", series, batches.device.type, objects), digest_of(code, torch.__version__), check)
    return bool(found.values["shortcuts"])


def _check(builder: Builder, batches: Batches) -> bool:
    """Run the check, and return False if the job agrees with the plain loop only without kuiper's shortcuts."""
    clean = copy.copy(batches)
    vars(clean).update(adversary=Adversary(np.empty(0, np.int64)), poisoning=None)
    node, other = int(batches._hosted[0]), int(batches._hosted[-1])
    if _attacks_data(batches):
        other = int(np.intersect1d(batches.adversary.byzantine, batches._hosted)[0])

    def plain(nudged: bool = False) -> Weights:
        with _fresh(builder) as fresh:
            return plain_loop(fresh, clean, node, nudged)

    def through_kuiper(shortcuts: bool) -> _Result:
        with _fresh(builder) as fresh:
            fresh._shortcuts = shortcuts
            return _Trial(fresh, clean).run(node, other, batches)

    result, expected = through_kuiper(shortcuts=True), plain()
    if not (result.leak() or result.mismatch(expected)):
        return True
    again = plain()
    if name := _first_difference(again, expected, result.initial, _AGREEMENT, result.precision):
        log.warning("self_check: a plain loop does not repeat its own result for %s, so the job is not checked", name)
        return True
    if name := result.leak(_distances(again, expected)):
        raise SpecError(
            f"self_check: fails: a node's step changes {name} differently after another node has trained",
            "the loss, the step, the optimizer or the model keeps state that nodes would share; "
            f"keep it in a buffer of the model, or in the `state` argument of a `train_step`; {_SKIP}",
        )
    noise = _distances(plain(nudged=True), expected)
    if not (name := result.mismatch(expected, noise)):
        return True
    if still := through_kuiper(shortcuts=False).mismatch(expected, noise):
        raise SpecError(
            f"self_check: fails: after {STEPS} steps, {still} differs from that of a plain PyTorch loop",
            f"write the loop as a `local_update`, which kuiper runs as it is; {_SKIP}",
        )
    log.warning("self_check: %s differed from a plain loop, so this job runs without kuiper's shortcuts", name)
    return False


@contextmanager
def _fresh(builder: Builder) -> Iterator[Builder]:
    """Yield a builder that makes new objects. Their warnings are left to those of the job."""
    fresh, package = copy.copy(builder), logging.getLogger("kuiper")
    vars(fresh).pop("task", None)
    vars(fresh).pop("_own", None)
    if not (is_torch_optimizer(builder.conf["optimizer"]) or builder.values.local_update):  # It is kuiper's.
        sgd = registry.table("optimizer")["sgd"] | {"lr": builder.make("optimizer").lr}
        fresh.conf = builder.conf | {"optimizer": sgd}
    modules = weakref.WeakSet[torch.nn.Module]()

    def module(*arguments: Any) -> torch.nn.Module:
        modules.add(made := builder.module(*arguments))
        return made

    vars(fresh)["module"], level = module, package.level
    package.setLevel(logging.ERROR)
    try:
        yield fresh
    finally:
        package.setLevel(level)
        vars(fresh).clear()
        _accepts.cache_clear()  # It refers to the model.
        for generation in (1, 2):  # A full collection takes a third of a second.
            if modules:
                gc.collect(generation)


@dataclass(frozen=True)
class _Result:
    """Weights at the start, after one node's steps, and after another node's first step before and after these."""

    initial: Weights
    trained: Weights
    before: Weights
    after: Weights
    precision: float

    def leak(self, noise: Mapping[str, float] | None = None) -> str:
        return _first_difference(self.after, self.before, self.initial, _REPEATABILITY, 0.0, noise)

    def mismatch(self, expected: Weights, noise: Mapping[str, float] | None = None) -> str:
        return _first_difference(self.trained, expected, self.initial, _AGREEMENT, self.precision, noise)


class _Trial:
    """Steps through kuiper's learner and optimizer, as the job's algorithm takes them."""

    def __init__(self, builder: Builder, clean: Batches) -> None:
        self._builder, self._clean = builder, clean
        self._learner = Learner(builder.model(clean.data, str(clean.device)), clean.data, clean, builder.conf["engine"])
        self._optimizer: Optimizer = builder.optimizer(self._learner)
        self._theta = self._learner.model.theta.clone()

    def run(self, node: int, other: int, batches: Batches) -> _Result:
        model = self._learner.model
        with eager(), restoring(model.module):
            self._check_labels(node)
            before, trained, after = self._train(other, 1), self._train(node, STEPS), self._train(other, 1)
            if _attacks_data(batches):
                self._check_attack(other, batches, before)
            self._check_saving()
        precision = max(torch.finfo(each.dtype).eps for each in (model.theta, *model.trainable.values()))
        return _Result(
            self._named(self._theta), self._named(trained), self._named(before), self._named(after), precision
        )

    def _train(self, node: int, steps: int, first: int = 1, learner: Learner | None = None) -> Tensor:
        """Return the model (d,) after some steps of a node that has not trained before, on the CPU."""
        learner, optimizer, theta, nodes = learner or self._learner, self._optimizer, self._theta, np.array([node])
        with learner._rehearsal():
            if learner._updates_only:
                for number in range(first, first + steps):
                    theta = theta + learner.updates(theta, nodes, number, 1, optimizer, 1.0)[0][0]
            elif registry.unit(self._builder.conf) == "round":
                theta = theta + learner.updates(theta, nodes, first, steps, optimizer, 1.0)[0][0]
            else:
                state = optimizer.init(theta)
                for number in range(first, first + steps):
                    theta, state = optimizer.step(theta, learner.gradients(theta, nodes, number)[0][0], state)
        return theta.cpu()

    def _named(self, theta: Tensor) -> Weights:
        model = self._learner.model
        return {name: each for name, each in model.unflatten(theta.cpu()).items() if name in model.trainable}

    @torch.no_grad()
    def _check_labels(self, node: int) -> None:
        model = self._learner.model
        if model._own is not None or self._builder.conf["task"]["_targets_"] != "tokens":
            return
        [(inputs, targets)] = next(self._clean.walks(np.array([node]), range(1, 2)))
        if has_unshifted_labels(lambda given: predictions(call_module(model.module.eval(), given)), inputs, targets):
            raise SpecError(
                "dataset: the labels equal the input ids of a causal model, which would learn to copy its input",
                "if the model shifts them itself, as those of Hugging Face do, write `train_step: model_loss`; "
                f"otherwise let each label be the next token; {_SKIP}",
            )

    def _check_attack(self, attacker: int, batches: Batches, honest: Tensor) -> None:
        attacked = PoisonedBatches(batches, batches.poisoning) if batches.poisoning else copy.copy(batches)
        vars(attacked)["poisoning"] = None  # The batches are poisoned already.
        learner = Learner(self._learner.model, batches.data, attacked, self._learner.engine)

        def changed(number: int) -> bool:
            walks = (
                next(each.walks(np.array([attacker]), range(number, number + 1))) for each in (attacked, self._clean)
            )
            return not all(map(torch.equal, *(tensors_in(list(walk)) for walk in walks)))

        late = self._builder.steps(learner)  # The step may use the labels only after a first phase.
        starts = (next(filter(changed, range(start, start + _SEARCHED)), None) for start in (1, late))
        numbers = [number for number in starts if number is not None]
        for number in numbers:
            clean = honest if number == 1 else self._train(attacker, 1, number)
            if not torch.equal(self._train(attacker, 1, number, learner), clean) or torch.equal(
                clean, self._theta.cpu()
            ):
                return
        if numbers:
            raise SpecError(
                f"attack: {self._builder.conf['attack']['_name_']} changes the batch and not the gradient, "
                "so the loss does not use what it changes",
                "if the model computes its loss from its inputs, write `train_step: model_loss`; "
                f"otherwise choose another attack; {_SKIP}",
            )

    def _check_saving(self) -> None:
        builder, model = self._builder, self._learner.model
        if builder.preprocessor or builder.model_writer(self._clean.data, Path()).keep == "none":
            return
        model.reestimated = []  # It would take a pass over many samples.
        with tempfile.TemporaryDirectory(prefix="kuiper-check-") as folder:
            try:
                state = partial(self._learner.state, self._theta)
                ModelWriter(Path(folder), "last").offer(0, True, {}, "", state)
                restore(model.module, load_state(Path(folder, WEIGHTS)))
            except Exception as error:
                reason = error.message if isinstance(error, KuiperError) else f"{type(error).__name__}: {error}"
                raise SpecError(
                    f"model: it cannot be saved and loaded: {reason}",
                    f"keep only tensors in its state dict, or write `save_model: none`; {_SKIP}",
                ) from error


def _attacks_data(batches: Batches) -> bool:
    has_attackers = bool(np.isin(batches.adversary.byzantine, batches._hosted).any())
    return batches.adversary.acts_on in ("labels", "inputs", "samples") and has_attackers


def _distances(first: Weights, second: Weights) -> dict[str, float]:
    return {name: _norm(first[name] - second[name]) for name in second}


def _norm(tensor: Tensor) -> float:
    return float(torch.linalg.vector_norm(tensor, dtype=torch.float64))


def _first_difference(
    found: Weights,
    expected: Weights,
    initial: Weights,
    part: float,
    precision: float,
    noise: Mapping[str, float] | None = None,
) -> str:
    """Return the name of the first tensor that is further from the expected one than allowed; '' if there is none."""
    for name, tensor in expected.items():
        allowed = part * _norm(tensor - initial[name]) + STEPS * precision * _norm(tensor)
        allowed += _NOISE * noise[name] if noise else 0.0
        if np.isfinite(allowed) and not _norm(found[name] - tensor) <= allowed:
            return name
    return ""
