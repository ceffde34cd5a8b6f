"""Find the cells of a study that have no attackers, or more than their aggregator tolerates."""

from collections.abc import Sequence
from dataclasses import replace

from kuiper.config import compose
from kuiper.spec.job import Spec
from kuiper.spec.problems import Kind, Problem
from kuiper.spec.study import Cell

_GROUPS = {"num_byzantine", "f", "num_workers", "aggregator", "pre_aggregator"}


def with_runnable_cells(spec: Spec, simulate: bool) -> Spec:
    """Skip the cells beyond an aggregator's bound, and remove the attack from those with zero attackers.

    A configuration is skipped with all its seeds and candidates, or not at all. If no cell would remain, the spec is
    returned unchanged, so that its problems are reported.
    """
    study = spec.study
    if study is None or not _GROUPS & {key.partition(".")[0] for key in study.conf_keys}:
        return spec
    repeated = ("seed", *(study.search.space if study.search else ()))
    configurations: dict[tuple[str, ...], list[tuple[Cell, Spec]]] = {}
    for cell, job in zip(study.cells, spec.each(), strict=True):
        labels = tuple(text for key, text in cell.labels.items() if key not in repeated)
        configurations.setdefault(labels, []).append((cell, job))

    def problem_of(job: Spec, kind: Kind) -> Problem | None:
        return next((problem for problem in compose.problems(job, simulate) if problem.kind is kind), None)

    beyond: dict[Problem, list[Cell]] = {}
    unattacked: set[str] = set()
    for pairs in configurations.values():
        cells, jobs = zip(*pairs, strict=True)
        problem = problem_of(jobs[0], Kind.BEYOND_BOUND)
        if problem and all(problem_of(job, Kind.BEYOND_BOUND) for job in jobs[1:]):
            beyond.setdefault(problem, []).extend(cells)
        elif all(cell.settings.get("num_byzantine") == 0 for cell in cells) and (
            (jobs[0].varied and "attack" in jobs[0].job_conf) or problem_of(jobs[0], Kind.NO_ATTACKERS)
        ):
            unattacked |= {cell.name for cell in cells}
    skipped = frozenset(cell.name for cells in beyond.values() for cell in cells)
    runnable = replace(study, skipped=skipped, unattacked=frozenset(unattacked))
    notes = [_skip_note(problem, cells) for problem, cells in beyond.items()]
    return replace(spec, study=runnable, notes=[*spec.notes, *notes]) if runnable.cells else spec


def _skip_note(problem: Problem, cells: Sequence[Cell]) -> str:
    shared = [
        f"{key}={text}" for key, text in cells[0].labels.items() if all(one.labels.get(key) == text for one in cells)
    ]
    jobs = f"{len(cells)} jobs" if cells[1:] else "the job"
    return f"skipping {jobs} with {', '.join(shared)}: {problem.key} {problem.message}"
