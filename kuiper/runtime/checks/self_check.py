"""The self-check: a job with the user's objects is compared with a plain PyTorch loop before it starts.

Every run of the check builds its own model and frees it again, before the job builds the one that it trains. The check
therefore leaves no state behind, and never holds two models.

The exception is a `local_update` that takes `local_data`. The job's model is built first, because its whole trial calls
show how short the check's data can be. A very large model is then freed, and built again after the check.
"""

import copy
import gc
import logging
import tempfile
import weakref
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from kuiper import registry
from kuiper._base.kernel_settings import exact_kernels
from kuiper._base.memory.allocator import trim
from kuiper._base.tensors import in_eval_mode, named_tensors
from kuiper._base.user_code import trial_calls
from kuiper.attacks.adversary import Adversary
from kuiper.attacks.poisoning import window
from kuiper.boundary import functions
from kuiper.config.bounds.saved_model import kept_model
from kuiper.config.targets import mentioned
from kuiper.data.source import tensors_in
from kuiper.errors import KuiperError, SpecError
from kuiper.learner import Batches, FlatModel, Learner
from kuiper.learner.engines.poisoned import PoisonedBatches
from kuiper.learner.flat import micro_batches
from kuiper.learner.module.probe import eager
from kuiper.learner.saved import WEIGHTS, ModelWriter
from kuiper.learner.user_code.given_optimizer import Keeping
from kuiper.learner.user_code.short_data import succeeds_on_short_data
from kuiper.learner.user_code.steps import UserStep, UserUpdate
from kuiper.models.state_file import load_state, restore
from kuiper.runtime.build.model import build_learner, build_model, module_for
from kuiper.runtime.build.optimizer import build_optimizer, count_steps
from kuiper.runtime.build.settings import Settings, Site
from kuiper.runtime.build.torch_objects import is_torch_optimizer
from kuiper.runtime.build.user_code import UserCode
from kuiper.runtime.checks import score_check
from kuiper.runtime.checks.plain_loop import STEPS, numbers_of, plain_loop, restoring
from kuiper.runtime.checks.verdict import Verdict, checked_once
from kuiper.tasks._own_step import has_unshifted_labels
from kuiper.tasks.calling import _accepts, call_module

log = logging.getLogger(__name__)

Weights = dict[str, Tensor]
_OBJECTS = ("model", "dataset", "client_dataset", "loss", "task", "optimizer", *functions.STEPS)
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
    *functions.ON_NODES,
    functions.SERVER_MESSAGE,
)
_AGREEMENT, _REPEATABILITY = 0.02, 1e-4
"""Differences that always pass, as parts of a tensor's change: from the plain loop, and between two equal steps."""
_SCORES, _SCORES_AGAIN = 1e-3, 1e-6
"""The same for scores of equal weights, as parts of their size."""
_NOISE = 10
"""Multiple of the plain loop's own deviation that passes too."""
_SEARCHED = 20
"""Batches in which one that the attack changes is looked for."""
_HELD_BYTES = 1 << 29
"""A larger model is not held beside that of the check."""
_SKIP = "`self_check: false` skips this check"


def self_check(settings: Settings, site: Site, code: UserCode, batches: Batches) -> tuple[Verdict, Learner | None]:
    """Compare a job with a plain loop, if it uses the user's objects and trains at this site.

    The check of a process that is about to run may use short data, and is recorded in its folder.

    Returns:
        The verdict, and the job's own learner if the check has had to build it.

    Raises:
        SpecError: the job would not train as a plain loop does.
    """
    if not (site.runs_self_check and _is_needed(settings, code) and len(batches.hosted)):
        return Verdict(), None
    takes_local_data = isinstance(code.step, UserUpdate) and "local_data" in code.step.facts.takes
    learner = build_learner(settings, code, batches) if site.folder and takes_local_data else None

    def check() -> Verdict:
        nonlocal learner
        lengths = learner.model.step.facts.short_lengths if learner else ()
        if learner and sum(each.nbytes for each in named_tensors(learner.model.module).values()) > _HELD_BYTES:
            learner = None
            code.release_model()
            gc.collect()
        return _check(settings, code, batches, lengths)

    verdict = checked_once(check, _subject(settings, batches), settings.config["job"].get("series"), site.folder)
    if verdict.unchecked:
        log.warning(
            "self_check: %s, so the job is not checked. A likely cause is global state in your code, which the nodes "
            "of a process would share: keep it in a buffer of the model, or in the `state` argument of your function%s",
            verdict.unchecked,
            "" if site.device == "cpu" else ". A GPU kernel that has no deterministic form is a harmless cause",
        )
    if learner is not None:
        learner.model.reattach()  # The user's function may have given the same module to the check.
    return verdict, learner


