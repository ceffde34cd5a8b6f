"""What kuiper inferred about a built job: the settings that it uses, and announcements with the key that changes each.

Any module announces with `logging.getLogger("kuiper.inferred").info(text)`. The log marks such a line as `inferred`,
and `check --build`, `run` and `--follow` show it once.
"""

import logging
from collections.abc import Mapping
from typing import Any

import numpy as np
from torch.nn.modules.batchnorm import _BatchNorm

from kuiper._base.score.names import VALIDATION, is_maximized, is_minimized, server_primary
from kuiper._base.tensors import owner
from kuiper.algorithms.parts import JobParts
from kuiper.config.inferred import Facts, settings
from kuiper.data import Dataset
from kuiper.data.silos import ClientData
from kuiper.results.scoring_plan import FINE_TUNED, NO_OWNERS, TRAINING, ScoringPlan
from kuiper.results.settings import as_record
from kuiper.results.wandb_trial import trial_of
from kuiper.tasks import Task

_MAJORITY = 0.6  # share of the training samples; a smaller one is about balanced


def _mark(record: logging.LogRecord) -> bool:
    """Mark a record for readers of the log. Drop it while kuiper's warnings are turned off, as in the self-check."""
    record.inferred = True
    return logging.getLogger("kuiper").isEnabledFor(logging.WARNING)


log = logging.getLogger("kuiper.inferred")
log.setLevel(logging.INFO)
log.addFilter(_mark)


def used_settings(config: Mapping[str, Any], job: JobParts) -> list[dict[str, Any]]:
    """Return the inferred settings of a built job, as its record holds them."""
    model = job.learner.model
    has_batch_norm = any(isinstance(owner(model.module, name)[0], _BatchNorm) for name in model.statistics)
    step = model.step.facts
    facts = Facts(
        has_batch_norm=has_batch_norm,
        has_unequal_clients=are_unequal(job.learner.samples(job.nodes), config["conf"]["partition"]),
        takes_samples="samples" in getattr(job.rule, "requires", ()),
        scoring=job.node_scoring.plan,
        reads_statistics=step.reads_statistics and ("server_message" if model.messages.read_statistics else step.key),
    )
    return as_record(settings(config, facts))


def warn_of_unowned_validation(config: Mapping[str, Any], job: JobParts) -> None:
    """Warn if the job selects by validation scores that may not describe the clients' own data."""
    keys = [key for name, key in job.ending.watched.items() if name.startswith(VALIDATION)]
    keys += ["save_model"] if job.saved.keep == "best" else []
    keys += ["wandb sweep"] if trial_of(config) else []
    if keys and job.node_scoring.plan.lacks_owners:
        log.warning("%s: %s", keys[0], NO_OWNERS)


def are_unequal(sizes: np.ndarray, partition: Mapping[str, Any]) -> bool:
    """Return True if the nodes' sample counts differ by more than the remainders of an equal split."""
    pieces = max(2, partition.get("shards_per_node", 1)) if partition.get("_even_") else 1
    return bool(np.ptp(sizes) > pieces)


def announce_unscored_attribute(conf: Mapping[str, Any], name: str, plan: ScoringPlan) -> None:
    """Say that clients are scored with the server's model, if a trial call has set an attribute of the module."""
    algorithm = conf["algorithm"]
    has_attributes = plan.at_clients or plan.own_models == FINE_TUNED or "kuiper." not in algorithm["_target_"]
    if name and algorithm.get("_cohort_") and plan.client_samples != TRAINING and not has_attributes:
        text = "clients are scored with the server's model, without their %s; an `evaluate` that takes `state` has it"
        log.info(text, name)


def announce_scoring(conf: Mapping[str, Any], task: Task, data: Dataset) -> None:
    """Report an unknown direction of the primary metric and the positive class, unless the spec or task fixes them."""
    if getattr(task, "directed_by_name", False):
        _warn_of_direction(task.leading.name)
    if isinstance(name := server_primary(conf), str):
        _warn_of_direction(name)
    group = conf.get("task", {})
    if group.get("_target_") == "kuiper.tasks.binary.Binary" and group.get("positive") is None:
        _announce_positive_class(data, listed=bool(conf["dataset"].get("classes")))


def _warn_of_direction(name: str) -> None:
    if not (is_minimized(name) or is_maximized(name)):
        message = "primary_metric: %s has no known direction, so higher counts as better; write %s or `{%s: max}`"
        log.warning(message, name, f"`primary_metric: {{{name}: min}}`", name)


def _announce_positive_class(data: Dataset, listed: bool) -> None:
    negative, positive = map(repr, data.names) if len(data.names) == 2 else ("0", "1")
    remedy = f"`task: {{binary: {{positive: 0}}}}` makes it {negative}"
    has_all_labels = not isinstance(data, ClientData) or len(data.silos.hosted) == len(data.silos.reports)
    if has_all_labels and (share := data.labels.double().mean().item()) >= _MAJORITY:
        log.warning(
            "task: the positive class is %s, with %.0f%% of the training samples, so always predicting it gives "
            "an F1 of %.3f; %s, and `positive: 1` keeps it",
            positive, 100 * share, 2 * share / (1 + share), remedy,
        )  # fmt: skip
    elif not listed and positive.strip("'").lower() not in ("1", "true"):
        log.info("the positive class is %s; %s", positive, remedy)
