"""The tables of docs/reproductions.md. A row has a result once all its runs have a summary line."""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from math import fsum
from statistics import mean
from typing import Any

from evals.reproductions.results import Line, Study

NOT_RUN = "not run yet"
NAMES = {
    "all_reduce": "all-reduce",
    "elastic_gossip.0.03125": "elastic gossip, p = 1/32",
    "damped.0.9.2": "momentum",
    "damped.beta.0.9.clip.2": "momentum from zero",
    "damped.beta.0.9.clip.2.start.gradient": "momentum",
    "mu2.clip.2": "double momentum",
    "mu2.2": "double momentum",
    "ctma.median": "CTMA",
    "ctma.base.median": "CTMA",
    "ctma.base.median.nnm=true": "CTMA with `nnm: true`",
    "ctma.median.all": "CTMA",
    "ctma.median.nnm=true.all": "CTMA with `nnm: true`",
    "ctma.median.nnm=true": "CTMA with `nnm: true`",
    "ipm.0.5": "ipm",
    "ipm.0.1": "ipm",
    "rfa.8.0.1": "geometric median",
    "centered_clipping.100": "centered clipping, tau = 100",
    "bucketing.2": "buckets of 2",
    "clipped_gossip.1": "clipped gossip",
    "trimmed_mean": "trimmed mean",
    "capped_dirichlet": "Dirichlet 0.5",
    "fedavg.1.10": "FedAvg",
    "scaffold.1.10.samples": "SCAFFOLD",
    "oort.50": "Oort, `blacklist_rounds: 50`",
    "oort.10": "Oort, `blacklist_rounds: 10`",
    "oort": "Oort",
    "oort.pacer_delta.0": "Oort without pacer",
    "oort.alpha.0": "Oort without system term",
}
"""Readable names for the labels of cells."""


def markdown(headings: Sequence[str], *rows: Sequence[str]) -> str:
    """Return a Markdown table."""
    return "\n".join(f"| {' | '.join(row)} |" for row in (headings, ["---"] * len(headings), *rows))


def scores(line: Line) -> list[float]:
    """Return the score of each evaluation, NaN where the run had diverged."""
    return [math.nan if score is None else score for score in line["scores"]]


def spread(values: Sequence[float], digits: int = 2) -> str:
    """Return the mean, and the range if there are several values."""
    within = f" ({min(values):.{digits}f} to {max(values):.{digits}f})" if len(values) > 1 else ""
    return f"{mean(values):.{digits}f}{within}"


def final(lines: Sequence[Line]) -> list[float]:
    """Return each run's last score."""
    return [scores(line)[-1] for line in lines]


def best(lines: Sequence[Line]) -> list[float]:
    """Return each run's best score."""
    return [max(scores(line)) for line in lines]


def last_five(lines: Sequence[Line]) -> list[float]:
    """Return each run's mean over its last five evaluations."""
    return [mean(scores(line)[-5:]) for line in lines]


def average_model(lines: Sequence[Line]) -> list[float]:
    """Return the last score of each run's averaged model."""
    return [line["average_model"] for line in lines]


def best_under_worst_attack(lines: Sequence[Line]) -> list[float]:
    """Return the peak of the test curve averaged over seeds, under the attack with the lowest peak."""
    curves: dict[str, list[list[float]]] = {}
    for line in lines:
        curves.setdefault(str(line["settings"]["attack"]), []).append(scores(line))
    return [min(max(map(mean, zip(*seeds, strict=True))) for seeds in curves.values())]


@dataclass(frozen=True)
class Table:
    """A table with one row per combination of some keys of a study.

    Attributes:
        spec: the study file, relative to evals/.
        keys: key of the study -> its column heading.
        score: the published statistic, of the runs of one row.
        theirs: labels of a row -> the published score, and the largest difference that counts as agreement.
    """

    spec: str
    keys: dict[str, str]
    score: Callable[[Sequence[Line]], list[float]] = final
    theirs: dict[tuple[str, ...], tuple[float, float | None]] = field(default_factory=dict)

    def text(self, study: Study) -> str:
        """Return the table as Markdown."""
        lines, groups = study.lines(), dict[tuple[str, ...], list[Any]]()
        for cell, line in zip(study.cells, lines, strict=True):
            assert cell.cell is not None
            groups.setdefault(tuple(cell.cell.labels[key] for key in self.keys), []).append(
                (cell.job_conf["seed"], line)
            )
        unfinished = not all(lines)
        headings = [*self.keys.values(), *self.headings(), "Seeds", *["Runs done"] * unfinished, "CPU minutes"]
        rows = []
        for labels, runs in groups.items():
            done = [line for _, line in runs if line]
            rows.append([
                *(NAMES.get(label, label) for label in labels),
                *self.results(labels, done if len(done) == len(runs) else [], lines),
                str(len({seed for seed, _ in runs})),
                *[f"{len(done)} of {len(runs)}"] * unfinished,
                f"{fsum(line['cpu_seconds'] for line in done) / 60:.1f}" if done else "",
            ])  # fmt: skip
        return markdown(headings, *rows)

    def headings(self) -> list[str]:
        """Return the headings of the result columns."""
        return ["Theirs", "Ours", "Difference"] if self.theirs else ["Ours"]

    def results(self, labels: tuple[str, ...], lines: Sequence[Line], every: Sequence[Line | None]) -> list[str]:
        """Return the result columns of a row, from its lines (none unless all are there) and those of the study."""
        ours = spread(self.score(lines)) if lines else NOT_RUN
        if not self.theirs:
            return [ours]
        if labels not in self.theirs:
            return ["", ours, ""]
        theirs, tolerance = self.theirs[labels]
        if not lines:
            return [f"{theirs:g}", ours, ""]
        difference = mean(self.score(lines)) - theirs
        verdict = "" if tolerance is None else ", agrees" if abs(difference) <= tolerance else ", **miss**"
        return [f"{theirs:g}", ours, f"{difference:+.2f}{verdict}"]