def _is_needed(settings: Settings, code: UserCode) -> bool:
    targets = [target for key in _OBJECTS for target in mentioned(settings.conf.get(key))]
    has_own_objects = code.step is not None or not all(each.startswith("kuiper.") for each in targets)
    return settings.values.self_check and has_own_objects


def _subject(settings: Settings, batches: Batches) -> list[Any]:
    """Return the settings and the kind of device that a verdict depends on."""
    conf = settings.conf
    attack = conf["attack"] if _attacks_data(batches) else None
    return [batches.device.type, registry.is_federated(conf), attack, *map(conf.get, (*_OBJECTS, *_SETTINGS))]


@trial_calls()
def _check(settings: Settings, code: UserCode, batches: Batches, short_lengths: Sequence[int] = ()) -> Verdict:
    """Check on short data first. That can pass a job, but only the whole check can refuse one.

    Short calls must also reach every global variable that the whole trial calls have changed.
    """

    def passes() -> bool:
        with code.calls.restoring_globals() as changed:
            agree = _Runs(settings, code, batches).agree_after_training()
        return agree and set(changed).issuperset(code.calls.changed_globals)

    if succeeds_on_short_data(passes, short_lengths):
        return Verdict()
    with code.calls.restoring_globals() as changed:
        runs = _Runs(settings, code, batches)
        verdict = Verdict() if runs.agree() else _explain_difference(settings, runs, batches.device)
    if verdict.unchecked and changed:
        cause = f"your code changes {', '.join(changed[:3])}, which no checkpoint holds"
        return verdict._replace(unchecked=f"{verdict.unchecked} ({cause})")
    return verdict


