"""Any number that a run records, as its values over the run: scores of evaluations, and numbers of steps."""

import difflib
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import accumulate
from typing import Any

from kuiper._base.score import ATTACK_SUCCESS, CLIENT_MEANS, REJECTED, SERVER, Score
from kuiper._base.score.holders import other_holder, with_holder
from kuiper._base.score.names import (
    NODE_COUNTS,
    NODES,
    NODES_MEAN,
    NUMBERS,
    SERVER_NUMBERS,
    TRAINING,
    TRAINING_LOSS,
    VALIDATION,
    label_of,
    lower_is_better,
    name_fault,
    summarizes_primary,
)
from kuiper.errors import UsageError

NO_SCORES = (
    "round", "step", "clock", "train_clock", "wall", "time", "event", "phases", "bytes_in", "bytes_out", "diverged",
    "score",
)  # fmt: skip
PERCENT = {
    "top_1": "accuracy",
    "top_5": "top-5 accuracy",
    "average_model": "score of the mean model",
    ATTACK_SUCCESS.name: ATTACK_SUCCESS.label,
}
STEP_LABELS = {
    "deviation": "deviation from the honest mean",
    "honest_norm": "norm of the honest mean",
    "influence": "influence of the attackers",
    "consensus_distance": "consensus distance",
    "epsilon": "epsilon (updates only; not losses, sample counts, utilities)",
}
CENTRAL_EPSILON = "epsilon (server's models only; not training losses, cohorts)"
SECONDS = ("compute", "wait", "aggregate", "communicate", "evaluate", "checkpoint", "read")
_STEP_COUNTS = ("rows", "late", "offline", "participants", "lr", *REJECTED)


@dataclass(frozen=True)
class Series:
    """One number over a run.

    Attributes:
        score: its name, unit and better direction.
        label: for an axis or a title, such as `test accuracy`.
        rounds: steps or rounds at which there is a value.
        values: one for each; nan where it was not finite.
    """

    score: Score
    label: str
    rounds: tuple[int, ...]
    values: tuple[float, ...]


