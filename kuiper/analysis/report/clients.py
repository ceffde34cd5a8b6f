"""Clients that took part in the rounds of federated runs, and the spread of scores over nodes."""

from collections import Counter
from collections.abc import Sequence

import numpy as np

from kuiper._base.score.names import NODES, NODES_MEAN
from kuiper.analysis.cells import SEED
from kuiper.analysis.entries import entries, score_named
from kuiper.analysis.report.document import Grid
from kuiper.analysis.runs import Run
from kuiper.analysis.study import Runs, step_events
from kuiper.analysis.units import number

SPREAD = ("worst", "average_model", "consensus_distance")
COUNT = "nodes_scored"
MISSING = ("stragglers", "dropped")


def participation_grid(runs: Runs) -> Grid | None:
    """Return how often clients took part; None where no run selects clients."""
    groups: dict[tuple[str, ...], list[tuple[int, np.ndarray, list[int]]]] = {}
    axes = differing(runs)
    for run in runs:
        found = _participation(run)
        if found is not None and not run.is_excluded:
            groups.setdefault(tuple(runs.cell(run).get(axis, "") for axis in axes), []).append(found)
    if not groups:
        return None
    rows = []
    for key, taken in groups.items():
        counts = np.concatenate([updates for _, updates, _ in taken])
        late = np.sum([missing for _, _, missing in taken], axis=0)
        cells = [
            number(float(np.mean([rounds for rounds, _, _ in taken]))),
            f"{round(np.mean([np.count_nonzero(updates) for _, updates, _ in taken]), 2):.12g} of {len(taken[0][1])}",
            number(counts.mean()),
            " / ".join(f"{value:g}" for value in np.percentile(counts, (0, 50, 100))),
            *(f"{100 * count / max(1, late.sum() + counts.sum()):.3g} %" for count in late),
        ]
        rows.append([*key, *cells])
    header = [*axes, "rounds", "clients that took part", "updates a client", "fewest / median / most", *MISSING]
    caption = (
        "Accepted updates per client over the whole run, averaged over the seeds. "
        "The fewest, median and most are taken over the clients of all seeds."
    )
    return Grid.plain(header, rows, caption, keys=len(axes))


def _participation(run: Run) -> tuple[int, np.ndarray, list[int]] | None:
    """Return the rounds, the updates of each client that counted, (n,), and the numbers of `MISSING` ones."""
    if run.unit != "round" or not run.has_settings:
        return None
    rounds = [event for event in step_events(run) if "clients" in event]
    if not rounds:
        return None
    counted = Counter(client for event in rounds for client in event["clients"])
    updates = np.zeros(max(run.config["conf"]["num_workers"], max(counted, default=-1) + 1), int)
    updates[list(counted)] = list(counted.values())
    return len(rounds), updates, [sum(len(event.get(name) or ()) for event in rounds) for name in MISSING]


def spread_grid(runs: Runs) -> Grid | None:
    """Return the scores of single nodes at the end; None where no evaluation has them."""
    lasts = [run.evaluations[-1] for run in runs if run.evaluations]
    known = dict.fromkeys(name for last in lasts for name in last)
    names = [name for name in known if name in SPREAD or (name.startswith(NODES) and name != COUNT)]
    names = [name for name in names if all(isinstance(last.get(name), int | float) for last in lasts)]
    if names and runs.score.name == "nodes_mean":  # The first column has that mean.
        names = [name for name in names if name != NODES_MEAN + runs.score._averaged]
    if not names:
        return None
    axes = differing(runs)
    scores = [score_named(name, runs.score) for name in dict.fromkeys((runs.score.name, *names))]
    found = [entries(runs, lambda cell: tuple(cell.get(axis, "") for axis in axes), score) for score in scores]
    rows = [[*key, *(one[key].mean_text(score) for score, one in zip(scores, found, strict=True))] for key in found[0]]
    caption = "The last evaluation, node by node: means over the seeds."
    return Grid.plain([*axes, *(score.label for score in scores)], rows, caption, keys=len(axes))


def differing(runs: Runs) -> Sequence[str]:
    """Return the axes with several values, without the seed."""
    return [axis for axis, values in runs.axes.items() if len(values) > 1 and axis != SEED]
