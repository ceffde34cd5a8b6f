"""The tables of `report --target --baseline` for the Oort study, from its recorded evaluations."""

import pickle
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import kuiper
from evals.reproductions.results import Line
from evals.reproductions.tables import scores
from kuiper._base.score import Score
from kuiper.analysis.formats import Grid, markdown_text

Groups = Mapping[tuple[str, ...], Sequence[Line]]
PERPLEXITY = Score("perplexity", "perplexity", lower_is_better=True)
TARGETS = 130, 140, 160, 200, 250
NAMES = {"oort.pacer_delta.0": "oort without pacer", "oort.alpha.0": "oort without system term"}


def _write_pickle(folder: Path, selector: str, line: Line) -> Path:
    evaluations = {
        step: {"round": step, "clock": clock, "perplexity": score}
        for step, clock, score in zip(line["steps"], line["clock"], scores(line), strict=True)
    }
    seed, rounds = line["settings"]["seed"], line["settings"]["rounds"]
    conf = {"selector": {"_name_": NAMES.get(selector, selector)}, "seed": seed, "rounds": rounds, "clock": "virtual"}
    path = folder / f"{selector}-{seed}"
    path.write_bytes(pickle.dumps({"format": 1, "score": PERPLEXITY.as_dict(), "config": conf, "perf": evaluations}))
    return path


def _grid(groups: Groups, target: float) -> Grid:
    with tempfile.TemporaryDirectory() as folder:
        paths = [_write_pickle(Path(folder), name, line) for (name,), lines in groups.items() for line in lines]
        return kuiper.table(kuiper.load(*paths), target=target, baseline={"selector": "random"}).grid()


def oort_report(groups: Groups) -> Iterator[Sequence[str]]:
    """Yield the whole table at the hardest target."""
    grid = _grid(groups, TARGETS[0])
    yield grid.flat_header
    yield from ([markdown_text(*entry) for entry in row] for row in grid.rows)


def oort_targets(groups: Groups) -> Iterator[Sequence[str]]:
    """Yield Oort's speed-up in time at each target."""
    yield ["Target perplexity", "Speed-up of Oort"]
    for target in TARGETS:
        row = next(row for row in _grid(groups, target).rows if row[0][0] == "oort")
        yield [str(target), row[-1][0].removesuffix("†")]
