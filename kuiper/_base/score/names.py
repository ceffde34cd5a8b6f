"""Names that a user's metric can have, and the direction that a name or a spec gives it. Imports no torch."""

import logging
import re
from collections.abc import Mapping
from typing import Any

from kuiper._base.score import CLIENT_MEANS, REJECTED, Score

TRAINING, VALIDATION, NODES = "training_", "validation_", "nodes_"
NUMBERS = "train_"
"""Prefix of the numbers that the user's functions on nodes return, in messages and records."""
SERVER_NUMBERS = "server_"
"""Prefix of the numbers that the user's `server_update` returns."""
NODE_COUNTS = (f"{NODES}scored", f"{NODES}left_out", f"{NODES}untrained")
NODES_MEAN = f"{NODES}mean_"
"""Prefix of a metric's mean over the clients."""
NODES_EACH = f"{NODES}each"
"""Key of the last evaluation: {"nodes": ids, "scores": {metric: a value per id}}."""
TRAINING_LOSS = f"{TRAINING}loss"
"""The loss of the steps; `loss` is that of the test set."""
BUILT_IN = ("top_1", "top_5", "loss", "perplexity", "rmse", "r2", "mean_iou", "f1", "auc")
"""Scores of the built-in tasks."""
TIME_TO_TARGET, BYTES_TO_TARGET = TUNING_COSTS = "time_to_target", "bytes_to_target"
"""Values of `by` that rank candidates by their cost of reaching the target of `stop_at`."""
_HIGHEST = {"top_1": 100.0, "top_5": 100.0, "mean_iou": 100.0, "r2": 1.0, "f1": 1.0, "auc": 1.0}
_LOWEST = {"rmse": 0.0, "perplexity": 1.0}
_NAME = re.compile(r"[A-Za-z][A-Za-z0-9_@/.-]*")
_PREFIXES = (VALIDATION, TRAINING, NODES, "best_")
_RECORD_KEYS = (
    "attack_success_rate average_model best bytes bytes_in bytes_out clock confusion consensus_distance cpu curve "
    "degraded delta digest diverged epoch epsilon evaluations event format hostname job_name label left_out level "
    "message asctime noise_multiplier non_finite peers per_class phases pid reached reason round rounds run_dir "
    "run_dirs run_id score seconds seeds self servers state states step steps target time time_to_target unit v "
    "train_clock virtual wall worst"
)
_RESERVED = {*_RECORD_KEYS.split(), *vars(logging.makeLogRecord({}))}
_MINIMIZED = (
    "loss rmse mse mae mape nll fid wer cer ece perplexity distance deviation wait std error late stragglers dropped "
    "offline epsilon attack_success_rate err errors losses ppl brier regret forgetting cross_entropy"
)
_MAXIMIZED = "accuracy acc top f1 auc auroc ap map precision recall iou miou dice r2 mcc kappa bleu rouge psnr ssim"


def name_fault(name: Any) -> str:
    """Return the reason why a metric cannot have this name, or an empty string."""
    if not isinstance(name, str) or not _NAME.fullmatch(name):
        return "a metric's name begins with a letter, followed by letters, digits or _ @ / . -"
    if name in _RESERVED:
        return f"kuiper's records use the key {name} themselves"
    prefix = next((each for each in _PREFIXES if name.startswith(each)), "")
    return prefix and f"kuiper's records use the prefix {prefix} themselves"


def is_minimized(name: str) -> bool:
    """Return True if a word of a name says that lower values are better, as in `val_loss`."""
    return _has_word(name, _MINIMIZED)


def is_maximized(name: str) -> bool:
    """Return True if a word of a name says that higher values are better, as in `macro_f1`."""
    return _has_word(name, _MAXIMIZED)


def _has_word(name: str, known: str) -> bool:
    words = f"_{re.sub('[^a-z0-9]', '_', name.lower())}_"
    return any(f"_{word}_" in words for word in known.split())


def summarizes_primary(name: str) -> bool:
    """Return True if a name is that of the primary metric over several nodes or models."""
    of_nodes = name.startswith(NODES) and not name.startswith(NODES_MEAN) and name not in NODE_COUNTS
    return of_nodes or name in ("worst", "best", "average_model")


def lower_is_better(name: str, primary: Score) -> bool:
    """Return the direction of any number that a run with this primary metric records."""
    if name.startswith(NODES_MEAN):
        return lower_is_better(name.removeprefix(NODES_MEAN), primary._per_model())
    plain = name.removeprefix(VALIDATION).removeprefix(TRAINING)
    if summarizes_primary(name) and NODES in primary._directions:  # Nodes have the task's metric, not the server's.
        return primary._directions[NODES] or name == f"{NODES}std"
    if plain == primary.name or summarizes_primary(name):
        return primary.lower_is_better or name == f"{NODES}std"
    return REJECTED[name].lower_is_better if name in REJECTED else primary._directions.get(plain, is_minimized(plain))


