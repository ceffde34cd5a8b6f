"""The set-up table: a column for each condition that differs between the rows, and a list of the shared ones."""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from statistics import fmean
from typing import Any, NamedTuple

from kuiper import registry
from kuiper._base.grouping import grouped
from kuiper.analysis.cells import SEED
from kuiper.analysis.clocks import is_uncounted
from kuiper.analysis.comparison.table import Table
from kuiper.analysis.formats import Grid, markdown, side_by_side
from kuiper.analysis.labels import show
from kuiper.analysis.loading import load_chosen
from kuiper.analysis.own_conditions import OWN_CONDITIONS, own_condition_notes
from kuiper.analysis.runs import Run
from kuiper.analysis.study import Runs, notes_on
from kuiper.analysis.tuning import choose
from kuiper.analysis.units import Unit, number
from kuiper.compat.keys import with_defaults
from kuiper.errors import KuiperError, UsageError
from kuiper.results.conditions import NAMES
from kuiper.results.display_names import same_key, same_value
from kuiper.results.notes import ADVICE, Note

SETUP, _UNKNOWN = "setup", "unknown"
_DIGESTS = {"split": "split", "scored": "scored set", "initial_model": "initial model"}
_SCORED_ON = {
    "common": "common test set", "held_out": "each node's held-out samples", "test": "each node's test set",
    "train": "each node's training samples",
}  # fmt: skip
_EXTREMES = {"smallest": min, "largest": max}
_BESIDE_WORKERS = {"momentum": "optimizer momentum"}
_NO_SCRIPTS = "Scripts are left out, because kuiper does not measure their set-up."
_COLUMNS_PER_PAGE = 7
_KEYS = {
    "nodes": "num_workers", "attackers": "num_byzantine", "fine-tuning steps": "fine_tune_steps",
    "gradient clipping": "clip_grad_norm", "learning rate": "lr", "mean batch size": "batch_size",
    "honest nodes per round": "clients_per_round",
}  # fmt: skip
"""The key that sets a condition, where that is not its heading with underscores."""
_WRITTEN = ("dataset", "model", "partition", "nodes", "attackers", "selector", "fine-tuning steps", "gradient clipping")
"""Conditions that are copied from the spec. They need no column if their key is an axis of the table."""
_REPORTS, _FACTOR = "reports before training", "compute factor"
_SAMPLED = ("samples", "steps", "epochs", "batch_size", "nodes", "bytes_in", "bytes_out")
"""Means that depend on the clients that were drawn."""
_SAMPLING_ERROR = 0.05
_NONE = "none"
"""A condition with this text in all rows is left out."""


class SetupTable(Table):
    """The conditions of each configuration. It has no `cells`; `records` has its values."""

    def __init__(self, runs: Runs) -> None:
        on_methods = own_condition_notes(runs, runs.cell, runs.display_names)
        has_scripts = not all(run.has_settings for run in runs)
        runs = _trainings(runs).without_chosen()
        axes = [axis for axis, values in runs.axes.items() if axis != SEED and len(values) > 1]
        rows = _rows(runs, axes)
        means = _means(rows)
        unit = "step" if all(run.unit == "step" and run.conditions["steps"] in (1, None) for run in runs) else "round"
        shared, different = _split(_columns(axes, rows, means, unit))

        keys = [*map(runs.display_names.key, axes)] or [""]
        names = [[*map(runs.display_names.value, axes, row.key)] or ["all runs"] for row in rows]
        super().__init__(",".join(keys), "", [*map(", ".join, names)], [*different], SETUP, runs[0].score)
        others = (note for note in notes_on(runs) if note.level != ADVICE and note.code != OWN_CONDITIONS)
        self.notes = [*_notes(shared), *on_methods, *others]
        scope = "kuiper's own methods" if has_scripts else "all"
        caption = " ".join([*_caption(shared, different, unit, scope), *[_NO_SCRIPTS] * has_scripts])
        self._grid = replace(_grid(keys, names, shared, different, scope), caption=caption)
        self._records = _records(axes, rows, means)

    @property
    def caption(self) -> str:
        return self._grid.caption

    def records(self) -> list[dict[str, Any]]:
        return self._records

    def grid(self) -> Grid:
        return replace(self._grid, notes=self.notes)


def _trainings(runs: Runs) -> Runs:
    """Return the runs without scripts. Raise UsageError if there are no others."""
    if not any(run.has_settings for run in runs):
        raise UsageError(
            "these runs are scripts or other programs', whose set-up kuiper does not measure",
            "tabulate a score instead",
        )
    return runs.having([run for run in runs if run.has_settings], runs.gaps)


class _Row(NamedTuple):
    """One configuration: its values on the axes, its measured runs, and its number of finished seeds."""

    key: tuple[str, ...]
    runs: list[Run]
    seeds: int