class _Runs:
    """The first steps of a node through kuiper and in a plain loop. Each run has objects of its own."""

    def __init__(self, settings: Settings, code: UserCode, batches: Batches) -> None:
        self._settings, self._code, self._batches, self._clean = settings, code, batches, copy.copy(batches)
        vars(self._clean).update(adversary=Adversary(np.empty(0, np.int64)), poisoning=None)
        self._node, self._other = int(batches.hosted[0]), int(batches.hosted[-1])
        if _attacks_data(batches):
            self._other = int(np.intersect1d(batches.adversary.byzantine, batches.hosted)[0])
        self._modules = weakref.WeakSet[nn.Module]()
        self.result = self.through_kuiper(shortcuts=True)
        self.expected, self.scores = self.plain()
        self.wrong_scores = score_check.differing(self.result.scored.scores, self.scores, _SCORES)

    def through_kuiper(self, shortcuts: bool) -> _Result:
        settings = _with_plain_optimizer(self._settings)
        with self._new_objects(settings) as code:
            return self._trial(settings, code, shortcuts).run(self._node, self._other, self._batches)

    def plain(self, nudge: int = 0) -> tuple[Weights, score_check.Scores]:
        settings, like = _with_plain_optimizer(self._settings), self.result
        if nudge:  # Under autocast, the larger part of rounding is that of the lower precision.
            settings = settings.changed(precision="float32")
        with self._new_objects(settings) as code:
            if isinstance(code.step, UserUpdate):  # The loop makes no trial calls of its own.
                code.step.keeping = like.keeping
            return plain_loop(
                settings,
                code,
                self._module(),
                self._clean,
                node=self._node,
                calls=like.calls,
                batches_per_call=like.batches_per_call,
                like=like.scored,
                nudge=nudge,
            )

    def agree(self) -> bool:
        return not (self.result.leak() or self.result.mismatch(self.expected) or self.wrong_scores)

    def agree_after_training(self) -> bool:
        """Return True if the runs agree, and both nodes have changed their weights by a finite amount."""
        changes = (_distances(each, self.result.initial) for each in (self.expected, self.result.before))
        return self.agree() and all(0 < sum(each.values()) < np.inf for each in changes)

    def rounding_noise(self) -> dict[str, float]:
        """Return how far each tensor of the plain loop moves if its initial weights are rounded differently."""
        noise = _distances(self.plain(nudge=1)[0], self.expected)
        if self.result.leak(noise) or self.result.mismatch(self.expected, noise):
            more = _distances(self.plain(nudge=-1)[0], self.expected)  # One nudge may hardly move a small tensor.
            noise = {name: max(noise[name], more[name]) for name in more}
        return noise

    def _trial(self, settings: Settings, code: UserCode, shortcuts: bool) -> _Trial:
        clean = self._clean
        model = build_model(settings, code, clean.data, str(clean.device), int(clean.sizes.max()), shortcuts)
        self._modules.add(model.module)
        return _Trial(settings, model, clean)

    def _module(self) -> nn.Module:
        module = module_for(self._settings, self._clean.data)
        self._modules.add(module)
        return module

    @contextmanager
    def _new_objects(self, settings: Settings) -> Iterator[UserCode]:
        """Yield the user's code for one run, and free its model afterwards. Warnings are left to the job's objects."""
        code, package = self._code.for_another_model(settings), logging.getLogger("kuiper")
        level = package.level
        package.setLevel(logging.ERROR)
        try:
            yield code
        finally:
            package.setLevel(level)
            code.release_model()
            _accepts.cache_clear()  # It refers to the model.
            for generation in (1, 2):  # A full collection takes a third of a second.
                if self._modules:
                    gc.collect(generation)
            self._modules.clear()
            trim()


def _with_plain_optimizer(settings: Settings) -> Settings:
    """Replace a built-in optimizer, which needs no check, by SGD. A `local_update` gets a torch optimizer anyway."""
    if is_torch_optimizer(settings.conf["optimizer"]) or settings.values.local_update:
        return settings
    return settings.changed(optimizer=registry.table("optimizer")["sgd"] | {"lr": settings.factory("optimizer")().lr})


def _explain_difference(settings: Settings, runs: _Runs, device: torch.device) -> Verdict:
    """Find out with more runs whether a difference is due to randomness, rounding, shared state or a shortcut."""
    result, expected = runs.result, runs.expected
    again, scores_again = runs.plain()
    unsteady = score_check.differing(runs.scores, scores_again, _SCORES_AGAIN)  # It may be a duration, for example.
    name = _first_difference(again, expected, result.initial, _AGREEMENT, result.precision)
    if not name and result.primary in runs.wrong_scores and result.primary in unsteady:
        name = result.primary
    if name:
        return Verdict(unchecked=f"a plain loop does not repeat its own result for {name}")

    noise = runs.rounding_noise()
    if name := result.leak(_distances(again, expected)):
        # Some GPU kernels add in random order whatever is asked of them, and one repeat may show none of that noise.
        if device.type != "cpu" and not (name == result.leak(noise) == runs.through_kuiper(True).leak(noise)):
            return Verdict(unchecked=f"two equal steps change {name} slightly differently")
        raise _shared_state_error(name)
    differed = result.mismatch(expected, noise)
    if differed and (name := runs.through_kuiper(shortcuts=False).mismatch(expected, noise)):
        raise _mismatch_error(name, bool(settings.values.local_update))
    if name := next((each for each in runs.wrong_scores if each not in unsteady), ""):
        raise _score_error(name, result.scored.scores[name], runs.scores[name])
    if differed:
        log.warning("self_check: %s differed from a plain loop, so this job runs without kuiper's shortcuts", differed)
    return Verdict(shortcuts=not differed)


