"""Composition of the jobs of a spec, with all that is wrong in any of them."""

from __future__ import annotations

import hashlib
import json
import math
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import yaml

from kuiper._base.score import Score
from kuiper._base.score.names import TUNING_COSTS, client_mean, deciding_target, named_metric
from kuiper.cluster.launchers.choice import use
from kuiper.cluster.prepare.data import follow_copies
from kuiper.cluster.prepare.preflight import log_path_problems, preflight
from kuiper.cluster.prepare.trial_build import weights_fit
from kuiper.cluster.progress import Progress, silent
from kuiper.compat.keys import with_defaults
from kuiper.identity.configuration import hashed_sections
from kuiper.spec.schema import InvalidSpec, Problem
from kuiper.spec.study import Study
from kuiper.spec.study_search import zipped_with

if TYPE_CHECKING:
    from kuiper.spec.job import Spec


def compose_checked(spec: Spec, simulate: bool, progress: Progress = silent) -> dict[str, Any]:
    """Compose the configuration of one job and check what it needs of this machine.

    Raises:
        SpecError: the spec is wrong.
    """
    from kuiper.config.bounds import peer_rounds
    from kuiper.config.bounds.attack_share import share_warnings
    from kuiper.config.compose import compose  # Hydra: only those who compose pay for it
    from kuiper.config.warnings import warnings

    try:
        config = compose(spec, simulate)
    except InvalidSpec as error:  # report every problem at once
        count = 1 + sum(worker.processes for worker in spec.worker_ips)
        raise InvalidSpec([*error.problems, *log_path_problems(spec, count)]) from error
    follow_copies(spec, config)
    preflight(spec, config)
    of_own_code = peer_rounds.warnings(spec, config["conf"])
    for line in [*warnings(config["conf"]), *of_own_code, *weights_fit(spec, config), *share_warnings(spec, config)]:
        progress(f"warning: {line}")
    return config


def composed(spec: Spec, simulate: bool = False, progress: Progress = silent) -> list[tuple[Spec, dict[str, Any]]]:
    """Compose and check each job of a spec: the spec of the job, and its configuration without a run id.

    `progress` hears each warning once.

    Raises:
        InvalidSpec: with every problem, and how many cells have it; or two cells are the same experiment.
    """
    from kuiper.cluster.prepare.differences import difference_warnings
    from kuiper.config.bounds.own_step import unused_optimizers
    from kuiper.config.compose import compose
    from kuiper.config.unused import unused_values

    use(spec)
    cells = spec.each()
    configs: list[dict[str, Any]] = []
    wrong: dict[Problem, list[Spec]] = {}
    told: set[str] = set()

    def once(line: str, host: str | None = None) -> None:
        if line not in told:
            told.add(line)
            progress(line)

    for one in cells:
        try:
            configs.append(compose_checked(one, simulate, progress=once))
        except InvalidSpec as error:
            for problem in error.problems:
                wrong.setdefault(problem, []).append(one)
    if wrong and spec.study and spec.study.search:  # `exclude` cannot leave out a candidate
        raise InvalidSpec(list(wrong))
    if wrong:
        raise InvalidSpec([_of_cells(problem, having, cells) for problem, having in wrong.items()])
    both = list(zip(cells, configs, strict=True))
    _refuse_blind_choice(spec, configs)
    _refuse_equal(both)
    reused = [one for one in spec.without(()).each() if one.cell and one.cell.name in spec.skip] if spec.skip else []
    compared = [*both, *((one, compose(one, simulate)) for one in reused)]
    unused = [*unused_optimizers(compared), *unused_values(spec, compared)]
    for line in [*unused, *([] if progress is silent else difference_warnings(compared))]:
        once(f"warning: {line}")
    return both


def _refuse_blind_choice(spec: Spec, configs: Sequence[Mapping[str, Any]]) -> None:
    """Raise InvalidSpec if a value is chosen by a metric or on a validation set that the jobs do not have."""
    from kuiper.config.bounds.ending import must_fall
    from kuiper.config.bounds.metrics import task_metrics, unknown_metric
    from kuiper.config.targets import returns_validation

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
    confs, folder = [config["conf"] for config in configs], spec.path.parent
    datasets = {conf["dataset"].get("_target_") for conf in confs if not conf["validation"]}
    if by.startswith("validation_") and not all(returns_validation(target, folder) for target in datasets):
        message = f"is {by!r}, and no training samples are held out for validation"
        remedy = "write `validation: 0.1` in job_conf"
        remedy += "" if search else f"; `by: {by.removeprefix('validation_')}` would be the test set"
        raise InvalidSpec([Problem(location, key, message, remedy)])


