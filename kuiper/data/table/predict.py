"""The inputs of a saved model for new rows of a table."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

import numpy as np
import pandas
from torch import Tensor

from kuiper.data.arrays import to_float32
from kuiper.data.normalize import Normalize
from kuiper.data.preprocessing import saved_vocabulary
from kuiper.data.table.features import check_width, encoder
from kuiper.data.table.samples import text_encoder
from kuiper.data.table.store import Layout, Store
from kuiper.errors import UsageError
from kuiper.files.cells import Origin, Table
from kuiper.files.table import Columns, read_batches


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
        store = _store(rows, Layout({}, categories, columns, "fill" in saved))
        numbers = store.numbers("features")
        check_width(saved, numbers, "rows")
        numbers = np.where(np.isnan(numbers), saved.get("fill", np.nan), numbers)
        scale = Normalize(saved["mean"], saved["std"], unit=1) if "mean" in saved else to_float32
        return encoder(store, numbers, scale, saved["categories"])(np.arange(len(store)))


def _store(rows: Any, layout: Layout) -> Store:
    if isinstance(rows, str | os.PathLike):
        batches: Iterable[Table] = read_batches(Path(rows).expanduser(), layout._to_read)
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
        batches = [Table(Origin("rows", has_lines=False), columns, range(1, len(frame) + 1))]
    return Store(batches, layout, [], "memory")
