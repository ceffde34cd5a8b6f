"""Notes that name better values than those which `tune` or `search` has chosen."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from itertools import pairwise
from statistics import fmean
from typing import Any

from kuiper import registry
from kuiper.results.notes import Note, first_few
from kuiper.results.seeds import Result
from kuiper.spec.schema import VALUES
from kuiper.spec.study import short_values

EDGE = 0.1
"""The fraction of a range, at each end, that counts as its edge."""
WIDE_RATIO, WIDE_SHARE = 4.0, 1 / 3
"""A gap between two candidates is wide above this ratio in a logarithmic range, and above this share of any other."""

Bounds = Sequence[float | None]


def bounds_of(key: str, conf: Mapping[str, Any]) -> Bounds:
    """Return the lowest and the highest value that a dotted key can have in a job; None where none is declared."""
    *path, name = key.split(".")
    if key in VALUES:
        return VALUES[key].low, conf.get("num_workers") if key == "quorum" else VALUES[key].high
    choice = conf
    for part in path:  # A part may also be the name of the choice, as in optimizer.sgd.lr.
        if isinstance(choice.get(part), Mapping):
            choice = choice[part]
    group = key.partition(".")[0].replace("server_attack", "attack")
    choices = registry.table("aggregator") | registry.table(group)  # A nested choice is an aggregator.
    low, high = choices.get(choice.get("_name_", ""), {}).get("_bounds_", {}).get(name, (None, None))
    return low, conf.get("num_workers") if name == "clients_per_round" else high


def edge_warning(
    key: str, value: Any, tried: Sequence[Any], declared: Any = None, bounds: Bounds = (None, None)
) -> str:
    """Return a warning if a chosen number is the lowest or highest one tried, or near an end of its range; else "".

    Args:
        declared: the range in `search.space`.
        bounds: of the key. An edge at a bound cannot be moved. Without a lower bound, an edge at 0 counts as one.
    """
    if len(set(map(str, tried))) < 2 or not all(type(each) in (int, float) for each in tried):
        return ""
    low, high, of, margin = min(tried), max(tried), "the values tried", 0.0
    along: Callable[[float], float] = float
    if isinstance(declared, dict):
        [(scale, ends)] = declared.items()
        along = math.log if scale == "log" else float
        width = EDGE * (along(ends[1]) - along(ends[0]))
        if any(abs(along(value) - along(end)) <= width for end in ends):
            (low, high), of, margin = ends, "its range", width
    lowest, highest = along(value) <= along(low) + margin, along(value) >= along(high) - margin
    is_at_bound = low == (bounds[0] or 0) if lowest else high == bounds[1]
    if is_at_bound or not (lowest or highest):
        return ""
    chosen, first, last = (short_values([each])[0] for each in (value, low, high))
    side, beyond = ("lower", "smaller") if lowest else ("upper", "larger")
    text = f"{key} {chosen} is at the {side} edge of {of} ({first} to {last}); a {beyond} value may be better."
    return Note("tuning range", text)


def tie_warning(chosen: Result, tried: Mapping[str, Result], interval: int | None) -> str:
    """Return a note if other candidates have the chosen one's result; else "". A tie shows no direction to go on in.

    Args:
        tried: the result of each candidate by its name, the chosen one's included.
        interval: the runs' eval_interval if the results are costs of a target, which it rounds up; else None.
    """
    if chosen.mean is None:
        return ""
    seeds = chosen.values.keys()
    rivals = {name: each for name, each in tried.items() if each.values.keys() == seeds and each.lost == chosen.lost}
    tied = [name for name, each in rivals.items() if math.isclose(each.mean or 0.0, chosen.mean)]
    if len(tied) < 2:
        return ""
    advice = f"eval_interval {interval} is too coarse to tell them apart: lower it." if (interval or 0) > 1 else ""
    return Note("tuning", f"{first_few(tied)} tie, so the first was chosen.", advice=advice)


def gap_warning(key: str, value: Any, tried: Sequence[Any], declared: Any) -> str:
    """Return a warning if the next candidate on either side of a chosen number is far from it; else "".

    Args:
        declared: the range in `search.space`. A list has no gaps.
    """
    if not isinstance(declared, dict):
        return ""
    [(scale, (start, end))] = declared.items()
    widest = max(WIDE_SHARE * (end - start), 1 if scale == "int" else 0)
    gaps = [
        " and ".join(short_values([low, high]))
        for low, high in pairwise(sorted(set(tried)))
        if value in (low, high) and (high / low > WIDE_RATIO if scale == "log" else high - low > widest)
    ]
    if not gaps:
        return ""
    return Note(
        "tuning range",
        f"{key} {short_values([value])[0]} has a wide gap beside it: nothing was tried between "
        f"{', or between '.join(gaps)}. Raise trials or narrow the range.",
    )


def time_warning(chosen: Result, tried: Mapping[str, Result], unit: str) -> str:
    """Return a warning if another candidate reaches the target sooner than the one with the fewest steps; else "".

    Each result holds seconds to the target. A race skips runs, so only the seeds that both candidates have count.
    """
    faster = []
    for name, result in tried.items():
        seeds = result.values.keys() & chosen.values.keys()
        if seeds and not result.lost:
            own, winners = (fmean(each.values[seed] for seed in seeds) for each in (result, chosen))
            if own < winners and not math.isclose(own, winners):
                faster.append((own / winners, name))
    if not faster:
        return ""
    ratio, name = min(faster)
    text = f"the fewest {unit}s decided, but {name} reached the target in {100 * (1 - ratio):.2g}% less time."
    return Note("tuning range", f"{text} To rank by time, write `by: time_to_target`.")
