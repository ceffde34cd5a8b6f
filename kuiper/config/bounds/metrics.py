"""Checks of `metrics` and `primary_metric`, and of the loss of the binary task."""

from collections.abc import Mapping, Sequence
from copy import deepcopy
from dataclasses import replace
from typing import Any

from kuiper._base.score import CLIENT_MEANS
from kuiper._base.score.names import BUILT_IN, is_from, name_fault, named_metric, server_primary, task_primary
from kuiper.config import inline, targets
from kuiper.spec.job import Spec
from kuiper.spec.problems import Report
from kuiper.spec.schema import nearest, shown

_BINARY = "kuiper.tasks.binary.Binary"
TASK_METRICS = {
    _BINARY: ("top_1", "f1", "auc", "loss"),
    "kuiper.tasks.classification.Classification": ("top_1", "top_5", "loss"),
    "kuiper.tasks.custom.Custom": ("loss",),
    "kuiper.tasks.language.Language": ("perplexity", "top_1", "loss"),
    "kuiper.tasks.regression.Regression": ("rmse", "r2", "loss"),
    "kuiper.tasks.segmentation.Segmentation": ("mean_iou", "top_1", "loss"),
    "kuiper.tasks.tagging.Tagging": ("top_1", "top_5", "loss"),
}
"""The metrics of each built-in task, the primary one first. The control plane cannot import the tasks."""
_OF_LOGITS = ("BCEWithLogitsLoss", "binary_cross_entropy_with_logits")
_OF_PROBABILITIES = ("BCELoss", "binary_cross_entropy")
_OF_CLASSES = ("CrossEntropyLoss", "cross_entropy", "NLLLoss", "nll_loss")


def with_dotted_keys(job_conf: Mapping[str, Any], name: str) -> Any:
    """Return a mapping of job_conf with keys such as `metrics.f1.average` applied. A null entry is removed."""
    metrics = deepcopy(job_conf.get(name) or {})
    if not isinstance(metrics, dict):
        return metrics
    for key, value in job_conf.items():
        if key.startswith(f"{name}."):
            *parents, last = key.split(".")[1:]
            place = metrics
            for parent in parents:
                if not isinstance(place.get(parent), dict):
                    place[parent] = {}
                place = place[parent]
            place[last] = deepcopy(value)
    return {name: entry for name, entry in metrics.items() if entry is not None} or None


def default_task(job_conf: Mapping[str, Any], otherwise: str) -> str:
    """Return the task of a job that names none: binary for torch's binary cross entropy."""
    return "binary" if _torch_loss(job_conf.get("loss")) in (*_OF_LOGITS, *_OF_PROBABILITIES) else otherwise


def task_metrics(conf: Mapping[str, Any]) -> Sequence[str]:
    """Return the metrics of a job's task, the primary one first; all built-in ones for a task of the user's."""
    return TASK_METRICS.get(conf["task"]["_target_"], BUILT_IN)


def primary_name(conf: Mapping[str, Any]) -> str:
    """Return the name of a job's primary metric."""
    return (named_metric(server_primary(conf) or task_primary(conf)) or task_metrics(conf))[0]


def unknown_metric(conf: Mapping[str, Any], name: str, prefix: str = "", built_in: Sequence[str] = BUILT_IN) -> str:
    """Return a remedy if a job certainly records no such metric, otherwise an empty string."""
    entries = conf.get("metrics") or {}
    is_open = conf.get("evaluate") or conf.get("train_step") or not conf["task"]["_target_"].startswith("kuiper.")
    if is_open or name in built_in or any(is_from(name, entry) for entry in entries):
        return ""
    known = dict.fromkeys([*entries, *built_in])
    means_top_1 = name in ("accuracy", "acc") and "top_1" in known
    return f"write {prefix}top_1" if means_top_1 else nearest(name, known, prefix=prefix)


def entries(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check the name, the targets and the arguments of each metric."""
    for name, entry in (conf["metrics"] or {}).items():
        if fault := name_fault(name):
            report("metrics", f"has the name {shown(name)}, and {fault}", "choose another name")
        elif not inline.is_inline(entry):
            remedy = f"write `{name}: {{_target_: torchmetrics.F1Score, task: binary}}`, or name a function of yours"
            report(f"metrics.{name}", f"is {shown(entry)}, which names no _target_", remedy)
        else:
            call = replace(inline.call_of("metrics", entry), only_keywords=True)
            for target in targets.mentioned(entry):
                own = call if target == entry["_target_"] else None
                message, remedy = targets.refusal(target, spec.allow, spec.path.parent, own)
                if message:
                    report(f"metrics.{name}._target_", message, remedy)


def primary(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check the form of the primary metric, and that the job can produce it."""
    value = task_primary(conf)
    if value is None:
        return
    said, named = f"is {shown(value)}", named_metric(value)
    if named is None:
        report("primary_metric", f"{said}, and must name one metric", "write `f1`, `{fid: min}` or `{f1: max}`")
    elif named[0] in CLIENT_MEANS:
        report("primary_metric", f"{said}, and has the direction of the task's metric", f"write `{named[0]}` alone")
    elif fault := name_fault(named[0]):
        report("primary_metric", f"{said}, and {fault}", "name a score of the task, of `metrics` or of `evaluate`")
    elif remedy := unknown_metric(conf, named[0]):
        report("primary_metric", f"{said}, which neither the task nor `metrics` produces", remedy)


def predictions(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that `predictions` is an index or a name."""
    if isinstance(value := conf["predictions"], bool | float):
        report("predictions", f"is {shown(value)}, and must be an index or a name", "write 1 for (features, logits)")


def binary_loss(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that the binary task and its loss agree on what the model returns."""
    task, loss = conf["task"], _torch_loss(conf["loss"])
    if task["_target_"] != _BINARY:
        return
    if loss in _OF_CLASSES:
        message = f"is {loss}, and task binary passes one logit per sample"
        report("loss", message, "name torch.nn.BCEWithLogitsLoss; its pos_weight weights the classes")
    elif loss in (_OF_LOGITS if task["probabilities"] else _OF_PROBABILITIES):
        wanted = not task["probabilities"]
        message = f"is {loss}, which takes {'probabilities' if wanted else 'logits'}, unlike the task"
        report("loss", message, f"write `task: {{binary: {{probabilities: {str(wanted).lower()}}}}}`")


def _torch_loss(loss: Any) -> str:
    target = str(loss["_target_"]) if inline.is_inline(loss) else ""
    return target.rpartition(".")[2] if target.startswith("torch.") else ""
