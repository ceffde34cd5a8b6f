"""The section of a report on a search: the chosen values, the cost, and the validation scores of all candidates."""

from __future__ import annotations

from kuiper.analysis.report.document import Grid, Row
from kuiper.analysis.report.units import duration
from kuiper.cluster.study.search.halving import Outcome
from kuiper.cluster.study.search.state import SearchState
from kuiper.errors import RecordError
from kuiper.record.perf import load_perf


def search_parts(state: SearchState, unit: str) -> list[str | Grid]:
    """Return the parts of the section. None of them has a test score."""
    search, score = state.search, state.score
    methods = [", ".join(search.methods)] if search.methods else []
    worst = f", the worst over {search.worst_over}" if search.worst_over else ""

    def text(outcome: Outcome | None) -> str:
        return "–" if outcome is None else outcome if isinstance(outcome, str) else score.text(outcome)

    def row(method: str, candidate: int, outcomes: list[Outcome | None], bold: bool) -> Row:
        values = [labels[candidate] for labels in state.labels.values()]
        return [(each, bold) for each in (*[method][: len(methods)], *values, *map(text, outcomes))]

    chosen, tried = [], []
    for method, standing in state.standings.items():
        rankings = [*standing.rankings, *[{}] * (len(search.rungs) + 1 - len(standing.rankings))]
        if standing.chosen is not None:
            chosen.append(row(method, standing.chosen, [rankings[-1][standing.chosen]], False))
        for index in dict.fromkeys(index for ranking in reversed(rankings) for index in ranking):
            tried.append(row(method, index, [ranking.get(index) for ranking in rankings], index == standing.chosen))
    header = [*methods, *state.labels]
    how = f"{score.label}{worst}, mean over the seeds"
    best = Grid([*header, score.label], chosen, f"Chosen values: those with the best {how}.", keys=len(methods))
    ends = [*(f"{unit} {rung}" for rung in search.rungs), "end"]
    every = Grid([*header, *ends], tried, f"All candidates, by {how}. Bold: chosen. A dash: pruned.", keys=len(methods))
    budget = f"Each method tried the same {len(search.candidates)} candidates, drawn with seed {search.seed}."
    return [best, f"{budget} In all, {state.cost()}.{_time(state)}", every]


def _time(state: SearchState) -> str:
    """Return a sentence about the wall time of all runs; "" unless all their records are on this machine."""
    records = [
        job.paths.process(job.processes[0].name).training_perf for job, one in state.runs.values() if one.evaluation
    ]
    try:
        seconds = sum(max(each["wall"] for each in load_perf(path)["perf"].values()) for path in records)
    except RecordError:
        return ""
    return f" Their training times add up to {duration(seconds)}."
