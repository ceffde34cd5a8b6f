"""Checks of the metric by which a study of training jobs chooses values."""

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from kuiper._base.score import Score
from kuiper._base.score.names import TUNING_COSTS, client_mean, deciding_target, named_metric
from kuiper.compat.keys import with_defaults
from kuiper.config.bounds.ending import must_fall
from kuiper.config.bounds.metrics import primary_name, task_metrics, unknown_metric
from kuiper.config.scoring import expected_plan
from kuiper.spec.job import Spec
from kuiper.spec.schema import InvalidSpec, Problem
from kuiper.spec.study import Study
from kuiper.spec.study_search import zipped_with


def refuse_blind_choice(spec: Spec, configs: Sequence[Mapping[str, Any]]) -> None:
    """Raise InvalidSpec if a value is chosen by a metric or on a validation set that the jobs do not have.

    Only its build shows whether the user's dataset has a validation set, so such a job gets `needs_validation`.
    """
    tune, search = (spec.study.tune, spec.study.search) if spec.study else (None, None)
    if not (named := named_metric(search.by if search else tune and tune["by"])):
        return
    path = ("study", "search" if search else "tune", "by")
    by, location, key = named[0], spec.location(*path), ".".join(path)
    if spec.study and by in TUNING_COSTS:
        for reason, remedy in _cost_faults(spec.study, named[1], configs, spec.path.parent):
            raise InvalidSpec([Problem(location, key, f"is {by!r}, {reason}", remedy)])
        return
    for config in configs:
        conf, plain = with_defaults(config["conf"]), by.removeprefix("validation_")
        if remedy := unknown_metric(conf, plain, by.removesuffix(plain), task_metrics(conf)):
            message = f"is {by!r}, which neither the task nor `metrics` produces"
            raise InvalidSpec([Problem(location, key, message, remedy)])
        if search and named[1] is None and must_fall(conf, by) is None:
            message = f"is {by!r}, whose direction is not stated"
            raise InvalidSpec([Problem(location, key, message, f"write `by: {{{by}: min}}`, or `max`")])
    lacking = [config for config in configs if by.startswith("validation_") and not config["conf"]["validation"]]
    for config in lacking:
        config["job"]["needs_validation"] = True
    if any(config["conf"]["dataset"].get("_target_", "kuiper.").startswith("kuiper.") for config in lacking):
        message = f"is {by!r}, and no training samples are held out for validation"
        remedy = "write `validation: 0.1` in job_conf"
        remedy += "" if search else f"; `by: {by.removeprefix('validation_')}` would be the test set"
        raise InvalidSpec([Problem(location, key, message, remedy)])


def _cost_faults(
    study: Study, lower: bool | None, configs: Sequence[Mapping[str, Any]], folder: Path
) -> Iterator[tuple[str, str]]:
    """Yield each reason why the cost of reaching a target cannot rank a study's candidates, with its remedy."""

    search, tune = study.search, study.tune or {}
    if lower is False:
        yield "of which only the lowest can win", "leave out `max`"
    compared = [*search.space, search.worst_over, *search.averaged] if search else [tune["over"], tune["worst_over"]]
    if any(key.startswith("stop_at") for key in zipped_with(study, *compared)):
        yield "and the runs that it compares differ in stop_at", "give them one target"
    for conf in (with_defaults(config["conf"]) for config in configs):
        name = expected_plan(conf, folder).client_mean or primary_name(conf)
        primary = Score(name, name, lower_is_better=bool(must_fall(conf, name)))
        if not deciding_target(conf["stop_at"], client_mean(conf) or primary_name(conf), primary):
            yield f"and stop_at has no target for {name} or the loss", f"write `stop_at: {{{name}: VALUE}}`"
