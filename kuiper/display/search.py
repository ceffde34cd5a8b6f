"""The outcome of a search or of `tune` in a terminal: the chosen values, their scores, the cost and the exit code."""

from collections.abc import Iterator, Sequence
from contextlib import suppress

from kuiper._base.score.names import named_metric
from kuiper.cluster.runs import studies
from kuiper.cluster.runs.ledger import Job, study_of
from kuiper.cluster.runs.states import JobStatus, State
from kuiper.cluster.runs.submits import selecting, word_for
from kuiper.cluster.study.search.state import SearchState, searches_among, state_of
from kuiper.cluster.study.search.tuning import NO_KEY
from kuiper.display.called import program
from kuiper.errors import KuiperError
from kuiper.results.display_names import DisplayNames
from kuiper.results.seeds import FAILED
from kuiper.spec.search_plan import planned_methods, planned_runs
from kuiper.spec.study import Study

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
    yield f"{name}: the search has ended: {state.spent()}"
    jobs = [job for job, _ in state.runs.values()]
    values = [f"  {state.title(method, DisplayNames())}: {state.chosen_text(method)}" for method in state.methods]
    yield from _result_lines(name, jobs) or values
    yield from (f"  {name}/{cell} failed" for cell in state.reported_with(FAILED)[:SHOWN])
    yield f"  next: {program()} report {_word(state)}"


def _word(state: SearchState) -> str:
    """Return the name of a search, or its spec file if several files share that name."""
    jobs = [job for job, _ in state.runs.values()]
    return word_for(jobs) if jobs[1:] and selecting(jobs)[1] else state.record.name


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


def tuned_summary(jobs: Sequence[Job]) -> list[str]:
    """Return the results of a study with `tune` at its chosen values; [] for another study."""
    name = selecting(jobs)[0] or study_of(jobs)
    return _result_lines(name, jobs) if studies.read(jobs[0].paths.log_path / name).get("tune") else []


def _result_lines(name: str, jobs: Sequence[Job]) -> list[str]:
    """Return the chosen values of each method with their results; [] if the results cannot be read."""
    from kuiper.analysis.chosen import tuned_lines
    from kuiper.analysis.loading import load_chosen

    with suppress(KuiperError):  # No value has a complete seed, or results are not on this machine.
        runs = load_chosen([name])
        if {run.folder for run in runs} & {job.run_dir for job in jobs}:  # not another project's
            return [f"  {line}" for line in tuned_lines(runs)]
    return []
