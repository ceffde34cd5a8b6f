"""The section of a report on a search: the chosen values, the cost, and the validation scores of all candidates."""

from __future__ import annotations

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
    methods = [", ".join(search.methods)] if search.methods else []
    worst = f", the worst over {search.worst_over}" if search.worst_over else ""

    winners = [one.rankings[-1][one.chosen].mean for one in state.standings.values() if one.chosen is not None]
    cost_unit = Unit.of(winners, score.unit.strip())

    def text(method: str, result: Result | None) -> str:
        own = state.scores[method]
        if result and result.mean is not None and state.missed_target(method):
            return f"not reached; {own.label} {result_text(result, own)}"
        if result and result.mean is not None and state.goal:
            return cost_unit.text(result.mean) + (f" ({result.mark})" if result.mark else "")
        return "–" if result is None else result_text(result, own)

    def row(method: str, candidate: int | None, texts: list[str], bold: bool = False) -> Row:
        labels = {} if candidate is None else state.values(state.methods[method].cells[candidate])
        values = [labels.get(key, "–") for key in state.labels]
        return [(each, bold) for each in (*[state.title(method)][: len(methods)], *values, *texts)]

    chosen, tried = [], []
    for method, standing in state.standings.items():
        rankings = [*standing.rankings, *[{}] * (len(search.rungs) + 1 - len(standing.rankings))]
        winner = standing.chosen
        chosen.append(row(method, winner, ["no winner" if winner is None else text(method, rankings[-1][winner])]))
        for index in dict.fromkeys(index for ranking in reversed(rankings) for index in ranking):
            texts = [text(method, ranking.get(index)) for ranking in rankings]
            if search.race:
                runs = sum(map(len, state.methods[method].tuning[index].values()))
                texts.append(f"{standing.counted[index]} of {runs}")
            tried.append(row(method, index, texts, index == winner))
    header = [*methods, *state.labels]
    over = "the runs that were used for tuning" if search.tune_on else "the seeds"
    score = replace(score, label=score.label.replace("the target", str(target))) if target else score
    how = f"{criterion(score, search.for_attacker)}{worst}, mean over {over}"
    best = Grid([*header, score.label], chosen, f"Chosen values: those with {how}.", keys=len(methods))
    ends = [*(f"{unit} {rung}" for rung in search.rungs), "end" if search.rungs else score.label]
    ends += ["runs"] if search.race else []
    legend = (
        "Each score covers only the runs that the race needed."
        if search.race
        else "A dash means that the candidate was pruned, or that the method does not have that key."
    )
    every = Grid([*header, *ends], tried, f"All candidates, by {how}. Bold: chosen. {legend}", keys=len(methods))
    budget = (
        f"All methods share {len(search.candidates)} candidates, drawn with seed {search.seed}. "
        "Each method uses only the keys that apply to it."
    )
    cost = f"{budget} In all, {state.cost()}.{_time(state)}"
    is_best_evident = len(tried) <= FEW and all(standing.chosen is not None for standing in state.standings.values())
    return [every, cost] if is_best_evident else [best, cost, every]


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
