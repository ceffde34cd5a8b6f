"""The changes that must not alter what a job's user receives, and the differences that are intended.

A job is run once as it is and once for each of a few sets of changes. If a set makes a difference, each of its changes
is tried alone, to name the one that does.
"""

import json
import math
import random
import re
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from fnmatch import fnmatch
from pathlib import Path
from typing import Any
from unittest import mock

import torch

from kuiper import registry
from kuiper.config import inferred
from kuiper.config.compose import compose
from kuiper.config.metadata import CARRIED
from kuiper.results.settings import hidden_differences
from kuiper.runtime.build.settings import Settings
from tests.combinations import plain
from tests.combinations.features import DESTRUCTIVE, LARGE
from tests.combinations.jobs import Job, goes_by_client, loaded, mine, refusal, with_own
from tests.combinations.running import STOPS, Outcome, as_processes, outcome_of

TOLERANCE = 2e-4
"""Of a number or a tensor, relative to its size or to 1."""
BFLOAT16 = 100
"""The factor of the tolerance between two jobs that compute with 8 bits of precision."""
NUDGES, NOISE = 8, 10
"""A larger difference counts as rounding if one of so many changes of the initial weights in their last bits causes a tenth of it."""


def _step_as(key: str, name: str = "own") -> Callable[[Job], Job | None]:
    def change(job: Job) -> Job | None:
        if job.has("train_step=stateful", "server_message=own", "local_update=reporting", "local_update=loader", f"{key}={name}"):
            return None
        model = job.conf["model"] if not job.has("train_step=lightning") else with_own(job, "model").conf["model"]
        plain_step = job.changed(train_step=None, local_update=None, loss=None, model=model)
        if key == "local_update":  # `loss` then gives the test loss
            plain_step = with_own(plain_step, "loss") if job.has("task=custom") else plain_step.changed(loss=job.conf.get("loss"))
        if name == "lightning":  # with `auto`, a step that knows its number sends a flag for each tensor
            plain_step = plain_step.changed(unused_parameters="skip" if job.has("unused_parameters=skip") else "zero")
        return with_own(plain_step, key, name)

    return change


def _other_engine(job: Job) -> Job:
    is_stacked = job.declared("model").get("_name_") == "softmax" and job.loss.endswith(" cross_entropy") and "_target_" not in job.conf.get("loss", "")
    default = "sequential" if is_stacked else job.declared("model").get("_engine_", "")
    return job.changed(engine="sequential" if job.conf.get("engine", "auto").replace("auto", default) == "batched" else "batched")


def _aligned(changed: Job, original: Job, root: Path) -> Job:
    """Give a changed job the original's value of each setting that `check` reports as a hidden difference, and of no other."""
    configs = [compose(loaded(job, root), True) for job in (original, changed)]
    jobs = [(config, inferred.settings(config)) for config in configs]
    return changed.changed(**{each.key: jobs[0][1][each.key].value for each in hidden_differences(jobs)})


def _with_server_update(job: Job, name: str) -> Job | None:
    return None if "server_update" in job.conf else job.changed(server_update=mine(name))


def _mean_at_the_server(job: Job) -> Job | None:
    averages = all(job.declared(group).get("_name_") == "average" for group in ("aggregator", "server_optimizer"))
    is_fedavg = job.has(*(f"algorithm={name}" for name in ("fedavg", "fedprox", "fedper", "fedbn", "ditto")))
    return _with_server_update(job, "weighted_mean") if averages and is_fedavg and "pre_aggregator" not in job.conf else None


def _built_in_step(job: Job) -> Job | None:
    if not job.conf.keys() & {"train_step", "local_update"} or job.has("train_step=stateful", "server_message=own", "local_update=reporting", "local_update=loader"):
        return None
    job = job.changed(train_step=None, local_update=None)
    return with_own(job, "loss") if job.has("task=custom") else job


def _own(key: str) -> Callable[[Job], Job | None]:
    return lambda job: None if job.has(f"{key}=own") else with_own(job, key)


def _own_model(job: Job) -> Job | None:
    return None if isinstance(job.conf.get("train_step"), str) else with_own(job, "model")


