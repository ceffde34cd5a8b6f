"""The outcome of a search in a terminal: the chosen values, their test scores, the cost and the exit code."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress

from kuiper._base.score import Score
from kuiper._base.score.names import named_metric
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.states import JobStatus, State
from kuiper.cluster.runs.submits import selecting, word_for
from kuiper.cluster.study.search.state import SearchState, result_text, searches_among, state_of
from kuiper.display.called import program
from kuiper.errors import KuiperError
from kuiper.results.display_names import DisplayNames, with_samples
from kuiper.results.seeds import FAILED, Outcome, outcome_of, over_seeds
from kuiper.spec.search_plan import planned_methods, planned_runs
from kuiper.spec.study import Study

NO_KEY = "no searched key"
SHOWN = 5
"""Runs that are named when they hold up a search."""


def cost_text(study: Study) -> str:
    """Return the planned budget of a study's search."""
    search = study.search
    assert search
    name, minimize = named_metric(search.by) or ("", None)
    direction = {None: "", True: "the lowest ", False: "the highest "}[minimize]
    by, trials = f"by {'divergence or ' if search.for_attacker else ''}{direction}{name}", len(search.candidates)
    least, most = planned_runs(study)
    by += "".join(f", on {key} {' and '.join(values)}" for key, values in search.tune_on.items())
    if search.race:
        runs = (
            f"{least:,.0f} to {most:,.0f} runs"
            if least < most
            else f"all {most:,.0f} runs, as each candidate has only one"
        )
        text = f"{trials} candidates per method, in a race {by}: {runs}"
    elif search.rungs and search.length:
        stages = ", ".join(f"{count} to {end:,}" for count, end in search.stages(trials))
        steps, full = round(most * search.length), round(planned_runs(study, pruning=False)[1] * search.length)
        cost = f"{steps:,} steps or rounds in all, {steps / full:.0%} of {full:,} without pruning"
        text = f"candidates per method and their steps: {stages}; {cost}; ranked {by}"
    else:
        text = f"{trials} candidates per method, each to the end, ranked {by}: {most:,.0f} runs"
    labels = {cell.name: cell.labels for cell in study.cells}
    by_keys: dict[str, list[str]] = {}
    for name, method in planned_methods(study).items():
        keys = " and ".join(key for key in search.space if any(key in labels[cell] for cell in method.tuning_cells()))
        by_keys.setdefault(f"{len(method.tuning)} candidates of {keys}" if keys else NO_KEY, []).append(name)
    return text + "".join(f"\n{'':13}{keys}: {'; '.join(names)}" for keys, names in by_keys.items() if len(by_keys) > 1)


def search_summary(state: SearchState) -> Iterator[str]:
    """Yield the result of a search, or what it waits for."""
    name, blocked = state.record.name, state.blocked()
    if state.waiting:
        count = len(state.waiting)
        yield f"{name}: the search has not ended: it waits for {count} run{'s' if count > 1 else ''}"
        yield from (f"  {name}/{cell} {reason}" for cell, reason in list(blocked.items())[:SHOWN])
        if state.blocked(force=True):
            yield "  next: submit the spec again"
        else:
            yield f"  next: {program()} {'resume' if blocked else 'wait'} {_word(state)}"
        return
    yield f"{name}: the search has ended: {state.cost()}"
    costs = _costs(state)
    for method in filter(state.reported, state.methods):
        if state.search.averaged:  # A method that spans several columns of the table has no single score.
            detail = state.tuned_at(method, DisplayNames())
        else:
            detail = ": " + "; ".join(filter(None, [costs.get(method), _test_score(state, method)]))
        yield f"  {state.title(method)}: {state.values_text(state.reported(method)) or NO_KEY}{detail}"
    yield from (f"  {name}/{cell} failed" for cell in state.reported_with(FAILED)[:SHOWN])
    yield from (f"  warning: {line}" for line in state.warnings())
    yield f"  next: {program()} report {_word(state)}"


def _word(state: SearchState) -> str:
    """Return the name of a search, or its spec file if several files share that name."""
    jobs = [job for job, _ in state.runs.values()]
    return word_for(jobs) if jobs[1:] and selecting(jobs)[1] else state.record.name


def _costs(state: SearchState) -> dict[str, str]:
    """Return each method's cost as the report has it; {} unless a cost ranked and the records can be read."""
    if not state.goal or state.search.averaged:
        return {}
    from kuiper.analysis.chosen import cost_texts
    from kuiper.analysis.study import load_reusing

    with suppress(KuiperError):
        runs = load_reusing([state.record.name], False, ())
        if {run.folder for run in runs} <= {job.run_dir for job, _ in state.runs.values()}:  # not another project's
            return cost_texts(runs, state.search.methods, state.search.worst_over)
    return {}


def _test_score(state: SearchState, method: str) -> str:
    """Return the primary metric of a method's reported runs as text."""
    seeds: dict[str, list[JobStatus]] = {}
    for cell in state.reported(method):
        seeds.setdefault(state.record.cells[cell].get("seed", ""), []).append(state.runs[cell][1])
    score = Score.of(next(iter(seeds.values()))[0].evaluation or {})

    def outcome(status: JobStatus) -> Outcome:
        return outcome_of((status.evaluation or {}).get(score.name), status.state, diverged=status.diverged is not None)

    result = over_seeds({seed: map(outcome, runs) for seed, runs in seeds.items()}, score.lower_is_better)
    skipped = ", without its skipped jobs" if method in map(state.search.method_of, state.record.skipped) else ""
    worst = f" (worst {state.search.worst_over}{skipped})" if state.search.worst_over else ""
    label = with_samples(score.name, score.label, any(job.kind.prints_scores for job, _ in state.runs.values()))
    return f"{label} {result_text(result, score)}{worst}"


def search_lines(jobs: Sequence[Job], statuses: Sequence[JobStatus]) -> list[str]:
    """Return the summary of the search that these jobs make up; [] if they are none."""
    return [line for state in _states(jobs, statuses) for line in search_summary(state)]


def deciding(jobs: Sequence[Job], statuses: Sequence[JobStatus]) -> list[JobStatus]:
    """Return the statuses that decide an exit code. A search is one job, which succeeds if each method has a winner."""
    states = _states(jobs, statuses)
    searched = {job.run_id for state in states for job, _ in state.runs.values()}
    others = [status for job, status in zip(jobs, statuses, strict=True) if job.run_id not in searched]
    return [*others, *(JobStatus(overall_state(state), "") for state in states)]


def _states(jobs: Sequence[Job], statuses: Sequence[JobStatus]) -> list[SearchState]:
    return [state for name in searches_among(jobs) if (state := state_of(name, jobs, statuses))]


def overall_state(state: SearchState) -> State:
    """Return the state of a search as one job."""
    if blocked := state.blocked():
        return State.STOPPED if set(blocked.values()) == {f"is {State.STOPPED}"} else State.FAILED
    if state.waiting:
        return State.RUNNING
    return (
        State.FAILED if state.reported_with(FAILED) or not all(map(state.reported, state.methods)) else State.SUCCEEDED
    )