def _rows(runs: Runs, axes: Sequence[str]) -> list[_Row]:
    groups = grouped(runs, lambda run: tuple(runs.axis(run, axis) for axis in axes))
    rows = []
    for key in sorted(groups, key=lambda key: [*map(runs.position, axes, key)]):
        finished = _finished(groups[key])
        measured = [run for run in finished if run.conditions["rounds"] is not None]
        rows.append(_Row(key, measured or finished, len(finished)))
    return rows


def _means(rows: Sequence[_Row]) -> list[dict[str, Any]]:
    """Return the conditions of each row over its seeds, with letters for the digests."""
    means = [{name: _over_seeds(name, [run.conditions[name] for run in row.runs]) for name in NAMES} for row in rows]
    for name in _DIGESTS:
        for mean, letter in zip(means, _letters([row.runs for row in rows], name), strict=True):
            mean[name] = letter
    return means


def _records(axes: Sequence[str], rows: Sequence[_Row], means: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    columns = [f"job_conf.{axis}" if axis in NAMES else axis for axis in axes]
    return [dict(zip(columns, row.key, strict=True)) | mean for row, mean in zip(rows, means, strict=True)]


def _columns(
    axes: Sequence[str], rows: Sequence[_Row], means: Sequence[dict[str, Any]], unit: str
) -> dict[str, list[str]]:
    """Return the text of each row under each heading, without the conditions that an axis shows."""
    pooled = _pooled(means)
    units = {name: Unit.of((mean[name] for mean in means), "B") for name in ("bytes_in", "bytes_out")}
    texts = [
        _choices(row.runs[0], axes) | _texts(mean | pooled, row.runs, row.seeds, unit, units)
        for row, mean in zip(rows, means, strict=True)
    ]
    has_worker_momentum = any(each["worker momentum"] != _NONE for each in texts)
    columns = {}
    for name in texts[0]:
        heading = _BESIDE_WORKERS.get(name, name) if has_worker_momentum else name
        column = [each[name] for each in texts]
        if not any(_repeats(name, column, axis, [row.key[at] for row in rows]) for at, axis in enumerate(axes)):
            columns[heading] = column
    return columns


def _pooled(means: Sequence[dict[str, Any]]) -> dict[str, float]:
    """Return one mean for each condition in which the rows differ only by sampling. Whole numbers count as exact."""
    pooled = {}
    for name in _SAMPLED:
        values = [mean[name] for mean in means]
        if None in values or not any(value % 1 for value in values):
            continue
        if max(values) - min(values) <= _SAMPLING_ERROR * max(values):
            pooled[name] = fmean(values)
    return pooled


def _repeats(heading: str, column: Sequence[str], axis: str, values: Sequence[str]) -> bool:
    """Return True if an axis sets a condition, and its values say what the condition's column would say."""
    if axis.rpartition(".")[2] != _KEYS.get(heading, heading.replace(" ", "_")):
        return False
    if heading in _WRITTEN:
        return "." not in axis
    return all(same_value(text.replace(",", "").lower(), value) for text, value in zip(column, values, strict=True))


def _split(columns: dict[str, list[str]]) -> tuple[dict[str, str], dict[str, list[str]]]:
    """Return the conditions that all rows share, and the columns of the others."""
    different = {name: column for name, column in columns.items() if len(set(column)) > 1}
    shared = {name: column[0] for name, column in columns.items() if name not in different and column[0] != _NONE}
    if shared.get(_FACTOR) == "1":
        del shared[_FACTOR]
    return shared, different


def _grid(
    keys: list[str], names: list[list[str]], shared: dict[str, str], different: dict[str, list[str]], scope: str
) -> Grid:
    """Return a column for each condition that differs, and a list of the others; only that list if none differs."""
    known = {name: text for name, text in shared.items() if text != _UNKNOWN and name not in _DIGESTS.values()}
    listing = Grid.plain(("condition", f"shared by {scope}"), known.items(), "")
    if not different:
        return listing
    rows = [[*name, *texts] for name, *texts in zip(names, *different.values(), strict=True)]
    return replace(Grid.plain([*keys, *different], rows, "", len(keys)), listing=listing)


def for_page(grid: Grid) -> Grid:
    """Fit the table to a page: fold a list, and give each method a column if the conditions are too many."""
    if grid.listing is None:
        return side_by_side(grid)
    if len(grid.header) <= max(_COLUMNS_PER_PAGE, 1 + len(grid.rows)):
        return grid
    header, *rows = zip(grid.header, *([text for text, _ in row] for row in grid.rows), strict=True)
    return replace(Grid.plain(header, rows, grid.caption), notes=grid.notes, listing=grid.listing)


def anonymous_setup(name: str, clean: Callable[[str], str]) -> str:
    """Return the table of a job or study as Markdown for an artifact, without the notes, which may name hosts."""
    try:
        runs = choose(load_chosen([name]))[0]
        if not any(run.has_settings for run in runs):
            return f"{_NO_SCRIPTS}\n"
        grid = SetupTable(runs).grid()
    except KuiperError:  # An artifact may hold failed runs.
        return "These runs have no results.\n"

    def cleaned(part: Grid) -> Grid:
        return Grid.plain(part.header, ([clean(text) for text, _ in row] for row in part.rows), part.caption, part.keys)

    return markdown(replace(cleaned(grid), listing=grid.listing and cleaned(grid.listing)))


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


def _choices(run: Run, axes: Sequence[str]) -> dict[str, str]:
    """Return the dataset, the model and the partition, the last two with the numeric parameter that comes first."""
    texts = {}
    for group in ("dataset", "model", "partition"):
        choice = run.config["conf"].get(group) or {}
        texts[group] = run.display_names.value(group, choice.get("_name_", _UNKNOWN))
        name = next((name for name in choice if not name.startswith("_")), "")
        is_axis = any(same_key(axis, f"{group}.{name}") for axis in axes)
        if group != "dataset" and not is_axis and show(choice.get(name))[:1].isdecimal():
            texts[group] += f" ({name} = {show(choice[name])})"
    return texts


def _texts(
    mean: dict[str, Any], row: Sequence[Run], seeds: int, unit: str, units: Mapping[str, Unit]
) -> dict[str, str]:
    """Return the entries of a row by their headings. A few settings that change the score stand beside the rest."""
    conf, buffers = with_defaults(row[0].config["conf"]), row[0].inferred.get("buffers")

    def text(name: str, form: Any = number, zero: str = "0") -> str:
        return _UNKNOWN if mean[name] is None else form(mean[name]) if mean[name] else zero

    def share(value: float) -> str:
        return f"{100 * value:.3g}%"

    def with_function(known: str, key: str, word: str) -> str:
        return f"{known}, {word} {show(conf[key])}" if conf[key] and known != _UNKNOWN else known

    low, high = text("smallest"), text("largest")
    is_averaged = show(conf.get("aggregator")) in ("average", _NONE) and not conf["pre_aggregator"]
    is_defended = mean["rounds_over_f"] is not None and not is_averaged
    has_weights = mean["weighting"] or mean["nodes"] is None
    return {
        "seeds": str(seeds) if seeds == len(row) else f"{seeds} ({len(row)} measured)",
        "nodes": show(conf["num_workers"] or _UNKNOWN),
        "attackers": show(conf["num_byzantine"] or None),
        "selector": show(conf["server_select"] or conf.get("selector")),
        f"{unit}s with more attackers than f": text("rounds_over_f") if is_defended else _NONE,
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
        _FACTOR: _UNKNOWN if any(map(is_uncounted, row)) else number(mean["compute_factor"] or 1),
        _REPORTS: show(registry.exchanges(conf) - 1 or None),
        "mean batch size": text("batch_size"),
        "server training steps": text("server_steps", zero=_NONE),
        "optimizer": text("optimizer", str),
        "momentum": text("momentum", "{:.4g}".format),
        "worker momentum": _worker_momentum(conf.get("worker_momentum")),
        f"optimizer state between {unit}s": text("optimizer_state", str),
        "weight decay": text("weight_decay"),
        "learning rate": " to ".join(dict.fromkeys([text("lr"), text("last_lr")])),
        "gradient clipping": show(conf["clip_grad_norm"]),
        f"received per {unit}": text("bytes_in", units["bytes_in"].text),
        f"sent per {unit}": text("bytes_out", units["bytes_out"].text),
        "tuning candidates": text("candidates"),
    }


def _worker_momentum(choice: Any) -> str:
    """Return the kind of the workers' momentum and its beta, such as "0.9 (damped)"."""
    beta = choice.get("beta") if isinstance(choice, dict) else None
    return show(choice) if beta is None else f"{show(beta)} ({show(choice)})"


def _transform_name(entry: Any) -> str:
    return str(entry.get("_target_", entry) if isinstance(entry, dict) else entry).rpartition(".")[2]


def _caption(shared: Mapping[str, str], different: Collection[str], unit: str, scope: str) -> Iterator[str]:
    yield "Measured set-up, as means over seeds."
    if same := [name for name in _DIGESTS.values() if shared.get(name, _UNKNOWN) != _UNKNOWN]:
        yield f"Identical within each seed{f' for {scope}' * (scope != 'all')}: {', '.join(same)}."
    if any(name in different for name in _DIGESTS.values()):
        yield "Equal letters mean identical samples or weights."
    yield f"Local work is per honest node and {unit}. Samples held: a node's median (range)."
    if _FACTOR in (*shared, *different):
        yield "Compute factor: the simulated time per sample, relative to a plain step."
    if _REPORTS in (*shared, *different):
        yield "The work of reports counts in the time, but not as local work."


def _notes(shared: Mapping[str, str]) -> Iterator[Note]:
    """Yield notes on what the table cannot show."""
    if missing := [name for name, text in shared.items() if text == _UNKNOWN]:
        yield Note("other", f"Unknown: {', '.join(missing)}.")
