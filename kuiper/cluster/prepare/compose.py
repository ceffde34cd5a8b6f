"""Composition of the jobs of a spec, with all that is wrong in any of them."""

import hashlib
import json
import math
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import yaml

from kuiper.cluster.launchers.choice import use
from kuiper.cluster.prepare.code import selected_files
from kuiper.cluster.prepare.data import follow_copies
from kuiper.cluster.prepare.preflight import log_path_problems, preflight
from kuiper.cluster.prepare.trial_build import weights_fit
from kuiper.cluster.progress import Progress, silent
from kuiper.identity.configuration import hashed_sections
from kuiper.kinds import kind_of
from kuiper.results.notes import Note
from kuiper.spec.schema import InvalidSpec, Problem

if TYPE_CHECKING:
    from kuiper.spec.job import Spec


def compose_checked(spec: Spec, simulate: bool, progress: Progress = silent) -> dict[str, Any]:
    """Compose the configuration of one job and check what it needs of this machine.

    Raises:
        SpecError: the spec is wrong.
    """
    from kuiper.config.compose import compose  # Hydra: only those who compose pay for it

    try:
        config = compose(spec, simulate)
    except InvalidSpec as error:  # report every problem at once
        count = 1 + sum(worker.processes for worker in spec.worker_ips)
        raise InvalidSpec([*error.problems, *log_path_problems(spec, count)]) from error
    follow_copies(spec, config)
    preflight(spec, config)
    for line in [*kind_of(config).warnings(spec), *weights_fit(spec, config)]:
        progress(f"warning: {line}")
    return config


def composed(spec: Spec, simulate: bool = False, progress: Progress = silent) -> list[tuple[Spec, dict[str, Any]]]:
    """Compose and check each job of a spec: the spec of the job, and its configuration without a run id.

    `progress` hears each warning once.

    Raises:
        InvalidSpec: with every problem, and how many cells have it; or two cells are the same experiment.
    """
    from kuiper.cluster.prepare.differences import difference_warnings
    from kuiper.cluster.prepare.script_splits import add_splits
    from kuiper.config.compose import compose

    use(spec)
    cells = spec.each()
    configs: list[dict[str, Any]] = []
    wrong: dict[Problem, list[Spec]] = {}
    told: set[str | Note] = set()

    def once(line: str | Note, host: str | None = None) -> None:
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
    add_splits(both)
    for part, own in by_kind(spec, both):
        kind = kind_of(own[0][1])
        if problems := {(each.key, each.message): each for each in kind.complete(part, own)}:
            raise InvalidSpec(list(problems.values()))
        kind.check_criterion(part, [config for _, config in own])
        _refuse_equal(own)
        reused = [one for one in part.without(()).each() if one.cell and one.cell.name in spec.skip]
        compared = [*own, *((one, compose(one, simulate)) for one in reused)]
        remarks: list[str | Note] = [*kind.remarks(part, compared)]
        if kind.has_settings and progress is not silent:
            remarks += [f"note: {line}" for line in selected_files(part).notes] if spec.allow else []
            remarks += difference_warnings(compared)
        for line in remarks:
            once(line)
    return both


def by_kind(
    spec: Spec, jobs: Sequence[tuple[Spec, dict[str, Any]]]
) -> Iterator[tuple[Spec, list[tuple[Spec, dict[str, Any]]]]]:
    """Yield each part of `Spec.by_kind` that has any of these jobs, with its jobs."""
    for part in spec.by_kind():
        names = {one.job_name for one in part.each()}
        if own := [job for job in jobs if job[0].job_name in names]:
            yield part, own


def _of_cells(problem: Problem, having: Sequence[Spec], cells: Sequence[Spec]) -> Problem:
    """Return a problem of some cells of many, with the name of one of them and how to leave them out."""
    cell = having[0].cell
    if len(having) == len(cells) or cell is None:
        return problem

    def alike(among: Sequence[Spec], key: str) -> set[str]:
        return {one.job_name for one in among if one.cell and one.cell.values.get(key) == cell.values[key]}

    chosen = {key: value for key, value in cell.values.items() if len(alike(having, key)) == len(having)}
    exact = len(having) > 1 and chosen and len(set.intersection(*(alike(cells, key) for key in chosen))) == len(having)
    if not exact:
        chosen = {key: value for key, value in cell.values.items() if key != "seed"} or cell.values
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
        other = first.setdefault(spec_hash(one, config | {"conf": kind_of(config).effective_conf}), one)
        if other is not one and one.cell and other.cell:
            message = f"has two jobs of equal configuration: {other.cell.name} and {one.cell.name}"
            remedy = "take one of the values out, or `exclude` one of the two"
            raise InvalidSpec([Problem(one.location("study"), "study", message, remedy)])


def spec_hash(spec: Spec, config: Mapping[str, Any]) -> str:
    """Return the digest of a job's identity: what it computes, and on which hosts."""
    job, conf = hashed_sections(config)
    beside = str(spec.path.parent) if spec.allow or "work" in config["job"] else ""
    processes = config["processes"] if config["job"]["mode"] == "cluster" else []  # wherever it is simulated
    whole = [job, processes, conf, spec.setup_commands, beside, *spec.environment.requirements]
    return hashlib.sha256(json.dumps(whole, sort_keys=True).encode()).hexdigest()[:20]
