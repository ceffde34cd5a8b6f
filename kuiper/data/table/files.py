"""`dataset: table`: a training and a test file in CSV, Parquet or JSON Lines."""

import logging
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

from kuiper.data.dataset import Dataset
from kuiper.data.table.options import Options, numeric_columns
from kuiper.data.table.samples import to_dataset
from kuiper.data.table.store import Store
from kuiper.files import numerals
from kuiper.files.messages import for_key, quote, warn, warnings_to
from kuiper.files.table import Columns, Table, read_batches
from kuiper.files.user_paths import data_folder, expanded
from kuiper.models.pretrained.preprocessor import Preprocessor

log = logging.getLogger(__name__)


def table(
    seed: int,
    train: str,
    test: str,
    root: str | None = None,
    preprocessor: Preprocessor | None = None,
    targets: str = "classes",
    _saved: Mapping[str, Any] | None = None,
    **columns: Any,
) -> Dataset:
    """Read texts or numeric features, with their labels and clients, from two tables.

    Args:
        seed: of the job, which keys masked tokens.
        train, test: the files, absolute or relative to `root`.
        root: absolute or starting with `~`; None is $KUIPER_DATA, or else `~/.cache/kuiper/data`.
        preprocessor: of the job's pretrained model, if it has one.
        targets, columns: see `Options`.
        _saved: the preprocessing of the model that the job starts from.

    Raises:
        SpecError: a file cannot be read, lacks a column or has an invalid cell; the test set has an unknown class.
    """
    options = Options(targets=targets, **columns)._continuing(_saved or {})
    train_file, test_file = (data_folder(root) / expanded(name) for name in (train, test))
    with for_key("dataset.train"):
        _check_header(train_file, options.label)
        layout = options.layout(partial(_other_columns, train_file))
        first = Store(read_batches(train_file, Columns(layout.columns)), layout, [train_file], options.storage)
    with for_key("dataset.test"):
        if options.client:
            without = layout.without_client()
            if options.client not in _first_rows(test_file, Columns(without.columns, optional=[options.client])):
                layout = without
        second = Store(read_batches(test_file, Columns(layout.columns)), layout, [test_file], options.storage)
    return to_dataset(first, second, options, seed, preprocessor, _saved)


def _check_header(file: Path, label: str) -> None:
    """Warn if a label such as '11' matches a cell of what looks like a row of data. pandas numbers columns in order."""
    if numerals.parse(label, ".") is None:
        return
    names = _first_rows(file, Columns(others=True)).columns
    numbers = [number for name in names if (number := numerals.parse(name, ".")) is not None]
    if numbers != sorted(numbers):
        cause = f"its first row looks like data, but is read as the header: label {quote(label)} is a cell of that row"
        warn(file, f"{cause}, not the position of a column; add a row of column names")


def _first_rows(file: Path, columns: Columns) -> Table:
    with warnings_to(log.debug):  # reading the whole file reports them
        return next(read_batches(file, columns, rows=100))


def _other_columns(file: Path, known: list[str]) -> list[str]:
    return numeric_columns(_first_rows(file, Columns(known, others=True)), known)