def _own_dataset(job: Job) -> Job | None:
    dataset = job.declared("dataset")
    is_random = dataset.get("augment") or dataset.get("predict") == "masked"
    return None if is_random or "dataset" not in job.conf else _own("dataset")(job)


def _inline_parts(job: Job) -> Job | None:
    """Write the contents of the group files of the job's components into its spec."""
    written, algorithm = {}, job.declared("algorithm")
    for group in ("aggregator", "pre_aggregator", "attack", "compressor", "selector", "partition"):
        conf = job.declared(group) if group in job.conf else {}
        if "_target_" in conf and not conf.get("_default_") and not (group == "compressor" and job.has("compression_cost")):
            written[group] = {key: value for key, value in conf.items() if key in CARRIED or not key.startswith("_")}
    if job.has("partition=as_given"):  # It has no function of its own, and stands for one of two partitions.
        written["partition"] = "natural" if goes_by_client(job) or job.has("client_dataset=own") else "iid"
    # A function has the defaults for gradients, and only a named choice gets those for updates and models.
    if job.has("attack=alie", "attack=little") and (algorithm.get("_cohort_") or registry.uses(algorithm, "topology")):
        written["attack"]["z"] = 1.5
    return job.changed(**written) if written else None


def _copied_recipe(job: Job) -> Job | None:
    """Write the keys of the job's recipe into its spec, with the functions of examples/."""
    if not (recipe := job.declared("recipe")):
        return None
    name, text = recipe["_name_"], json.dumps(recipe["_sets_"])
    text = re.sub(r'"\$\{recipe\.(\w+)\}"', lambda found: json.dumps(recipe[found[1]]), text)
    keys = json.loads(text.replace(f"kuiper.recipes.{name}.", f"examples.{name}.{name}."))
    base, fixed = registry.split(keys["algorithm"])
    written = {key: value for key, value in registry.split(job.conf["algorithm"])[1].items() if key in job.base}
    keys["algorithm"] = {base: written | fixed}
    return job.changed(recipe=None, **keys, **({"loss": None} if "train_step" in keys else {}))


def _with_checkpoints(job: Job) -> Job:
    return job.changed(checkpoint_interval=job.conf.get("checkpoint_interval", 4))


def _with_recover(job: Job) -> Job:
    """Return the job with checkpoints by time, as often as their cost allows."""
    return replace(job, recover={"every": 1e-9})


EXACT = {
    "rollback": _with_recover,
    "resume": _with_checkpoints,
    "fork": _with_checkpoints,
    "checkpoints": _with_checkpoints,
    "more evaluations": lambda job: job.changed(eval_interval=1 if "eval_interval" in job.conf else 2),
    "idle server_update": lambda job: _with_server_update(job, "idle"),
    "pool": lambda job: job.changed(pool=2),
    "copied recipe": _copied_recipe,
    "self-check": lambda job: job.changed(self_check=not job.conf["self_check"]),
}
"""The changes after which a run is bitwise identical."""
STEPS = {
    "built-in step": _built_in_step,
    "train_step": _step_as("train_step"),
    "global_model": _step_as("train_step", "distilling"),
    "model_loss": _step_as("train_step", "model_loss"),
    "lightning": _step_as("train_step", "lightning"),
    "local_update": _step_as("local_update"),
}
OBJECTS = {
    "own model": _own_model,
    "own dataset": _own_dataset,
    "own loss": _own("loss"),
    "own optimizer": lambda job: None if job.has("optimizer=anytime") else _own("optimizer")(job),
    "own metric": lambda job: None if job.has("task=custom") else _own("metrics")(job),
    "own evaluate": lambda job: None if job.has("task=custom") else _own("evaluate")(job),
    "engine": _other_engine,
}
PLACEMENTS = {
    "processes": lambda job: job.changed(clock="wall" if job.has("transport=collective") else "virtual"),
}
CHANGES = EXACT | STEPS | OBJECTS | PLACEMENTS | {"mean in server_update": _mean_at_the_server, "inline parts": _inline_parts}
CHANGES["own samples"] = lambda job: job.changed(own_samples=not job.has("own_samples")) if job.has("own_samples", "local_update=loader") else None
CHANGES["cpu"] = lambda job: job.changed(device="cpu")  # for tests/cuda


