"""The inputs of a saved model for new rows of a table."""

import os
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import pandas
from torch import Tensor

from kuiper.data.arrays import to_float32
from kuiper.data.normalize import Normalize
from kuiper.data.preprocessing import saved_vocabulary
from kuiper.data.table.categories import spellings
from kuiper.data.table.features import check_width, encoder
from kuiper.data.table.samples import text_encoder
from kuiper.data.table.store import Layout, Store
from kuiper.errors import UsageError
from kuiper.files.cells import MISSING, Origin, Table
from kuiper.files.messages import quote, warn
from kuiper.files.table import Columns, read_batches

_AS_TEXT = "pass the file's path, or read it with `pandas.read_csv(path, dtype=str, keep_default_na=False)`"


class Preprocessing:
    """The preprocessing of a saved model. Call it to turn raw rows into the model's inputs.

    Attributes:
        classes: the class names in the order of the model's outputs; empty if the classes have no names.
    """

    def __init__(self, saved: Mapping[str, Any]) -> None:
        self._saved, self._vocabulary = saved, saved_vocabulary(saved)
        self.classes: list[str] = list(saved.get("classes", ()))

    def __call__(self, rows: Any) -> Tensor:
        """Return the inputs for some rows, which need no label.

        Args:
            rows: the path of a table, a pandas DataFrame, or anything that its constructor takes.

        Raises:
            SpecError: a column is missing or a cell is invalid.
            UsageError: the model was not trained on a table, or is pretrained.
        """
        saved = self._saved
        if "text" in saved and self._vocabulary:
            store = _store(rows, Layout(dict(zip(("text", "pair"), saved["text"], strict=False)), {}, {}))
            first, *second = (list(store.texts(role, range(len(store)))) for role in store.layout.texts)
            return text_encoder(self._vocabulary, saved["length"])(first, second[0] if second else None)
        if "features" not in saved:
            remedy = "use the tokenizer of a pretrained model in ps/pretrained, or the values in ps/preprocessing.json"
            raise UsageError(
                "only features and texts of tables can be converted, and not for pretrained models", remedy
            )
        categories = {f"category-{number}": name for number, name in enumerate(saved["categories"])}
        columns = {"features": saved["features"]} if saved["features"] else {}
        store = _store(rows, Layout({}, categories, columns, "fill" in saved), saved["categories"])
        numbers = store.numbers("features")
        check_width(saved, numbers, "rows")
        numbers = np.where(np.isnan(numbers), saved.get("fill", np.nan), numbers)
        scale = Normalize(saved["mean"], saved["std"], unit=1) if "mean" in saved else to_float32
        return encoder(store, numbers, scale, saved["categories"])(np.arange(len(store)))


def _store(rows: Any, layout: Layout, categories: Mapping[str, Sequence[str]] | None = None) -> Store:
    if isinstance(rows, str | os.PathLike):
        wanted = Columns(layout.columns, keeps_empty_rows=True)  # Input i must belong to row i.
        batches: Iterable[Table] = read_batches(Path(rows).expanduser(), wanted)
    else:
        frame = pandas.DataFrame(rows)
        if not len(frame):
            raise UsageError("there are no rows to convert", "give at least one")
        cells = frame.astype(object).where(frame.notna(), None)
        positions = Columns(layout.columns).locate(list(map(str, frame.columns)), "rows")
        columns: dict[str, Any] = {
            name: [cell.tolist() if isinstance(cell, np.ndarray | np.generic) else cell for cell in cells.iloc[:, at]]
            for name, at in positions.items()
        }
        for name in layout.texts.values():
            if not all(isinstance(cell, str) for cell in columns[name]):
                warn("rows", f"{name} has cells that are not text, as pandas makes of 'None' or '007'; {_AS_TEXT}")
        for name, known in (categories or {}).items():
            columns[name] = _as_spelled(columns[name], name, known)
        batches = [Table(Origin("rows", has_lines=False), columns, range(1, len(frame) + 1))]
    return Store(batches, layout, [], "memory")


def _as_spelled(cells: list[Any], column: str, categories: Sequence[str]) -> list[Any]:
    """Turn the numbers of a DataFrame back into categories such as 007. Warn where pandas has lost the spelling."""
    if None in cells and (markers := [name for name in categories if name in MISSING and name not in ("", "?")]):
        warn("rows", f"{column} has missing values, which pandas also makes of the category {markers[0]!r}; {_AS_TEXT}")
    by_number = spellings(categories)
    found = {cell: by_number[cell] for cell in cells if type(cell) in (int, float) and cell in by_number}
    for number, names in found.items():
        if len(names) > 1:
            warn("rows", f"{column} has the number {number}, which pandas makes of each of {quote(names)}; {_AS_TEXT}")
            break
    return [found[cell][0] if type(cell) in (int, float) and len(found.get(cell, ())) == 1 else cell for cell in cells]
