"""Functions that tell whether a correction affects a run that lacks it. The table in this package describes each."""

import json
import math
import re
from collections.abc import Mapping
from contextlib import suppress
from enum import IntEnum

from kuiper.results.corrections.stored_run import StoredRun
from kuiper.results.corrections.work_rule import charges_one_pass
from kuiper.results.script_options import Options, option_of


class Affected(IntEnum):
    """The answer of a detector. `min` of several answers says whether all of them hold."""

    NO = 0
    POSSIBLY = 1
    YES = 2


NO, POSSIBLY, YES = Affected
_HEADER_BYTES = 36
"""Simulations count this for each message, besides four bytes per value."""


def yes_if(condition: object) -> Affected:
    return YES if condition else NO


def unrecognised(run: StoredRun) -> Affected:
    """Stand for a correction that leaves no trace in a run's files. Only docs/corrections.md describes its runs."""
    return NO


def dropped_false_flag(run: StoredRun) -> Affected:
    script = run.conf.get("script") if run.mentions("command_line") else None
    flags = [name for name, value in script["flags"].items() if value is False] if script else []
    dropped = [name for name in flags if f"${{script.flags.{name}}}" not in run.conf["script"]["command"]]
    options = Options(run.own_sources() if dropped else ())
    return POSSIBLY if any(options.words_for_false(option_of(name)) != [] for name in dropped) else NO


def own_step(run: StoredRun) -> str:
    """Return `train_step` or `local_update` if a run has one, or else ""."""
    return next((key for key in ("train_step", "local_update") if run.conf.get(key)), "")


def has_own_data(run: StoredRun) -> bool:
    return bool(run.choice("client_dataset")) or not run.choice("dataset").get("_target_", "").startswith("kuiper.")


def blank_statistics(run: StoredRun) -> Affected:
    if run.version != "0.4.0" or not own_step(run) or run.conf.get("buffers") != "reestimate":
        return NO
    means = run.saved_tensors("running_mean")
    if means and not all(map(any, means.values())):
        return YES
    if means is not None and not run.choice("model").get("lora"):  # An adapter is saved without its base model.
        return NO
    return declares_batch_norm(run)


def declares_batch_norm(run: StoredRun) -> Affected:
    """Tell from the choice of the model."""
    model = run.choice("model")
    if (setting := model.get("_batch_norm_")) is not None:
        return yes_if(all(model.get(name) == value for name, value in setting.items()))
    return NO if re.match(r"kuiper\.models\.(?!torchvision|pretrained)", model.get("_target_", "")) else POSSIBLY


def too_few_local_steps(run: StoredRun) -> Affected:
    if (epochs := run.choice("algorithm").get("local_epochs") or 0) <= 1:
        return NO
    batch = run.conf.get("batch_size", 1) * run.conf.get("grad_accumulation", 1)

    def took_too_few(samples: float) -> bool:
        return bool(round(epochs * samples / batch, 9) <= math.ceil(epochs) - 1)

    lower, upper = _smallest_client(run)
    if took_too_few(upper):
        return YES
    return POSSIBLY if took_too_few(lower) else NO


def _smallest_client(run: StoredRun) -> tuple[float, float]:
    """Return bounds on the size of the smallest client. labels.json of a large job has only some nodes and classes."""
    with suppress(KeyError, TypeError, ValueError):
        labels = json.loads(run.text("ps/labels.json"))
        lower = upper = min(map(sum, labels["counts"]))
        if len(labels["nodes"]) < labels["all_nodes"]:
            lower = lower - 1 if run.declares("_even_") else 1
        return lower, upper if len(labels["classes"]) == labels["all_classes"] else math.inf
    return 1, math.inf


def one_pass(run: StoredRun) -> Affected:
    return yes_if(charges_one_pass(run.config))


def estimated_work(run: StoredRun) -> Affected:
    return yes_if("work estimated" in run.caveats)  # the label as release 0.8.0 wrote it


def sent_frozen_tensors(run: StoredRun) -> Affected:
    model = run.choice("model").get("_target_", "")
    may_have_frozen = not model.startswith("kuiper.") or "pretrained" in model
    return POSSIBLY if own_step(run) and may_have_frozen and not _sent_only_trainable(run) else NO


def _sent_only_trainable(run: StoredRun) -> bool:
    """Return True if the first recorded traffic is exactly that of the trainable parameters."""
    with suppress(KeyError, StopIteration):
        message_bytes = 4 * next(run.events("start"))["parameters"] + _HEADER_BYTES
        step = next(each for each in run.events("step") if each["bytes_out"])
        return bool(step["bytes_out"] == (step["rows"] + step["late"]) * message_bytes)
    return False


def normalized_only_for_training(run: StoredRun) -> Affected:
    if not run.mentions("Normalize"):
        return NO
    dataset = run.choice("dataset")
    has_normalize = re.search(
        r'"_target_": "torchvision\.transforms\.(v2\.)?Normalize"', json.dumps(dataset, default=str)
    )
    return yes_if(has_normalize and dataset.get("_target_", "").startswith("kuiper."))


def peers_validated_on_all_classes(run: StoredRun) -> Affected:
    if not run.declares("_own_models_") or run.choice("client_dataset"):
        return NO
    if _asks_for_own_samples(run):
        scored_on_own = YES
    elif run.choice("evaluate") and run.declares("_by_client_"):
        scored_on_own = POSSIBLY if any("nodes_set" in each for each in run.events("evaluation")) else NO
    else:
        return NO
    return min(scored_on_own, yes_if(is_validated(run)))


def _asks_for_own_samples(run: StoredRun) -> bool:
    metric = run.conf.get("primary_metric") or ""
    name = next(iter(metric)) if isinstance(metric, Mapping) else metric
    is_matched_or_pooled = run.conf.get("client_test") in ("matched", "pooled")
    is_held_out_or_tuned = run.conf.get("client_holdout") or run.conf.get("fine_tune_steps")
    return bool(is_matched_or_pooled or is_held_out_or_tuned or name.startswith("nodes_"))


def is_validated(run: StoredRun) -> bool:
    """Return True if a run holds out a validation set, or its dataset has brought one."""
    names = (name for event in run.events("evaluation") for name in event)
    return bool(run.conf.get("validation")) or any(name.startswith("validation_") for name in names)


def unshifted_client_labels(run: StoredRun) -> Affected:
    if not (run.mentions("tokens") and run.choice("client_dataset") and own_step(run)):
        return NO
    if run.choice("task").get("_targets_") != "tokens":
        return NO
    scores = next(run.events("evaluation"), {})
    with suppress(KeyError, TypeError, ValueError):  # The loss is the step's, and was right.
        if math.isclose(math.log(scores["perplexity"]), scores["loss"], rel_tol=1e-4):
            return NO
    return POSSIBLY


def mean_local_loss(run: StoredRun) -> Affected:
    return yes_if(run.mentions("federated.QFedAvg") and run.choice("algorithm").get("q"))