@dataclass(frozen=True)
class Intended:
    """A difference that is no fault.

    Attributes:
        values: patterns of "part name", as in `Outcome`, that may differ. With "*" the change is not tried.
    """

    changes: tuple[str, ...]
    applies: Callable[[Job], Any]
    values: tuple[str, ...]
    reason: str


ALL = ("*",)
_OORT = ("selector=oort", "selector=kuiper", "selector=fedscale")
_TIMES = ("* *clock", "* peers_phases", "* *seconds")
INTENDED = [
    Intended(("more evaluations",), lambda job: job.has("save_model=best", "stop_at", "patience"), ALL,
             "the best model and an early end are chosen among the evaluations"),
    Intended(("more evaluations",), lambda job: job.has("eval_at_time", "eval_at_bytes"), ("* peers_*",), "an evaluation at a budget has no details of peers"),
    Intended(tuple(STEPS), lambda job: job.has("algorithm=diloco") and job.draws and job.has("local_update=own"), ALL, "as below, from local_update"),
    Intended(("local_update",), lambda job: job.has("algorithm=diloco") and job.draws, ALL,
             "dropout is seeded once per call of the function, and DiLoCo's built-in steps each have a seed"),
    Intended((*STEPS, "own loss", "own evaluate"), lambda job: job.task == "language" and job.has("eval_batch_size"), ALL,
             "the user's test loss is a mean over batches, weighted by their texts and not by their tokens"),
    Intended((*STEPS, "own loss"), lambda job: job.task == "language" and job.has("grad_accumulation") and job.dataset in ("user_texts", "table"), ALL,
             "these texts are padded, and the user's loss does not tell how many tokens of an accumulated batch count"),
    Intended(("more evaluations",), lambda job: True, ("diverged *", "* diverged"), "an evaluation may notice a divergence first"),
    Intended(("fork",), lambda job: job.has("save_model=best", "patience", "stop_at"), ALL,
             "a fork looks for its own best model, and goes on where a result has ended its parent"),
    Intended((*STOPS, "checkpoints", *STEPS), lambda job: True, ("end length_dependence",),
             "only a run with checkpoints can be made longer, and a step may take its number"),
    Intended(("own evaluate",), lambda job: job.has("train_step=lightning"), ("end length_dependence",),
             "without `evaluate`, this step computes the test loss, and gets the last step for that"),
    Intended(tuple(STEPS), lambda job: job.has(*_OORT, "selector=power_of_choice"), ALL,
             "these selectors use the loss of each sample, and the user's step gives that of a batch"),
    Intended(("local_update",), lambda job: job.has("unused_parameters=skip"), ALL, "an update has no flags for unused parameters, so it is shorter"),
    Intended(tuple(STEPS), lambda job: job.has("unused_parameters=skip") and job.has("local_update=own"), ALL, "the same, from local_update"),
    Intended(tuple(CHANGES), lambda job: job.has("clock=wall"), _TIMES, "the wall clock is measured"),
    Intended(tuple(CHANGES), lambda job: job.has("clock=wall") and job.has(*_OORT, "eval_at_time", "algorithm=fedbuff", "availability=diurnal", "availability=trace"), ALL,
             "these act on measured times"),
    Intended(("processes",), lambda job: job.has("transport=collective"), (*_TIMES, "* digest"), "collectives have only the wall clock, and add in their own order"),
    Intended(("processes",), lambda job: not registry.has_server(job.declared("algorithm")) or "model_rule" in job.declared("algorithm"), ("* *bytes*",),
             "peers and replicated servers count the bytes that leave their process"),
    Intended(("own dataset",), lambda job: job.has("local_update=loader") and job.has("attack=corrupt_inputs"), ALL,
             "this attack shuffles the samples of one read, and an attacker's local_data reads the user's Dataset one sample at a time"),
    Intended(("own metric",), lambda job: "evaluate" in job.declared("recipe").get("_sets_", ()), ALL,
             "these recipes predict in their `evaluate`, and a metric sees only the model's own output"),
    Intended(("built-in step",), lambda job: job.has("attack=fang_krum") and job.has("model=convnet"), ("* *top_1*", "* per_class", "* nodes*", "model.json scores"),
             "a bias before BatchNorm has only rounding errors as its gradient, and this attack takes their signs, which can flip a prediction"),
    Intended(("inline parts",), lambda job: True, ("training_perf sample_mode",), "an inline object is named by its target"),
    Intended((*STEPS, *OBJECTS, "mean in server_update", "cpu"), lambda job: True, ("* digest", "* score"), "a digest shows rounding, and a metric of the user's has another label"),
]


