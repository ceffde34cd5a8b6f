"""The set-up table: a paragraph with the conditions that all rows share, and a column for each that differs."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from statistics import fmean
from typing import Any, NamedTuple

from kuiper.analysis.cells import SEED
from kuiper.analysis.comparison.table import Table
from kuiper.analysis.formats import Grid, markdown
from kuiper.analysis.labels import show
from kuiper.analysis.loading import load_chosen
from kuiper.analysis.runs import Run
from kuiper.analysis.study import Runs, notes_on
from kuiper.analysis.tuning import choose
from kuiper.analysis.units import number, size
from kuiper.compat.keys import with_defaults
from kuiper.errors import KuiperError
from kuiper.results.conditions import NAMES
from kuiper.results.notes import ADVICE

SETUP, _UNKNOWN = "setup", "unknown"
_DIGESTS = {"split": "split", "scored": "scored set", "initial_model": "initial model"}
_SCORED_ON = {
    "common": "common test set", "held_out": "each node's held-out samples", "test": "each node's test set",
    "train": "each node's training samples",
}  # fmt: skip
_EXTREMES = {"smallest": min, "largest": max}
_BESIDE_WORKERS = {"momentum": "optimizer momentum"}
_COLUMNS_PER_PAGE = 7
_NONE = "none"
"""A condition with this text in all rows is left out."""


class Setup(NamedTuple):
    """The set-up of some runs.

    Attributes:
        shown: `by_method`, or a list of the shared conditions if none differs.
        by_method: a row for each method, and a column for each condition that differs.
        records: the conditions of each method in full precision.
    """

    shown: Grid
    by_method: Grid
    records: list[dict[str, Any]]


class SetupTable(Table):
    """The conditions of each configuration. It has no `cells`; `records` has its values."""

    def __init__(self, runs: Runs) -> None:
        self._setup = setup_table(choose(runs)[0])
        header, keys = self._setup.by_method.header, self._setup.by_method.keys
        names = [", ".join(text for text, _ in row[:keys]) for row in self._setup.by_method.rows]
        super().__init__(",".join(header[:keys]), "", names, [*header[keys:]], SETUP, runs[0].score)
        self.notes = [*self._setup.shown.notes]

    @property
    def caption(self) -> str:
        return self._setup.shown.caption

    def records(self) -> list[dict[str, Any]]:
        return self._setup.records

    def grid(self) -> Grid:
        return self._setup.shown


def setup_table(runs: Runs) -> Setup:
    """Return the set-up of some runs."""
    runs = runs.without_chosen()
    axes, names = [axis for axis, values in runs.axes.items() if axis != SEED and values[1:]], runs.display_names
    rows: dict[tuple[str, ...], list[Run]] = {}
    for run in runs:
        rows.setdefault(tuple(runs.axis(run, axis) for axis in axes), []).append(run)
    finished = {key: _finished(rows[key]) for key in sorted(rows, key=lambda key: [*map(runs.position, axes, key)])}
    rows = {key: [run for run in row if run.conditions["rounds"] is not None] or row for key, row in finished.items()}
    means = [
        {name: _over_seeds(name, [run.conditions[name] for run in row]) for name in NAMES} for row in rows.values()
    ]
    for name in _DIGESTS:
        for mean, letter in zip(means, _letters(list(rows.values()), name), strict=True):
            mean[name] = letter

    unit = "step" if all(run.unit == "step" and run.conditions["steps"] in (1, None) for run in runs) else "round"
    texts = [_texts(mean, rows[key], len(finished[key]), unit) for mean, key in zip(means, rows, strict=True)]
    if any(each["worker momentum"] != _NONE for each in texts):
        texts = [{_BESIDE_WORKERS.get(name, name): text for name, text in each.items()} for each in texts]
    different = [name for name in texts[0] if len({each[name] for each in texts}) > 1]
    shared = {name: text for name, text in texts[0].items() if name not in different and text != _NONE}
    keys = [[*map(names.value, axes, key)] or ["all runs"] for key in rows]
    cells = [[*key, *(each[name] for name in different)] for key, each in zip(keys, texts, strict=True)]
    grid = Grid(
        header=[*([*map(names.key, axes)] or [""]), *different],
        rows=[[(text, False) for text in row] for row in cells],
        caption=" ".join(_caption(shared, different, unit)),
        notes=[note for note in notes_on(runs) if note.level != ADVICE],
        keys=len(keys[0]),
    )
    columns = [f"job_conf.{axis}" if axis in NAMES else axis for axis in axes]
    records = [dict(zip(columns, key, strict=True)) | mean for key, mean in zip(rows, means, strict=True)]
    return Setup(grid if different else replace(_listed(shared, unit), notes=grid.notes), grid, records)


def _listed(shared: dict[str, str], unit: str) -> Grid:
    """Return a table with a row for each known condition, all of which the runs share."""
    known = {name: text for name, text in shared.items() if text != _UNKNOWN and name not in _DIGESTS.values()}
    others = {name: text for name, text in shared.items() if name not in known}
    return Grid.plain(["condition", "shared by all"], known.items(), " ".join(_caption(others, (), unit)))


def for_page(grid: Grid) -> Grid:
    """Return the table with a column per method if it has more conditions than a page has room for."""
    if len(grid.header) <= max(_COLUMNS_PER_PAGE, 1 + len(grid.rows)):
        return grid
    header, *rows = zip(grid.header, *([text for text, _ in row] for row in grid.rows), strict=True)
    return replace(Grid.plain(header, rows, grid.caption), notes=grid.notes)


def anonymous_setup(name: str, clean: Callable[[str], str]) -> str:
    """Return the table of a job or study as Markdown for an artifact, without the notes, which may name hosts."""
    try:
        grid = setup_table(choose(load_chosen([name]))[0]).shown
    except KuiperError:  # An artifact may hold failed runs.
        return "These runs have no results.\n"
    rows = ([clean(text) for text, _ in row] for row in grid.rows)
    return markdown(Grid.plain(grid.header, rows, grid.caption, grid.keys))


def _finished(runs: list[Run]) -> list[Run]:
    """Return the runs that have finished, or all if none has."""
    return [run for run in runs if run.state in ("SUCCEEDED", "")] or runs


def _over_seeds(name: str, values: Sequence[Any]) -> Any:
    if None in values:
        return None
    if len(distinct := dict.fromkeys(values)) == 1:
        return values[0]
    if name in _EXTREMES:
        return _EXTREMES[name](values)
    return " or ".join(distinct) if isinstance(values[0], str) else fmean(values)


def _letters(rows: Sequence[Sequence[Run]], name: str) -> Iterator[str | None]:
    """Yield a letter for each row's digests. Rows have the same letter if they agree on all seeds that both have."""
    kinds: list[dict[int, str]] = []

    def agree(one: dict[int, str], other: dict[int, str]) -> bool:
        seeds = one.keys() & other.keys()
        return all(one[seed] == other[seed] for seed in seeds) if seeds else {*one.values()} == {*other.values()}

    for row in rows:
        own = {run.config["conf"].get("seed"): run.conditions[name] for run in row}
        if None in own.values() or (name == "scored" and any(run.conditions["scored_samples"] is None for run in row)):
            yield None
            continue
        index = next((index for index, kind in enumerate(kinds) if agree(kind, own)), len(kinds))
        kinds += [own] if index == len(kinds) else []
        yield chr(ord("A") + index % 26) + str(index // 26 or "")


def _texts(mean: dict[str, Any], row: Sequence[Run], seeds: int, unit: str) -> dict[str, str]:
    """Return the entries of a row by their headings. A few settings that change the score stand beside the rest."""
    conf, buffers = with_defaults(row[0].config["conf"]), row[0].inferred.get("buffers")

    def text(name: str, form: Any = number, zero: str = "0") -> str:
        return _UNKNOWN if mean[name] is None else form(mean[name]) if mean[name] else zero

    def share(value: float) -> str:
        return f"{100 * value:.3g}%"

    def with_function(known: str, key: str, word: str) -> str:
        return f"{known}, {word} {show(conf[key])}" if conf[key] and known != _UNKNOWN else known

    low, high = text("smallest"), text("largest")
    has_weights = mean["weighting"] or mean["nodes"] is None
    return {
        "seeds": str(seeds) if seeds == len(row) else f"{seeds} ({len(row)} measured)",
        "nodes": show(conf["num_workers"] or _UNKNOWN),
        "attackers": show(conf["num_byzantine"] or None),
        **{heading: text(name, str) for name, heading in _DIGESTS.items()},
        "samples held": low if low == high else f"{text('median')} ({low} to {high})",
        "share of main class": text("main_class", share),
        "label noise": text("label_noise", lambda value: f"{share(value)} at {text('noisy_nodes')} nodes", _NONE),
        "augmentation": "+".join(map(_transform_name, conf["dataset"].get("augment") or ())) or _NONE,
        "scored on": with_function(text("scored_on", lambda kind: _SCORED_ON.get(kind, kind)), "evaluate", "by"),
        "scored samples": text("scored_samples"),
        "fine-tuning steps": show(conf["fine_tune_steps"] or None),
        **{f"{kind} parameters": text(kind, zero=_NONE) for kind in ("trained", "private", "frozen")},
        "BatchNorm statistics": buffers.value if buffers and buffers.matters else _NONE,
        f"{unit}s": text("rounds"),
        f"honest nodes per {unit}": text("nodes"),
        "weighting": with_function(text("weighting", str), "server_update", "then") if has_weights else _NONE,
        "utility": text("utility", str),
        **{f"local {name}": text(name) for name in ("samples", "steps", "epochs")},
        "mean batch size": text("batch_size"),
        "server training steps": text("server_steps", zero=_NONE),
        "optimizer": text("optimizer", str),
        "momentum": text("momentum", "{:.4g}".format),
        "worker momentum": _worker_momentum(conf.get("worker_momentum")),
        f"optimizer state between {unit}s": text("optimizer_state", str),
        "weight decay": text("weight_decay"),
        "learning rate": " to ".join(dict.fromkeys([text("lr"), text("last_lr")])),
        "gradient clipping": show(conf["clip_grad_norm"]),
        f"received per {unit}": text("bytes_in", size),
        f"sent per {unit}": text("bytes_out", size),
        "tuning candidates": text("candidates"),
    }


def _worker_momentum(choice: Any) -> str:
    """Return the kind of the workers' momentum and its beta, such as "0.9 (damped)"."""
    beta = choice.get("beta") if isinstance(choice, dict) else None
    return show(choice) if beta is None else f"{show(beta)} ({show(choice)})"


def _transform_name(entry: Any) -> str:
    return str(entry.get("_target_", entry) if isinstance(entry, dict) else entry).rpartition(".")[2]


def _caption(shared: dict[str, str], different: Sequence[str], unit: str) -> Iterator[str]:
    yield "Measured set-up, as means over seeds."
    if same := [name for name in _DIGESTS.values() if shared.get(name, _UNKNOWN) != _UNKNOWN]:
        yield f"Identical within each seed: {', '.join(same)}."
    if known := [f"{name} = {text}" for name, text in shared.items() if text != _UNKNOWN and name not in same]:
        yield f"Shared by all: {'; '.join(known)}."
    if missing := [name for name, text in shared.items() if text == _UNKNOWN]:
        yield f"Unknown: {', '.join(missing)}."
    if any(name in different for name in _DIGESTS.values()):
        yield "Equal letters mean identical samples or weights within each seed."
    yield (
        f"Local work is what one honest node does in one {unit}. It does not count samples that a method adds to a "
        "batch. Samples held is the median size of a node's training set, with any range over nodes and seeds in "
        "parentheses. The main class is a node's most frequent class, and its share is the median over nodes. "
        "Traffic is measured at the server, or summed over all peers."
    )