def names(evaluations: Sequence[Mapping[str, Any]], events: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return what `series` knows in these records."""
    scored = {key for each in evaluations for key, value in each.items() if _is_number(value)}
    stepped = {
        key for each in events if each.get("event") == "step" for key, value in each.items() if _is_number(value)
    }
    if "loss" in stepped:
        stepped = stepped - {"loss"} | {TRAINING_LOSS}
    traffic = {key for key in ("bytes_in", "bytes_out") if key in stepped}
    return sorted((scored | stepped) - set(NO_SCORES) | traffic)


def series(
    name: str, leading: Score, evaluations: Sequence[Mapping[str, Any]], events: Sequence[Mapping[str, Any]]
) -> Series:
    """Return a number under its name: of the evaluations where they have it, else of the steps.

    Args:
        leading: the score that leads in the run's task.
        evaluations: in order, scores under their names.
        events: lines of rank 0's metrics.jsonl.

    Raises:
        UsageError: the run has no such number.
    """
    scored = [each for each in evaluations if _is_number(each.get(name))]
    is_scored = bool(scored) and name not in NO_SCORES
    if not is_scored and name not in (known := names(evaluations, events)):
        near = difflib.get_close_matches(name, known, 1)
        raise UsageError(
            f"no {name!r} is on record", f"did you mean {near[0]}?" if near else f"there are {', '.join(known)}"
        )
    has_central_dp = any("noise_multiplier" in each for each in events)
    score, label = describe(name, leading if is_scored else leading._per_model(), has_central_dp)
    if name.startswith(NODES) and any(each.get("nodes_set") == "train" for each in evaluations):
        label += " (training samples)"
    if scored:
        is_of_test_set = not name_fault(name) and "test" not in label.split() and not holder_of(name, leading)
        label = f"test {label}" if is_of_test_set else label
        rounds, values = [each["round"] for each in scored], [each[name] for each in scored]
    else:
        key = "loss" if name == TRAINING_LOSS else name
        steps = [each for each in events if each.get("event") == "step" and key in each]
        rounds = [each["step"] for each in steps]
        values = [each[key] if _is_number(each[key]) else math.nan for each in steps]
    finite = [float(value) if math.isfinite(value) else math.nan for value in values]
    return Series(score, label, tuple(rounds), tuple(finite))


def shared_primary(runs: Sequence[tuple[Score, Mapping[str, Any]]]) -> Score | None:
    """Return a metric that can replace the different primary metrics of some runs, given their last evaluations.

    That is the mean over clients if all have it, and otherwise the metric of the server's model. None means that they
    need none, that they have different tasks, or that a spec has asked for the mean over clients and others lack it.
    """
    scores = {score for score, _ in runs}
    means = [score for score, _ in runs if score.name in CLIENT_MEANS]
    if len(scores) < 2 or len({score._per_model() for score, _ in runs}) > 1:
        return None
    if len({score.name for score in scores}) == 1 and any(score._returned for score, _ in runs):
        return min(
            (score for score, _ in runs), key=lambda score: score.label.startswith(SERVER)
        )  # Caveats mark others.
    if not all(mean._is_optional and mean == means[0] for mean in means):
        return None
    if means and len({last.get("nodes_set") for _, last in runs}) == 1:
        return means[0]
    is_servers = not means or any(mean._common_model == SERVER for mean in means)
    return runs[0][0].of_server() if is_servers else runs[0][0]._per_model()


def mean_rejections(events: Sequence[Mapping[str, Any]]) -> dict[str, float]:
    """Return the shares of attackers and of honest nodes rejected, as means over the steps that record them."""
    found = {name: [each[name] for each in events if _is_number(each.get(name))] for name in REJECTED}
    return {name: math.fsum(values) / len(values) for name, values in found.items() if values}


def traffic(events: Sequence[Mapping[str, Any]], server: bool) -> dict[int, int]:
    """Return the bytes moved up to each step: to and from a server, or sent between peers."""
    keys = ("bytes_in", "bytes_out") if server else ("bytes_out",)
    steps = [event for event in events if event.get("event") == "step" and "step" in event]
    sums = accumulate(sum(event.get(key) or 0 for key in keys) for event in steps)
    return dict(zip((event["step"] for event in steps), sums, strict=True))


def describe(name: str, leading: Score, central_dp: bool = False) -> tuple[Score, str]:
    """Return a number's score, and its label for an axis or a title, which says of which samples it is."""
    if name == "epsilon" and central_dp:
        return Score(name, CENTRAL_EPSILON, lower_is_better=True), CENTRAL_EPSILON
    if name in REJECTED and name != leading.name:
        return REJECTED[name], REJECTED[name].label
    if name == leading.name:
        return leading, f"test {leading.label}"
    if name.startswith(NODES_MEAN):
        metric, _ = describe(name.removeprefix(NODES_MEAN), leading._per_model())
        return replace(metric, name=name, label=f"client {metric.label}"), f"client {metric.label}"
    plain, holder = name.removeprefix(VALIDATION).removeprefix(TRAINING), holder_of(name, leading)
    if leading.name not in CLIENT_MEANS:  # The other numbers need not be those of the server's model.
        leading = leading._per_model()
    of_nodes = name == "worst" or (name.startswith(NODES) and name not in NODE_COUNTS)
    same = plain == leading.name or summarizes_primary(name)
    unit = leading.unit if same else "%" if plain in PERCENT else "s" if name in SECONDS else ""
    word = leading.label if plain == leading.name else PERCENT.get(plain, STEP_LABELS.get(plain, label_of(plain)))
    if of_nodes:
        per_node = leading.label.removeprefix("weighted " if leading.name == f"{NODES}weighted_mean" else "")
        word = f"{per_node.removeprefix(f'{SERVER} ')}, {name.removeprefix(NODES).replace('_', ' ')} of the nodes"
    before = next((prefix.replace("_", " ") for prefix in (VALIDATION, TRAINING) if name.startswith(prefix)), "")
    if not before and holder in ("", SERVER) and (name in ("loss", "perplexity", "rmse", "r2") or name in PERCENT):
        before = "test "
    score = Score(name, with_holder(word, holder), unit, lower_is_better(name, leading))
    return score, with_holder(f"{before}{word}", holder)


def holder_of(name: str, primary: Score) -> str:
    """Return `other_holder` for any number of a run, including those of its steps."""
    is_of_steps = name in (*STEP_LABELS, *SECONDS, *_STEP_COUNTS) or name.startswith((NUMBERS, SERVER_NUMBERS))
    return "" if is_of_steps or name.endswith("_left_out") else other_holder(name, primary)


def _is_number(value: Any) -> bool:
    return type(value) in (float, int)