def _shared_state_error(tensor: str) -> SpecError:
    return SpecError(
        f"fails: a node's step changes {tensor} differently after another node has trained",
        "the loss, the step, the optimizer or the model keeps state that nodes would share; "
        "keep it in a buffer of the model, or in the `state` argument of a `train_step`; "
        f"create an object of a library in the first call of a callable class, and keep it on `self`; {_SKIP}",
        key="self_check",
    )


def _mismatch_error(tensor: str, has_local_update: bool) -> SpecError:
    remedy = "write the loop as a `local_update`, which kuiper runs as it is"
    if has_local_update:
        remedy = (
            "keep what the function needs in its next call in its `state` argument; if it changes the lr, "
            "assign that at the start of every call, for example from `optimizer.defaults`"
        )
    return SpecError(
        f"fails: after a node's first steps, {tensor} differs from that of a plain PyTorch loop",
        f"{remedy}; {_SKIP}",
        key="self_check",
    )


def _score_error(name: str, found: float, expected: float) -> SpecError:
    return SpecError(
        f"fails: the score {name} is {found:.6g}, and {expected:.6g} with the "
        "same parameters and buffers after a plain PyTorch loop",
        "scoring reads something that training leaves outside them, such as a plain attribute; "
        f"register it with `register_buffer`; {_SKIP}",
        key="self_check",
    )


@dataclass(frozen=True)
class _Result:
    """Weights at the start, after one node's steps, and after another node's first step before and after these.

    Weights include the buffers that nodes exchange or keep.
    """

    initial: Weights
    scored: score_check.Scored
    before: Weights
    after: Weights
    precision: float
    calls: int
    batches_per_call: int
    primary: str
    keeping: Keeping

    def leak(self, noise: Mapping[str, float] | None = None) -> str:
        return _first_difference(self.after, self.before, self.initial, _REPEATABILITY, 0.0, noise)

    def mismatch(self, expected: Weights, noise: Mapping[str, float] | None = None) -> str:
        return _first_difference(self.scored.weights, expected, self.initial, _AGREEMENT, self.precision, noise)


