"""An image column of a Hugging Face dataset, decoded as the files of `image_folder` are."""

import importlib
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
from torch import Tensor

from kuiper.data.cache import file_state
from kuiper.data.dataset import Dataset
from kuiper.data.readers.images import Encoded, ImageDecoder, Preprocess, image_dataset
from kuiper.data.readers.sample_files import FileSet
from kuiper.errors import SpecError


class _RowDecoder(ImageDecoder):
    """Decodes images by row number. The rows of the test split follow those of the training split."""

    def __init__(self, splits: Sequence[Any], column: str, size: int, preprocess: Preprocess | None) -> None:
        super().__init__(size, preprocess=preprocess)
        image = importlib.import_module("datasets").Image
        if not all(isinstance(split.features[column], image) for split in splits):
            raise SpecError(
                f"the column {column!r} does not hold images", "cast it to datasets.Image()", key="dataset.image"
            )
        self._train, self._test = (split.with_format("arrow")[:][column] for split in splits)

    def __call__(self, files: Sequence[Any]) -> np.ndarray:
        return super().__call__([self._file(row) for row in files])

    def _file(self, row: int) -> Encoded | str:
        first = len(self._train)
        part, cells, row = ("train", self._train, row) if row < first else ("test", self._test, row - first)
        if (cell := cells[row].as_py()) is None:
            raise SpecError(f"row {row + 1} has no image", "remove the row", key=f"dataset.{part}")
        return Encoded(f"in row {row + 1} of the {part} split", cell["bytes"]) if cell["bytes"] else cell["path"]


def image_column(
    name: str,
    splits: Sequence[Any],
    targets: Sequence[Tensor],
    column: str,
    size: int,
    preprocess: Preprocess | None,
    **arguments: Any,
) -> Dataset:
    """Return the images of a training and a test split.

    Args:
        name: identifies the two splits in the cache.
        arguments: further ones of `image_dataset`.
    """
    sets = []
    for start, title, split, labels in zip((0, len(splits[0])), ("train", "test"), splits, targets, strict=True):
        rows: Any = range(start, start + len(split))
        sets.append(FileSet(rows, (), labels, f"{column} of {title}", ("", file_state(arrow_files(split))[1])))
    return image_dataset(Path(name, column), sets, _RowDecoder(splits, column, size, preprocess), **arguments)


def arrow_files(split: Any) -> list[Path]:
    """Return the files that a split is mapped from."""
    return [Path(each["filename"]) for each in split.cache_files]
