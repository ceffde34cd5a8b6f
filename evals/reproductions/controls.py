"""The tables of the runs that look for the cause of a result: the authors' CTMA code, and repeated dropout masks."""

import json
from collections.abc import Callable, Mapping
from statistics import mean, stdev

from evals.reproductions.results import EVALS, Line, Study
from evals.reproductions.tables import NAMES, markdown, spread

CTMA_DIFFERENCES = "ctma/differences.yml"
CTMA_STEP = 294
CTMA_KEYS = {
    "attack": "Attack",
    "optimizer.lr": "Learning rate",
    "worker_momentum": "Workers send",
    "aggregator": "Aggregator",
}


def _lines(name: str) -> list[Line]:
    return [json.loads(text) for text in (EVALS / name).read_text().splitlines()]


def _early(lines: list[Line]) -> str:
    return spread([line["scores"][line["steps"].index(CTMA_STEP)] for line in lines], 1)


def _named(labels: Mapping[str, str]) -> tuple[str, ...]:
    return tuple(NAMES.get(labels[key], labels[key]) for key in CTMA_KEYS)


def ctma_authors() -> str:
    """Return the scores of the authors' code beside those of the same cells of ctma/paper.yml."""
    theirs: dict[tuple[str, ...], list[Line]] = {}
    for line in _lines("ctma/authors.jsonl"):
        theirs.setdefault(_named(line["cell"]), []).append(line)
    ours: dict[tuple[str, ...], list[Line]] = {}
    study = Study(EVALS / "ctma/paper.yml")
    for cell, own in zip(study.cells, study.lines(), strict=True):
        assert cell.cell is not None
        if own and not cell.job_conf["pre_aggregator"]:
            ours.setdefault(_named(cell.cell.labels), []).append(own)
    rows = ([*labels, _early(ours[labels]), _early(lines), str(len(lines))] for labels, lines in theirs.items())
    return markdown([*CTMA_KEYS.values(), "Ours", "Their code", "Its seeds"], *rows)


def ctma_differences() -> str:
    """Return the scores of ctma/differences.yml, and each variant's gain over the defaults with the same seeds."""
    variants: dict[tuple[str, str], list[Line]] = {}
    for line in filter(None, Study(EVALS / CTMA_DIFFERENCES).lines()):
        settings = line["settings"]
        variants.setdefault((settings["worker_momentum.start"], settings["aggregator.ties"]), []).append(line)
    default = {line["settings"]["seed"]: line["scores"][-1] for line in variants["zero", "exact"]}
    rows = []
    for variant, lines in variants.items():
        gains = [line["scores"][-1] - default[line["settings"]["seed"]] for line in lines]
        gain = f"{mean(gains):+.1f} ± {stdev(gains) / len(gains) ** 0.5:.1f}" if any(gains) else ""
        rows.append([*variant, _early(lines), gain, str(len(lines))])
    return markdown(["`damped.start`", "`ctma.ties`", "Ours", "Paired gain ± standard error", "Seeds"], *rows)


def dropout_masks() -> str:
    """Return the last evaluation of the runs of robust_gossip/masks.py."""
    rows, lines = [], _lines("robust_gossip/masks.jsonl")
    for name, repeated in (("fresh", False), ("repeated", True)):
        ends = [line["evaluations"][-1] for line in lines if line["repeated"] == repeated]
        cliques = (spread([end["cliques"][clique] for end in ends], 1) for clique in (0, 1))
        rows.append([name, *cliques, spread([end["train_loss"] for end in ends], 3), str(len(ends))])
    return markdown(["Masks", "First clique", "Second clique", "Training loss", "Seeds"], *rows)


CONTROLS: dict[str, Callable[[], str]] = {
    "ctma_authors": ctma_authors,
    "ctma_differences": ctma_differences,
    "dropout_masks": dropout_masks,
}
