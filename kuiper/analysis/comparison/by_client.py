"""The table with a column for each client, such as the sites of a cross-silo study."""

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
from kuiper.results.notes import Note
from kuiper.results.seeds import UNMEASURED

CLIENT = "client"
_WEIGHTED = "nodes_weighted_mean"


def request_of_mean(runs: Runs, request: Request) -> Request:
    """Return the request for the last column, the mean over clients.

    Raises:
        UsageError: the request is not for the last evaluation, or the runs lack that metric of each client.
    """
    if request.at != LAST or request.target or request.baseline:
        raise UsageError("only the last evaluation has each client's scores", "leave out at, target and baseline")
    value = request.value_of(runs)
    name = _metric_of(value, runs)
    recorded = [key for run in runs if scores_by_client(run) for key in run.evaluations[-1]]
    means = [key for key in recorded if key.startswith(NODES_MEAN) and not key.endswith("_left_out")]
    known = dict.fromkeys(key.removeprefix(NODES_MEAN) for key in means)
    if name not in known:
        remedy = "score clients with `scores: [nodes]` or `client_holdout: 0.25`, and let the runs finish"
        raise UsageError(f"no run has each client's {name}", f"there are {', '.join(known)}" if known else remedy)
    return replace(request, columns="", value=value if value == _WEIGHTED else NODES_MEAN + name)


def _metric_of(value: str, runs: Runs) -> str:
    """Return the metric of one client, given its name or that of its mean."""
    return runs.score._per_model().name if value in CLIENT_MEANS else value.removeprefix(NODES_MEAN)


def with_clients(mean: Table, runs: Runs, request: Request) -> Table:
    """Return the table of `request_of_mean` with a column for each client before its own."""
    by_run = [scores_by_client(run) for run in runs]
    clients = sorted({client for scores in by_run for client in scores})
    metric, last = _metric_of(mean.value, runs), "weighted mean" if mean.value == _WEIGHTED else "mean"
    cells: dict[Position, Entry] = {}
    for client in clients:
        values = [scores.get(client, {}).get(metric, math.nan) for scores in by_run]
        own = [_with_value(run, mean.value, value) for run, value in zip(runs, values, strict=True)]
        some = runs.having(own, runs.gaps)
        entries = rank(some, mean.arrangement, measure(some, mean.arrangement, request)).entries
        cells |= {(row, str(client)): entry for (row, _), entry in entries.items()}
    cells |= {(row, last): entry for (row, _), entry in mean.cells.items()}
    columns = [*map(str, clients), last]
    arrangement = replace(mean.arrangement, columns=CLIENT, column_parts={column: (column,) for column in columns})
    is_natural = any(run.config["conf"].get("partition", {}).get("_by_client_") for run in runs)
    numbering = Note("other", "Clients are numbered from 0, in the order of their ids in the data.")
    notes = [*mean.notes, numbering] if is_natural else mean.notes
    return replace(mean, columns=CLIENT, column_values=columns, cells=cells, arrangement=arrangement, notes=notes)


def _with_value(run: Run, mean: str, value: float) -> Run:
    """Return a run in whose last evaluation one client's value stands in for the mean."""
    if not run.evaluations:
        return run
    last = run.evaluations[-1] | {mean: UNMEASURED if math.isnan(value) else value}
    return replace(run, evaluations=(*run.evaluations[:-1], last))
