"""The section of a report on a search: the chosen values, the cost, and the validation scores of all candidates."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from kuiper.analysis.outcomes import Target
from kuiper.analysis.report.document import Grid, Row
from kuiper.analysis.study import criterion
from kuiper.analysis.units import Unit, duration
from kuiper.cluster.study.search.state import SearchState, result_text
from kuiper.errors import RecordError
from kuiper.record.perf import load_perf
from kuiper.results.seeds import Result

FEW = 8  # candidates, among which the chosen ones need no table of their own


def search_parts(state: SearchState, unit: str, target: Target | None = None) -> list[str | Grid]:
    """Return the parts of the section. None of them has a test score. `target` is that of a search by a cost."""
    search, score = state.search, state.score
    if target:
        score = replace(score, label=score.label.replace("the target", str(target)))
    worst = f", the worst over {search.worst_over}" if search.worst_over else ""
    over = "the runs that were used for tuning" if search.tune_on else "the seeds"
    how = f"{criterion(score, search.for_attacker)}{worst}, mean over {over}"
    rows = _Rows(state)
    every = _candidates(rows, unit, score.label, how)
    cost = (
        f"All methods share {len(search.candidates)} candidates, drawn with seed {search.seed}. "
        f"Each method uses only the keys that apply to it. In all, {state.cost()}.{_time(state)}"
    )
    if len(every.rows) <= FEW and all(standing.chosen is not None for standing in state.standings.values()):
        return [every, cost]
    return [_winners(rows, score.label, how), cost, every]


class _Rows:
    """Texts for the rows of both tables, which begin with the method and the values of a candidate."""

    def __init__(self, state: SearchState) -> None:
        self.state = state
        methods = [", ".join(state.search.methods)] if state.search.methods else []
        self.header, self.keys = [*methods, *state.labels], len(methods)
        winners = [each.rankings[-1][each.chosen] for each in state.standings.values() if each.chosen is not None]
        self._cost_unit = Unit.of((result.mean for result in winners), state.score.unit.strip())

    def row(self, method: str, candidate: int | None, texts: list[str], bold: bool = False) -> Row:
        state = self.state
        labels = {} if candidate is None else state.values(state.methods[method].cells[candidate])
        values = [labels.get(key, "–") for key in state.labels]
        return [(each, bold) for each in (*[state.title(method)][: self.keys], *values, *texts)]

    def text(self, method: str, result: Result | None) -> str:
        if result is None:
            return "–"
        score = self.state.scores[method]
        if result.mean is not None and self.state.missed_target(method):
            return f"not reached; {score.label} {result_text(result, score)}"
        if result.mean is not None and self.state.goal:
            return self._cost_unit.text(result.mean) + (f" ({result.mark})" if result.mark else "")
        return result_text(result, score)


def _winners(rows: _Rows, label: str, how: str) -> Grid:
    chosen = []
    for method, standing in rows.state.standings.items():
        winner = standing.chosen
        text = "no winner" if winner is None else rows.text(method, standing.rankings[-1][winner])
        chosen.append(rows.row(method, winner, [text]))
    return Grid([*rows.header, label], chosen, f"Chosen values: those with {how}.", keys=rows.keys)


def _candidates(rows: _Rows, unit: str, label: str, how: str) -> Grid:
    search = rows.state.search
    tried = [row for method in rows.state.standings for row in _candidate_rows(rows, method)]
    ends = [*(f"{unit} {rung}" for rung in search.rungs), "end" if search.rungs else label]
    legend = "A dash means that the candidate was pruned, or that the method does not have that key."
    if search.race:
        ends.append("runs")
        legend = "Each score covers only the runs that the race needed."
    return Grid([*rows.header, *ends], tried, f"All candidates, by {how}. Bold: chosen. {legend}", keys=rows.keys)


def _candidate_rows(rows: _Rows, method: str) -> Iterator[Row]:
    """Yield the candidates of a method, those that came farthest first."""
    search, standing = rows.state.search, rows.state.standings[method]
    rankings = [*standing.rankings, *[{}] * (len(search.rungs) + 1 - len(standing.rankings))]
    for index in dict.fromkeys(index for ranking in reversed(rankings) for index in ranking):
        texts = [rows.text(method, ranking.get(index)) for ranking in rankings]
        if search.race:
            runs = sum(map(len, rows.state.methods[method].tuning[index].values()))
            texts.append(f"{standing.counted[index]} of {runs}")
        yield rows.row(method, index, texts, index == standing.chosen)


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