def breaches(job: Job, root: Path, placement: str = "") -> Iterator[str]:
    """Run a job with each of its three sets of changes, or only with one of `PLACEMENTS`, and describe what differs."""
    first = outcome_of(job, root)
    yield from _faults_of_one_run(job, root, first)
    comparison = Comparison(job, root, first)
    for names in [[placement]] if placement else [] if job.has(*LARGE) else _sets_of_changes(job):
        if found := comparison.differences(names):
            alone = [each for name in names for each in comparison.differences([name])] if len(names) > 1 else []
            yield from alone or found


def can_place(job: Job, root: Path, placement: str) -> bool:
    """Return True if `check` accepts a placement of a job that is meant to finish."""
    return not job.has("on_nan=stop", "on_divergence=stop") and not refusal(PLACEMENTS[placement](job), root)


def _sets_of_changes(job: Job) -> list[list[str]]:
    """Draw three sets for a job: exact changes, a step of the user's, and the user's objects around the built-in step."""
    rng = random.Random(" ".join(job.ids))
    objects = rng.sample([name for name in OBJECTS if name not in ("engine", "own loss")], 5)
    steps = ["train_step", "global_model", "model_loss", "lightning"]
    steps += [] if "local_update" in job.declared("algorithm").get("_refuses_", ()) else ["local_update"] * 4
    return [
        [rng.choice(list(STOPS)), "checkpoints", "more evaluations", "idle server_update", "pool", "copied recipe"],
        [rng.choice(steps), "self-check", *objects[:2], *["pool"] * (rng.random() < 0.3)],
        ["built-in step", "own loss", "engine", *objects[2:], "mean in server_update", "inline parts", "own samples"],
    ]


def _faults_of_one_run(job: Job, root: Path, outcome: Outcome) -> Iterator[str]:
    weights = outcome.of("model")
    if not job.has(*DESTRUCTIVE):
        digests = {value for (part, _, name), value in outcome.values.items() if (part, name) == ("evaluation", "digest")}
        shares = {outcome.values.get((part, step, "influence")) for part, step, _ in outcome.values if part == "step"}
        picks_zero = job.has("attack=zero") and shares == {1}  # Every step has used the attackers' zero update alone.
        if len(digests) < 2 and not (job.base["_name_"] == "local_only" or picks_zero):
            yield "the model has not changed, so there is nothing to compare"
        if not all(each.isfinite().all() for each in weights.values()):
            yield "the model is not finite, so there is nothing to compare"
        if not weights and not job.has("save_model=none"):
            yield "no model is saved"
    scores_others = job.has("scores=client_models", "client_test=pooled") or ("dataset" not in job.conf and "client_holdout" in job.conf)
    if weights and all(each.isfinite().all() for each in weights.values()) and not scores_others:
        expected = plain.scores(job, root, weights, outcome.of("start")["byzantine"])
        by_batch = job.task == "language" and job.has("eval_batch_size")  # see `INTENDED`
        for recorded in plain.recorded(job, outcome):
            assert recorded.keys() & expected.keys(), recorded
            for name in recorded.keys() & expected.keys():
                if _distance(recorded[name], expected[name]) > TOLERANCE * (50 if by_batch else 1):
                    yield f"saved model: plain PyTorch gives {name} {expected[name]}, and the run has recorded {recorded[name]}"