def _cost_faults(
    study: Study, lower: bool | None, configs: Sequence[Mapping[str, Any]], folder: Path
) -> Iterator[tuple[str, str]]:
    """Yield each reason why the cost of reaching a target cannot rank a study's candidates, with its remedy."""
    from kuiper.config.bounds.ending import must_fall
    from kuiper.config.bounds.metrics import primary_name
    from kuiper.config.scoring import expected_plan

    search, tune = study.search, study.tune or {}
    if lower is False:
        yield "of which only the lowest can win", "leave out `max`"
    if search and search.factor:
        yield "and halving prunes runs before they reach the target", "write `race: true` in place of halving"
    compared = [*search.space, search.worst_over, *search.averaged] if search else [tune["over"], tune["worst_over"]]
    if any(key.startswith("stop_at") for key in zipped_with(study, *compared)):
        yield "and the runs that it compares differ in stop_at", "give them one target"
    for conf in (with_defaults(config["conf"]) for config in configs):
        name = expected_plan(conf, folder).client_mean or primary_name(conf)
        primary = Score(name, name, lower_is_better=bool(must_fall(conf, name)))
        if not deciding_target(conf["stop_at"], client_mean(conf) or primary_name(conf), primary):
            yield f"and stop_at has no target for {name} or the loss", f"write `stop_at: {{{name}: VALUE}}`"


def _of_cells(problem: Problem, having: Sequence[Spec], cells: Sequence[Spec]) -> Problem:
    """Return a problem of some cells of many, with the name of one of them and how to leave them out."""
    cell = having[0].cell
    if len(having) == len(cells) or cell is None:
        return problem

    def alike(among: Sequence[Spec], key: str) -> set[str]:
        return {one.job_name for one in among if one.cell and one.cell.settings[key] == cell.settings[key]}

    chosen = {key: value for key, value in cell.settings.items() if len(alike(having, key)) == len(having)}
    exact = len(having) > 1 and chosen and len(set.intersection(*(alike(cells, key) for key in chosen))) == len(having)
    if not exact:
        chosen = {key: value for key, value in cell.settings.items() if key != "seed"} or cell.settings
    each = {key: [value] if isinstance(value, list) else value for key, value in chosen.items()}  # a list: any of it
    rule = yaml.safe_dump([each], default_flow_style=True, sort_keys=False, width=math.inf).strip()
    others = f" and {len(having) - 1} more jobs" if len(having) > 1 else ""
    return Problem(
        problem.location,
        problem.key,
        f"{problem.message} (in {cell.name}{others})",
        f"{problem.remedy}; or leave such jobs out: study.exclude: {rule}",
    )


def _refuse_equal(jobs: Sequence[tuple[Spec, dict[str, Any]]]) -> None:
    """Raise InvalidSpec if two cells are the same experiment."""
    first: dict[str, Spec] = {}
    for one, config in jobs:
        other = first.setdefault(spec_hash(one, config), one)
        if other is not one and one.cell and other.cell:
            message = f"has two jobs of equal configuration: {other.cell.name} and {one.cell.name}"
            remedy = "take one of the values out, or `exclude` one of the two"
            raise InvalidSpec([Problem(one.location("study"), "study", message, remedy)])


def spec_hash(spec: Spec, config: Mapping[str, Any]) -> str:
    """Return the digest of a job's identity: what it computes, and on which hosts."""
    job, conf = hashed_sections(config)
    beside = str(spec.path.parent) if spec.allow else ""
    processes = config["processes"] if config["job"]["mode"] == "cluster" else []  # wherever it is simulated
    whole = [job, processes, conf, spec.setup_commands, beside, *spec.environment.requirements]
    return hashlib.sha256(json.dumps(whole, sort_keys=True).encode()).hexdigest()[:20]
