"""Read the numbers that rank a run from its metrics.jsonl, on this machine or else on its host."""

from collections.abc import Iterator
from typing import Any

from kuiper import registry
from kuiper._base.score import Score
from kuiper._base.score.names import TIME_TO_TARGET
from kuiper.cluster.runs.ledger import Job, config_of
from kuiper.cluster.runs.states import parse_events
from kuiper.errors import RecordError
from kuiper.results.script_scores import Scores, last_scores, scores_by_round
from kuiper.results.seeds import UNREACHED, Outcome

_COSTS: dict[tuple[Any, ...], Outcome] = {}
"""Cache of `cost_to_target`. A race ranks all finished runs again after each new one."""


def _copies(job: Job) -> Iterator[str]:
    """Yield the local record, which may be incomplete, and then the one on the host."""
    first = job.processes[0]
    if (here := job.paths.process(first.name).metrics).exists():
        yield here.read_text(errors="replace")
    host, there = job.host(first), job.at(first).metrics
    if host.exists(there):
        yield host.get(there).decode(errors="replace")


def evaluation_from(job: Job, step: int) -> dict[str, Any]:
    """Read a run's first evaluation from a step on; {} if there is none.

    It is later than that step only if the algorithm cannot evaluate at every step, as DiLoCo.
    """
    lines = (line for text in _copies(job) for line in text.splitlines() if '"evaluation"' in line)
    events = (event for line in lines for event in parse_events(line))
    return next((each for each in events if each["event"] == "evaluation" and each["step"] >= step), {})


def final_scores(job: Job) -> Scores:
    """Read the last value of each score of a script that has succeeded."""
    for events in map(parse_events, _copies(job)):
        if any(each["event"] == "end" for each in events):
            return last_scores(scores_by_round(events).values())
    raise RecordError(f"the metrics of {job.job_name} are incomplete", "restore its metrics.jsonl")


def cost_to_target(job: Job, last_step: int, cost: str, metric: Score, target: float) -> Outcome:
    """Return the seconds or bytes up to a finished run's first evaluation at the target, as tables count them."""
    key = job.run_dir, job.resumes, cost, metric, target
    if key not in _COSTS:
        _COSTS[key] = _read_cost(job, last_step, cost, metric, target)
    return _COSTS[key]


def _read_cost(job: Job, last_step: int, cost: str, metric: Score, target: float) -> Outcome:
    for events in map(parse_events, _copies(job)):
        evaluations = [each for each in events if each["event"] == "evaluation"]
        if evaluations and evaluations[-1]["step"] == last_step:
            break
    else:
        raise RecordError(f"the metrics of {job.job_name} are incomplete", "restore its metrics.jsonl")
    scored = (each for each in evaluations if each.get(metric.name) is not None)
    reached = next((each for each in scored if metric.reaches(each[metric.name], target)), None)
    if reached is None:
        return UNREACHED
    if cost == TIME_TO_TARGET:
        return float(reached.get("train_clock", reached["clock"]))
    keys = ("bytes_in", "bytes_out") if registry.has_server(config_of(job)["conf"]["algorithm"]) else ("bytes_out",)
    steps = (each for each in events if each["event"] == "step" and each["step"] <= reached["step"])
    return float(sum(step.get(key) or 0 for step in steps for key in keys))