@dataclass
class Comparison:
    job: Job
    root: Path
    first: Outcome
    _noise: list[dict[Any, float]] = field(default_factory=list)

    def differences(self, names: list[str]) -> list[str]:
        """Apply those of some changes that `check` accepts, run the job, and describe the first differences."""
        job, applied, ignored = self.job, [], []
        for name in names:
            patterns = [each for one in INTENDED if name in one.changes and one.applies(self.job) for each in one.values]
            changed = None if "*" in patterns else CHANGES[name](job)
            if changed and not refusal(changed, self.root):
                job, applied, ignored = _aligned(changed, self.job, self.root), [*applied, name], ignored + patterns
        if not applied:
            return []
        try:
            second = self._run(job, applied)
        except Exception as error:
            error.add_note(f"with {', '.join(applied)}: {job}")
            raise
        found = _distances(self.first, second, "more evaluations" in applied)
        found = {key: each for key, each in found.items() if not any(fnmatch(f"{key[0]} {key[2]}", one) for one in ignored)}
        found = {key: each for key, each in found.items() if key[2] != "epsilon" or each > 1e-12}  # a fork adds it up in two parts
        if not set(applied) <= {*EXACT, *PLACEMENTS} or (applied == ["processes"] and job.has("transport=collective")):
            found = self._beyond_rounding(found)
        shown = [f"{' '.join(map(str, key))}: {_shown(self.first, key)} / {_shown(second, key)} ({found[key]:.2g})" for key in list(found)[:4]]
        return [f"{', '.join(applied)}: {'; '.join(shown)}"] if found else []

    def _run(self, job: Job, applied: list[str]) -> Outcome:
        if applied[0] in PLACEMENTS:
            return as_processes(job, self.root, 2)
        with _uncharged_teacher() if "global_model" in applied else nullcontext():
            return outcome_of(job, self.root, tuple(name for name in applied if name in STOPS))

    def _beyond_rounding(self, found: dict[Any, float]) -> dict[Any, float]:
        """Selecting and quantizing can turn a rounding error into a large one. Nudged runs show where they do."""
        found = {key: each for key, each in found.items() if each > TOLERANCE * (BFLOAT16 if self.job.has("precision=bfloat16") else 1)}
        for nudge in range(1, NUDGES + 1):
            if found:
                if len(self._noise) < nudge:
                    self._noise.append(_distances(self.first, outcome_of(self.job, self.root, nudge=nudge)))
                noise = self._noise[nudge - 1]
                found = {key: each for key, each in found.items() if each > NOISE * noise.get(key, 0)}
        return found


def _uncharged_teacher():
    """Check the compute factor of a step with a teacher, and run it on a plain step's clock, since times decide who counts."""
    build = Settings.clock

    def clock(settings, compute_factor=None):
        assert compute_factor in (1.33, None) or settings.values.clock == "wall"  # None for a model without matrix products
        return build(settings)

    return mock.patch.object(Settings, "clock", clock)


def _distances(first: Outcome, second: Outcome, more_evaluations: bool = False) -> dict[Any, float]:
    """Return the distance of each value that differs."""
    known = {key[:2] for key in first.values}
    keys = [*first.values, *(key for key in second.values if key not in first.values)]
    if more_evaluations:
        keys = [key for key in keys if key[:2] in known or key[0] not in ("evaluation", "training_perf")]
    return {key: each for key in keys if (each := _distance(first.values.get(key), second.values.get(key)))}


def _distance(first: Any, second: Any) -> float:
    """Return the largest difference within two values, relative to their size or to 1; infinity if their forms differ."""
    if isinstance(first, dict) and isinstance(second, dict) and first.keys() == second.keys():
        return max((_distance(first[key], second[key]) for key in first), default=0)
    if isinstance(first, list) and isinstance(second, list) and len(first) == len(second):
        return max(map(_distance, first, second), default=0)
    if isinstance(first, torch.Tensor) and isinstance(second, torch.Tensor) and first.shape == second.shape:
        if not torch.equal(finite := first.isfinite(), second.isfinite()):
            return math.inf
        first, second = first[finite].double(), second[finite].double()
        return float((first - second).abs().max() / first.abs().max().clamp(min=1)) if finite.any() else 0
    if isinstance(first, int | float) and isinstance(second, int | float):
        if math.isfinite(first) and math.isfinite(second):
            return abs(first - second) / max(1, abs(first))
        return 0 if math.isfinite(first) == math.isfinite(second) else math.inf
    return 0 if type(first) is type(second) and not isinstance(first, torch.Tensor) and first == second else math.inf


def _shown(outcome: Outcome, key: Any) -> str:
    value = outcome.values.get(key, "missing")
    return "tensor" if isinstance(value, torch.Tensor) else f"{value!s:.80}"
