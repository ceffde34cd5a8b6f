"""The table with a column for each client, such as the sites of a cross-silo study."""

from __future__ import annotations

import math
from dataclasses import replace

from kuiper._base.score import CLIENT_MEANS
from kuiper._base.score.names import NODES_MEAN
from kuiper.analysis.comparison.arrange import Position
from kuiper.analysis.comparison.measure import measure
from kuiper.analysis.comparison.rank import rank
from kuiper.analysis.comparison.request import Request
from kuiper.analysis.comparison.table import Table
from kuiper.analysis.entries import Entry
from kuiper.analysis.readout import LAST
from kuiper.analysis.runs import Run
from kuiper.analysis.study import Runs, scores_by_client
from kuiper.errors import UsageError
from kuiper.results.seeds import UNMEASURED

CLIENT, MEAN = "client", "mean"


def request_of_mean(runs: Runs, request: Request) -> Request:
    """Return the request for the last column, the mean over clients.

    Raises:
        UsageError: the request is not for the last evaluation, or the runs lack that metric of each client.
    """
    if request.at != LAST or request.target or request.baseline:
        raise UsageError("only the last evaluation has each client's scores", "leave out at, target and baseline")
    if request.value == "nodes_weighted_mean":
        raise UsageError("a table by client ends with the unweighted mean", "leave out the value, or these columns")
    name = request.value_of(runs)
    name = runs.score._per_model().name if name in CLIENT_MEANS else name.removeprefix(NODES_MEAN)
    recorded = [key for run in runs if scores_by_client(run) for key in run.evaluations[-1]]
    means = [key for key in recorded if key.startswith(NODES_MEAN) and not key.endswith("_left_out")]
    known = dict.fromkeys(key.removeprefix(NODES_MEAN) for key in means)
    if name not in known:
        remedy = "score clients with `scores: [nodes]` or `client_holdout: 0.25`, and let the runs finish"
        raise UsageError(f"no run has each client's {name}", f"there are {', '.join(known)}" if known else remedy)
    return replace(request, columns="", value=NODES_MEAN + name)


def with_clients(mean: Table, runs: Runs, request: Request) -> Table:
    """Return the table of `request_of_mean` with a column for each client before its own."""
    by_run = [scores_by_client(run) for run in runs]
    clients = sorted({client for scores in by_run for client in scores})
    cells: dict[Position, Entry] = {}
    for client in clients:
        own = [_with_value(run, mean.value, scores.get(client, {})) for run, scores in zip(runs, by_run, strict=True)]
        some = runs.having(own, runs.gaps)
        entries = rank(some, mean.arrangement, measure(some, mean.arrangement, request)).entries
        cells |= {(row, str(client)): entry for (row, _), entry in entries.items()}
    cells |= {(row, MEAN): entry for (row, _), entry in mean.cells.items()}
    columns = [*map(str, clients), MEAN]
    arrangement = replace(mean.arrangement, columns=CLIENT, column_parts={column: (column,) for column in columns})
    return replace(mean, columns=CLIENT, column_values=columns, cells=cells, arrangement=arrangement)


def _with_value(run: Run, mean: str, scores: dict[str, float]) -> Run:
    """Return a run in whose last evaluation one client's value stands in for the mean."""
    if not run.evaluations:
        return run
    value = scores.get(mean.removeprefix(NODES_MEAN), math.nan)
    last = run.evaluations[-1] | {mean: UNMEASURED if math.isnan(value) else value}
    return replace(run, evaluations=(*run.evaluations[:-1], last))
