"""Choose the columns that are read from another program's table of results, and give them kuiper's names."""

import re
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

from kuiper._base.score.names import BUILT_IN, BYTES_TO_TARGET, TRAINING, VALIDATION
from kuiper.files.columns import fold
from kuiper.files.messages import FileError, quote

BYTES = "bytes"
COMMON = {prefix + name for prefix in ("", TRAINING, VALIDATION) for name in BUILT_IN}
"""The scores that kuiper's own runs have."""
_WORDS = {
    "acc": "top_1", "accuracy": "top_1", "top1": "top_1", "top5": "top_5", "ppl": "perplexity",
    "acc1": "top_1", "acc5": "top_5", "test": "", "global": "", "percent": "", "metrics": "",
}  # fmt: skip
_SAMPLES = dict.fromkeys(("train", "training"), "training")
_SAMPLES |= dict.fromkeys(("val", "valid", "validation", "eval"), "validation")
_TRAFFIC = re.compile(r"(?:comm[a-z]*|traffic)_(?:bytes|kb|mb|gb)")
_AVERAGES = ("avg", "average", "mean", "epoch")
_TEST = re.compile("test|global|metrics", re.IGNORECASE)
_RESERVED = ("round", "step", "time", "clock", "train_clock", "wall", "score", "worst", "bytes_in", "bytes_out")


class Choice(NamedTuple):
    """The columns to read.

    Attributes:
        metrics: kuiper's name for each column, the score first.
        required: those that must be readable: the named ones, or else the score.
    """

    metrics: dict[str, str]
    required: list[str]


def choose(path: Path, titles: Sequence[str], values: Sequence[str]) -> Choice:
    """Choose the score and the named columns. Columns of kuiper's own scores and of traffic accompany them.

    Args:
        values: names of columns, or kuiper's names for them.

    Raises:
        FileError: it is not clear which column is the score.
    """
    metrics = _metrics(titles)

    def meaning(*names: str) -> list[str]:
        found = [title for title in titles if metrics[title] in names]
        return [title for title in found if _TEST.search(title)] or found

    named: dict[str, str] = {}
    for value in (BYTES if value == BYTES_TO_TARGET else value for value in values):
        title = meaning(value)[0] if len(meaning(value)) == 1 else value
        if title in metrics and title not in named:
            is_free = title in meaning(metrics[title]) and metrics[title] not in named.values()
            named[title] = metrics[title] if is_free else title.capitalize()
    kinds = (meaning(*names, *(VALIDATION + name for name in names)) for names in (["top_1"], ["loss"], BUILT_IN))
    candidates = next(filter(None, kinds), titles)
    scores = candidates if len(candidates) == 1 else [title for title in named if metrics[title] != BYTES]
    if not scores:
        problem = f"has the columns {listed(candidates)}, of which each could be the score"
        remedy = "name one with --value (plot: --y, load: values); if they are methods, write `method,round,accuracy`"
        raise FileError(path, problem, remedy)
    chosen = {title: metrics[title] for title in scores} | named
    for metric in sorted({*COMMON, BYTES}.difference(chosen.values())):
        found = meaning(metric)
        if len(found) == 1 and found[0] not in (*candidates, *chosen):
            chosen[found[0]] = metric
    return Choice(chosen, [*named] if {*named.values()} - {BYTES} else [*scores, *named])


def _metrics(titles: Sequence[str]) -> dict[str, str]:
    """Name all columns. A bare `acc` or `loss` is of training beside a test set's, and `loss` beside validation."""
    metrics = {title: _metric(title) for title in titles}
    tested = {metrics[title] for title in titles if _TEST.search(title)}
    if not {f"{VALIDATION}top_1", f"{VALIDATION}loss"}.isdisjoint(metrics.values()):
        tested.add("loss")
    for title, metric in metrics.items():
        if (
            fold(title) in ("acc", "accuracy", "loss")
            and metric in tested
            and TRAINING + metric not in metrics.values()
        ):
            metrics[title] = TRAINING + metric
    return metrics


def _metric(title: str) -> str:
    """Return kuiper's name for a column: `top_1` for `Test/Acc` or `avg_acc`, `validation_loss` for `val_loss`."""
    spaced = re.sub(r"(?<=[a-z])(?=[A-Z])", " ", title).lower()
    words = re.findall(r"[^\W_]+", re.sub(r"(?:top[\s_-]?|acc(?:uracy)?@)(\d)", r"top\1", spaced))
    if any(re.fullmatch(r"top\d+", word) for word in words):
        words = [word for word in words if word not in ("acc", "accuracy")]
    samples = [_SAMPLES[word] for word in words if word in _SAMPLES]
    rest = [_WORDS.get(word, word) for word in words if word not in _SAMPLES]
    words = list(filter(None, dict.fromkeys([*samples, *rest])))
    plain = "_".join(word for word in words if word not in _AVERAGES)
    metric = plain if plain in COMMON else "_".join(words) or title
    return BYTES if _TRAFFIC.fullmatch(metric) else metric.capitalize() if metric in _RESERVED else metric


def listed(names: Iterable[str]) -> str:
    """Quote the first few names."""
    quoted = [*map(quote, names)]
    return ", ".join(quoted[:8]) + (", ..." if quoted[8:] else "")