def has_direction(name: str, primary: Score) -> bool:
    """Return False if `lower_is_better` can only guess."""
    if name.startswith(NODES_MEAN):
        return has_direction(name.removeprefix(NODES_MEAN), primary._per_model())
    plain = name.removeprefix(VALIDATION).removeprefix(TRAINING)
    is_declared = plain in (primary.name, *BUILT_IN, *primary._directions, *REJECTED) or summarizes_primary(name)
    return is_declared or is_minimized(plain) or is_maximized(plain)


def best_possible(score: Score) -> float | None:
    """Return the best value that a metric can have; None if its name does not tell."""
    return (_LOWEST if score.lower_is_better else _HIGHEST).get(score.name.removeprefix(VALIDATION))


def named_metric(value: Any) -> tuple[str, bool | None] | None:
    """Read `f1` or `{fid: min}`.

    Returns:
        The name and whether lower is better, which is None for a bare name. None if the value has neither form.
    """
    if isinstance(value, Mapping) and len(value) == 1:
        [(name, direction)] = value.items()
        return (name, direction == "min") if isinstance(name, str) and direction in ("min", "max") else None
    return (value, None) if isinstance(value, str) else None


def client_mean(conf: Mapping[str, Any]) -> str | None:
    """Return the mean over clients that `primary_metric` names, if it names one."""
    if _averaged_primary(conf):
        return "nodes_mean"
    return next((name for name in CLIENT_MEANS if name == conf.get("primary_metric")), None)


def _averaged_primary(conf: Mapping[str, Any]) -> Any:
    """Return `f1` for `primary_metric: nodes_mean_f1`, with any direction; None for other settings."""
    name, lower = named_metric(conf.get("primary_metric")) or ("", None)
    if not name.startswith(NODES_MEAN):
        return None
    name = name.removeprefix(NODES_MEAN)
    return name if lower is None else {name: "min" if lower else "max"}


def server_primary(conf: Mapping[str, Any]) -> Any:
    """Return `primary_metric` if it names a number that `server_update` returns, and otherwise None."""
    name, _ = named_metric(conf.get("primary_metric")) or ("", None)
    is_metric = any(is_from(name, entry) for entry in conf.get("metrics") or ())
    is_servers = conf.get("server_update") and name.startswith(SERVER_NUMBERS) and not is_metric
    return conf["primary_metric"] if is_servers else None


def task_primary(conf: Mapping[str, Any]) -> Any:
    """Return `primary_metric`, unless it is the server's, or says how to average the task's metric over clients."""
    return _averaged_primary(conf) if client_mean(conf) or server_primary(conf) else conf.get("primary_metric")


def read_target(target: Any) -> tuple[Any, bool | None]:
    """Return the number in `90` or `{at_most: 0.1}`, and whether the metric must fall to it; None if not stated."""
    if isinstance(target, Mapping) and list(target) in (["at_most"], ["at_least"]):
        return next(iter(target.values())), "at_most" in target
    return target, None


def stop_target(stop_at: Mapping[str, Any] | None, name: str, primary: Score) -> float | None:
    """Return the target that `stop_at` gives a metric. A bound such as `loss: {at_least: 100}` is no target."""
    value, falls = read_target((stop_at or {}).get(name))
    return value if falls in (None, lower_is_better(name, primary)) else None


def deciding_target(stop_at: Mapping[str, Any] | None, by: str, primary: Score) -> tuple[str, float] | None:
    """Return the metric and value of `stop_at` whose cost ranks runs in place of `by`; None for a mere budget."""
    names = (
        prefix + name for name in (by.removeprefix(VALIDATION), primary.name, "loss") for prefix in (VALIDATION, "")
    )
    return next(((name, value) for name in names if (value := stop_target(stop_at, name, primary)) is not None), None)


def is_from(name: str, entry: str) -> bool:
    """Return True if an entry of `metrics` may produce this name. An entry that returns a dict gives `entry_key`."""
    return name == entry or name.startswith(f"{entry}_")


def label_of(name: str) -> str:
    """Return a metric's name as it is shown on an axis: `macro F1` for `macro_f1`."""
    return " ".join(word.upper() if word in ("f1", "auc", "fid") else word for word in name.split("_"))