class _Trial:
    """Steps through kuiper's learner and optimizer, as the job's algorithm takes them."""

    def __init__(self, settings: Settings, model: FlatModel, clean: Batches) -> None:
        self._settings, self._clean = settings, clean
        self._learner = Learner(model, clean.data, clean, settings.values.engine)
        self._optimizer = build_optimizer(settings, model)
        self._theta = model.theta.clone()
        trim()  # Large vectors cannot reuse the memory that the trial calls have freed.

    def run(self, node: int, other: int, batches: Batches) -> _Result:
        model, count = self._learner.model, self._learner.trial_batches
        with eager(), exact_kernels(self._clean.device), restoring(model.module):
            self._check_labels(node)
            steps = max(-(-STEPS // count), 2 if model.step.states is not None else 1)  # A second call reads state.
            before, trained, after = self._train(other, 1), self._train(node, steps), self._train(other, 1)
            if _attacks_data(batches):
                self._check_attack(other, batches, before)
            scored = self._scored(trained, node)
            self._check_saving()
        tensors = (model.theta, *model.trainable.values(), *model.statistics.values())
        return _Result(
            initial=model.unflatten(self._theta.cpu()),
            scored=scored,
            before=model.unflatten(before),
            after=model.unflatten(after),
            precision=max(torch.finfo(each.dtype).eps for each in tensors if each.is_floating_point()),
            calls=steps,
            batches_per_call=count,
            primary=model.task.leading.name,
            keeping=model.step.keeping if isinstance(model.step, UserUpdate) else Keeping(),
        )

    def _train(self, node: int, steps: int, first: int = 1, learner: Learner | None = None) -> Tensor:
        """Return the model (d,) after some steps of a node that has not trained before, on the CPU."""
        learner, optimizer, theta, nodes = learner or self._learner, self._optimizer, self._theta, np.array([node])
        with learner.model.step.without_state():
            if learner.model.step.facts.gives_update:
                for number in range(first, first + steps):
                    numbers = numbers_of(number, learner.trial_batches)
                    theta = learner.updates(theta, nodes, numbers.start, len(numbers), optimizer, 1.0)[0][0].add_(theta)
            elif registry.is_federated(self._settings.conf):
                theta = theta + learner.updates(theta, nodes, first, steps, optimizer, 1.0)[0][0]
            else:
                state = optimizer.init(theta)
                for number in range(first, first + steps):
                    theta, state = optimizer.step(theta, learner.gradients(theta, nodes, number)[0][0], state)
        return theta.cpu()

    def _scored(self, theta: Tensor, node: int) -> score_check.Scored:
        model = self._learner.model
        [batch] = next(self._clean.walks(np.array([node]), range(1, 2)))
        batch = batch if model.accumulation == 1 else micro_batches(batch, model.accumulation)[0]
        samples = score_check.OneBatch(batch, self._settings.values.batch_size)
        return score_check.through_kuiper(model, theta, samples, self._clean.data.classes)

    @torch.no_grad()
    def _check_labels(self, node: int) -> None:
        model = self._learner.model
        if model.step.facts.key or self._settings.conf["task"]["_targets_"] != "tokens":
            return
        [(inputs, targets)] = next(self._clean.walks(np.array([node]), range(1, 2)))
        predictions, module = model.task.predictions_in, in_eval_mode(model.module)
        if has_unshifted_labels(lambda given: predictions(call_module(module, given)), inputs, targets):
            raise SpecError(
                "the labels equal the input ids of a causal model, which would learn to copy its input",
                "if the model shifts them itself, as those of Hugging Face do, write `train_step: model_loss`; "
                f"otherwise let each label be the next token; {_SKIP}",
                key="dataset",
            )

    def _check_attack(self, attacker: int, batches: Batches, honest: Tensor) -> None:
        attacked = PoisonedBatches(batches, batches.poisoning) if batches.poisoning else copy.copy(batches)
        vars(attacked)["poisoning"] = None  # The batches are poisoned already.
        learner = Learner(self._learner.model, batches.data, attacked, self._learner.engine)
        if batches.poisoning:  # `local_data` reads this. Like the batches, it is poisoned in every step.
            vars(attacked)["poisoning"] = replace(batches.poisoning, steps=window())

        def changed(number: int) -> bool:
            numbers = numbers_of(number, learner.trial_batches)
            walks = (next(each.walks(np.array([attacker]), numbers)) for each in (attacked, self._clean))
            return not all(all(map(torch.equal, *map(tensors_in, pair))) for pair in zip(*walks, strict=True))

        late = count_steps(self._settings, learner)  # The step may use the labels only after a first phase.
        starts = (next(filter(changed, range(start, start + _SEARCHED)), None) for start in (1, late))
        numbers = [number for number in starts if number is not None]
        for number in numbers:
            clean = honest if number == 1 else self._train(attacker, 1, number)
            if not torch.equal(self._train(attacker, 1, number, learner), clean) or torch.equal(
                clean, self._theta.cpu()
            ):
                return
        step = learner.model.step
        if numbers and not (
            isinstance(step, UserStep) and step.first_round_only
        ):  # Otherwise no later step could be tried.
            raise SpecError(
                f"{self._settings.conf['attack']['_name_']} changes the batch and not the gradient, "
                "so the loss does not use what it changes",
                "if the model computes its loss from its inputs, write `train_step: model_loss`; "
                f"otherwise choose another attack; {_SKIP}",
                key="attack",
            )

    def _check_saving(self) -> None:
        model = self._learner.model
        if self._settings.preprocessor or kept_model(self._settings.config) == "none":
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
                    f"it cannot be saved and loaded: {reason}",
                    f"keep only tensors in its state dict, or write `save_model: none`; {_SKIP}",
                    key="model",
                ) from error


def _attacks_data(batches: Batches) -> bool:
    has_attackers = bool(np.isin(batches.adversary.byzantine, batches.hosted).any())
    return batches.adversary.acts_on in ("labels", "inputs", "samples") and has_attackers


def _distances(first: Weights, second: Weights) -> dict[str, float]:
    return {name: _norm(first[name] - second[name]) for name in second}


def _norm(tensor: Tensor) -> float:
    return float(torch.linalg.vector_norm(tensor, dtype=torch.float64))


def _first_difference(
    found: Mapping[str, Tensor],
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
