"""The figure of labels per node."""

from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

import numpy as np

from kuiper.analysis.report.document import Picture
from kuiper.analysis.runs import Run
from kuiper.analysis.study import Runs
from kuiper.analysis.style import COLOURS, GREY, SIZES, Width
from kuiper.compat.keys import comparable
from kuiper.record.labels import LABELS, read_labels

if TYPE_CHECKING:
    from matplotlib.figure import Figure

SPLIT_BY = (
    "dataset", "partition", "num_workers", "partition_among", "byzantine_data", "validation", "client_holdout",
    "client_test",
)  # fmt: skip
MAX_FIGURES, MAX_TICKS, MAX_LETTERS = 6, 20, 16


def partition_parts(runs: Runs) -> list[Picture | str]:
    """Return a figure for each way in which the runs split their data, drawn from its first run."""
    first: dict[str, tuple[Run, dict[str, Any]]] = {}
    for run in runs:
        split = repr(list(map(comparable(run.config["conf"]).get, SPLIT_BY)))
        if split not in first and run.folder.is_dir() and (labels := read_labels(run.folder / "ps" / LABELS)):
            first[split] = run, labels
    parts: list[Picture | str] = [
        Picture(f"labels-{number}", f"Training samples per node and class in {run.label}.", partial(draw, labels))
        for number, (run, labels) in enumerate(first.values(), 1)
    ]
    if len(parts) > MAX_FIGURES:
        parts[MAX_FIGURES:] = [f"Only {MAX_FIGURES} of {len(parts)} partitions are drawn."]
    return parts


def draw(labels: Mapping[str, Any], width: Width) -> Figure:
    """Draw a rectangle for each node and class, with an area proportional to its number of samples."""
    from matplotlib.figure import Figure
    from matplotlib.patches import PathPatch
    from matplotlib.path import Path

    counts_nc = np.array(labels["counts"])
    figure = Figure(figsize=(SIZES[width].width or 0, 3.2), facecolor="white", layout="constrained")
    axes = figure.subplots()
    halves = 0.47 * np.sqrt(counts_nc[counts_nc > 0] / counts_nc.max())
    corners = np.argwhere(counts_nc)[:, None] + halves[:, None, None] * np.array([(-1, -1), (1, -1), (1, 1), (-1, 1)])
    axes.add_artist(PathPatch(Path.make_compound_path_from_polys(corners), color=COLOURS[0], linewidth=0.2))
    axes.set(xlim=(-0.5, counts_nc.shape[0] - 0.5), ylim=(counts_nc.shape[1] - 0.5, -0.5))
    axes.set_title(f"largest area: {counts_nc.max():,} samples", loc="right", fontsize="medium", color=GREY)
    for axis, key, ticks in ((axes.xaxis, "nodes", MAX_TICKS // 2), (axes.yaxis, "classes", MAX_TICKS)):
        names, total = [str(name) for name in labels[key]], labels[f"all_{key}"]
        places = range(0, len(names), -(-len(names) // ticks))
        axis.set_ticks(places, [names[at][:MAX_LETTERS] + "…" * (len(names[at]) > MAX_LETTERS) for at in places])
        axis.set_label_text(key if len(names) == total else f"{len(names)} of {total:,} {key}")
    return figure
