"""The feature columns of a table as model inputs: imputed and standardized numbers, then one-hot categories."""

import json
import logging
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper.data._scale import Standardizer, check_float32
from kuiper.data.arrays import ArraySource, parsed, to_float32
from kuiper.data.cache import Entry
from kuiper.data.preprocessing import saved_scaler, scaling_of
from kuiper.data.table.categories import codes, distinct
from kuiper.data.table.options import Options
from kuiper.data.table.store import Store
from kuiper.errors import SpecError
from kuiper.files.cells import warn_of_similar
from kuiper.files.messages import quote

log = logging.getLogger(__name__)

_BLOCK = 1 << 22  # values that are imputed at once


def feature_sources(
    stores: tuple[Store, Store], targets: Sequence[Tensor], options: Options, saved: Mapping[str, Any]
) -> tuple[ArraySource, ArraySource, dict[str, Any]]:
    """Return the training samples, the test samples and their preprocessing, which is `saved` or else fitted."""
    train, test = stores
    saved = saved if "features" in saved else {}
    fitted: dict[str, Any] = {"features": list(train.layout.numbers.get("features", ())), "missing": options.missing}
    fitted["categories"] = saved.get("categories") or {
        column: _categories(train, role, column) for role, column in train.layout._categorical.items()
    }
    numbers = matrices(train, test, "features")
    scale: Callable[[np.ndarray], Tensor] = to_float32
    if fitted["features"]:
        check_width(saved, numbers[0], "init_from")
        if not options.features:
            _refuse_row_ids(fitted["features"], numbers[0], list(fitted["categories"]))
        standardise = "mean" in saved if saved else options.standardise
        files, settings = [*train.files, *test.files], (standardise, options.missing, saved.get("fill"))
        entry = parsed(files, (files, train.digest, *settings), options.storage, partial(_scan, numbers, *settings))
        if "fill" in entry:
            numbers, fitted["fill"] = (entry["train"], entry["test"]), entry["fill"].tolist()
        if standardise:
            scale = saved_scaler(saved, Standardizer.load(entry))
    first, second = (
        ArraySource(np.arange(len(store)), y, encoder(store, matrix, scale, fitted["categories"]), store.digest)
        for store, matrix, y in zip(stores, numbers, targets, strict=True)
    )
    return first, second, fitted | scaling_of(scale)


def encoder(
    store: Store, numbers: np.ndarray, scale: Callable[[np.ndarray], Tensor], categories: Mapping[str, Sequence[str]]
) -> Callable[[np.ndarray], Tensor]:
    """Return the function from row numbers to inputs. An unknown category is all zeros, with a warning."""
    coded = []
    for role, column in store.layout._categorical.items():
        coded.append((codes(store, role, categories[column]), np.arange(len(categories[column]))))
        if unknown := np.count_nonzero(coded[-1][0] < 0):
            message = "dataset: %d rows have a value of %s that the model's training set lacks; it is encoded as zeros"
            log.warning(message, unknown, column)

    def encode(rows: np.ndarray) -> Tensor:
        scaled = scale(numbers.take(rows, 0))
        one_hot = [torch.from_numpy(code[rows, None] == positions) for code, positions in coded]
        return torch.cat([scaled, *one_hot], 1) if coded else scaled

    return encode


def matrices(train: Store, test: Store, role: str) -> tuple[np.ndarray, np.ndarray]:
    """Return the numbers of both sets, which must have one width."""
    first, second = train.numbers(role), test.numbers(role)
    if first.shape[1] != second.shape[1]:
        raise SpecError(
            f"a training row has {first.shape[1]} values, a test row {second.shape[1]}",
            "give the lists of both sets one length",
            key=f"dataset.{role}",
        )
    return first, second


def check_width(saved: Mapping[str, Any], numbers: np.ndarray, key: str) -> None:
    """Raise SpecError if columns of lists give another number of features than the saved statistics have."""
    if (width := len(saved.get("mean") or saved.get("fill") or ())) not in (0, numbers.shape[1]):
        message = f"the model takes {width} numbers per row, not {numbers.shape[1]}"
        raise SpecError(message, "use lists of the length that it was trained on", key=key)


def _refuse_row_ids(names: Sequence[str], numbers: np.ndarray, categorical: Sequence[str]) -> None:
    """Raise SpecError if the first or the last feature numbers the rows. Only Parquet records which one is an index."""
    ids = list(dict.fromkeys(names[at] for at in (0, -1) if _numbers_rows(numbers[:, at])))
    inputs = [*names, *categorical]
    if not (ids := ids[: len(inputs) - 1]):  # The only input cannot be left out.
        return
    others = [name for name in inputs if name not in ids]
    without, every = (f"`features: {json.dumps(each, ensure_ascii=False)}`" for each in (others, inputs))
    raise SpecError(
        f"is not written, and the column {quote(ids[0])} looks like a row id, from which a model may read the label",
        f"to leave it out, write {without}; if it is a feature, write {every}",
        key="dataset.features",
    )


def _numbers_rows(column: np.ndarray) -> bool:
    start = column[:1000]
    may_be = len(start) >= 20 and not (start % 1).any() and len(np.unique(start)) == len(start)
    return bool(may_be and np.ptp(column) < 10 * len(column) and np.diff(np.sort(column)).all())


def _categories(train: Store, role: str, column: str) -> list[str]:
    names = distinct(train.values(role))
    warn_of_similar(names, "dataset.categorical", column)
    if len(names) > max(20, len(train) // 2):
        message = "dataset.categorical: %s has %d values in %d rows, such as %s; leave it out if it is an id"
        log.warning(message, column, len(names), len(train), quote(names[-1]))
    return names


def _scan(numbers: Sequence[np.ndarray], standardise: bool, missing: str, fill: Any, entry: Entry) -> None:
    """Impute and check both sets, and store the statistics of the first."""
    first, second = numbers
    if missing != "refuse":
        entry.append("fill", np.array(fill or [_fill(column, missing) for column in first.T]))
        for part, matrix in (("train", first), ("test", second)):
            for block in np.array_split(matrix, 1 + matrix.size // _BLOCK):
                entry.append(part, np.where(np.isnan(block), entry["fill"], block))
        first, second = entry["train"], entry["test"]
    titles = "the training features", "the test features"
    if standardise:
        Standardizer.checked(first, second, titles).save(entry)
    else:
        check_float32(first, second, titles)


def _fill(column: np.ndarray, missing: str) -> float:
    """Return the value for a column's missing cells. A column without any value becomes constant."""
    present = column[~np.isnan(column)]
    if missing == "zero" or not len(present):
        return 0.0
    # Rounding can move the mean of equal values, and standardizing would magnify that difference.
    return float(np.median(present) if missing == "median" else present.mean().clip(present.min(), present.max()))