class TimeToTarget(Table):
    """Rounds and virtual time to the lowest perplexity that every selector reaches with the same seed."""

    def headings(self) -> list[str]:
        return ["Lowest perplexity", "Rounds to target", "Hours to target", "Speed-up"]

    def results(self, labels: tuple[str, ...], lines: Sequence[Line], every: Sequence[Line | None]) -> list[str]:
        if not lines:
            return [NOT_RUN, "", "", ""]
        lowest, done = spread([min(scores(line)) for line in lines], 1), list(filter(None, every))
        if len(done) < len(every):
            return [lowest, "", "", ""]
        rounds, hours, speedups = [], [], []
        for line in lines:
            rivals = [other for other in done if other["settings"]["seed"] == line["settings"]["seed"]]
            target = max(min(scores(other)) for other in rivals)
            random = next(other for other in rivals if other["settings"]["selector"] == "random")
            own, base = (next(i for i, score in enumerate(scores(one)) if score <= target) for one in (line, random))
            rounds.append(line["steps"][own])
            hours.append(line["clock"][own] / 3600)
            speedups.append(random["clock"][base] / line["clock"][own] if own else math.nan)
        return [lowest, spread(rounds, 0), spread(hours), spread(speedups)]


TABLES = {
    "ctma": Table(
        "ctma/paper.yml",
        {
            "attack": "Attack",
            "optimizer.lr": "Learning rate",
            "worker_momentum": "Workers send",
            "pre_aggregator": "Pre-aggregator",
            "aggregator": "Aggregator",
        },
    ),
    "elastic_gossip": Table(
        "elastic_gossip/paper.yml",
        {"algorithm": "Algorithm"},
        final,
        {("all_reduce",): (98.61, 0.3), ("elastic_gossip.0.03125",): (98.61, 0.3)},
    ),
    "shakespeare": TimeToTarget("oort/shakespeare.yml", {"selector": "Selector"}),
    "corrupted": Table("oort/corrupted.yml", {"num_byzantine": "Corrupted clients of 2,000", "selector": "Selector"}),
    "byzfl": Table(
        "byzfl/paper.yml",
        {"partition.byzfl_split.gamma": "gamma", "num_byzantine": "Attackers"},
        best_under_worst_attack,
        {("0", "1"): (87, None), ("0", "4"): (27, None), ("0.33", "1"): (98, 2), ("0.33", "4"): (94, 2)},
    ),
    "bucketing": Table(
        "bucketing/paper.yml",
        {"aggregator": "Aggregator", "pre_aggregator": "Pre-aggregator", "attack": "Attack"},
        last_five,
        {
            ("rfa.8.0.1", "bucketing.2", "sign_flip"): (96.78, 1.5),
            ("rfa.8.0.1", "bucketing.2", "label_flip"): (97.40, 1.5),
            ("rfa.8.0.1", "bucketing.2", "ipm.0.1"): (95.90, 1.5),
            ("centered_clipping.100", "none", "sign_flip"): (97.65, 1.5),
        },
    ),
    "niid_bench": Table(
        "niid_bench/paper.yml",
        {"partition": "Partition", "algorithm": "Algorithm"},
        best,
        {
            ("capped_dirichlet", "fedavg.1.10"): (98.89, 0.3),
            ("capped_dirichlet", "scaffold.1.10.samples"): (99.07, 0.3),
        },
    ),
    "robust_gossip": Table(
        "robust_gossip/paper.yml",
        {"aggregator": "Aggregator"},
        average_model,
        {("clipped_gossip.1",): (93.77, None), ("trimmed_mean",): (86.90, None)},
    ),
}
"""In the order in which the studies run."""
