"""Speed-ups over a baseline in rounds, in time per round and in time, over paired seeds."""

import math
from dataclasses import dataclass, replace
from statistics import fmean

from kuiper.analysis.curves import mean_and_half_width
from kuiper.analysis.entries import Entry, is_paired, speedup_bound
from kuiper.analysis.statistics import ROUNDING, welch_half_width

FIELDS = "steps_speedup", "step_time_speedup", "time_speedup"


@dataclass(frozen=True)
class Speedup:
    """The geometric mean over the seeds of the baseline's cost divided by a method's.

    Attributes:
        logs: the logarithm of each seed's ratio. The interval and the ranking are computed from these.
        remark: the seeds that count if some do not, or the reason why there is no speed-up.
        bound: see `speedup_bound`.
    """

    logs: Entry
    remark: str = ""
    bound: str = ""

    @classmethod
    def of(cls, cost: Entry, base: Entry | None) -> Speedup:
        """Compare two costs. There is no speed-up if either has no mean, as when a seed never reached the target."""
        empty = Entry(None, None, worst_of=cost.worst_of)
        if cost.mean is None or base is None or base.mean is None:
            return cls(empty, "–")
        if (bound := speedup_bound(cost, base)) is None:  # It might be the best, so its column is not ranked.
            return cls(replace(empty, unmeasured=1), "–")
        if not is_paired(cost, base) and cost.values != base.values:
            has_zero = not all([*cost.values.values(), *base.values.values()])
            return cls(empty, "zero cost") if has_zero else cls(cls._unpaired(cost, base), "unpaired", bound)
        pairs = {seed: (base.values[seed], own) for seed, own in cost.values.items() if seed in base.values}
        if not pairs or not all(map(all, pairs.values())):
            return cls(empty, "zero cost" if pairs else "no common seed")
        logs = {
            seed: 0.0 if math.isclose(theirs, own, rel_tol=ROUNDING) else math.log(theirs / own)
            for seed, (theirs, own) in pairs.items()
        }
        mean, half_width = mean_and_half_width([*logs.values()])
        total = max(cost.total, base.total, len(cost.values | base.values))
        remark = f"{len(logs)} of {total} seeds" if len(logs) < total else ""
        return cls(replace(cost, mean=mean, half_width=half_width, values=logs), remark, bound)

    @staticmethod
    def _unpaired(cost: Entry, base: Entry) -> Entry:
        """Return the ratio of the geometric means over all seeds of two programs, with Welch's interval."""
        theirs = [*map(math.log, base.values.values())]
        logs = {seed: fmean(theirs) - math.log(own) for seed, own in cost.values.items()}
        half_width = welch_half_width(theirs, [*logs.values()])
        return replace(cost, mean=fmean(logs.values()), half_width=half_width, values=logs)

    @property
    def numbers(self) -> list[float | None]:
        """The speed-up and the ends of its 95% confidence interval."""
        mean, half = self.logs.mean, self.logs.half_width
        if mean is None or half is None:
            return [None if mean is None else math.exp(mean), None, None]
        return [math.exp(mean), math.exp(mean - half), math.exp(mean + half)]

    def record(self, name: str) -> dict[str, float | None]:
        """Return the fields of a CSV file."""
        return dict(zip((name, f"{name}_low", f"{name}_high"), self.numbers, strict=True))

    def text(self, with_interval: bool) -> str:
        """Return a text such as `1.52× (1.10–2.11)`."""
        texts = [f"{each:{'.2f' if each >= 0.1 else '.2g'}}" for each in self.numbers if each is not None]
        if not texts:
            return self.remark
        details = "; ".join(filter(None, ["–".join(texts[1:]) if with_interval else "", self.remark]))
        return f"{self.bound}{texts[0]}×" + (f" ({details})" if details else "")


def speedups(steps: Entry, time: Entry, base_steps: Entry | None, base_time: Entry | None) -> list[Speedup]:
    """Return the speed-ups of `FIELDS`. The last is the product of the other two."""
    base_per_step = _per_step(base_time, base_steps) if base_time and base_steps else None
    return [*map(Speedup.of, (steps, _per_step(time, steps), time), (base_steps, base_per_step, base_time))]


def _per_step(time: Entry, steps: Entry) -> Entry:
    values = {seed: spent / steps.values[seed] if steps.values[seed] else 0.0 for seed, spent in time.values.items()}
    return replace(time, values=values, bound="", is_reached_at_once=False)
