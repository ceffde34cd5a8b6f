"""Images of many clients: OpenImage as Oort and FedScale hold it, and FEMNIST as a list of images."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

import numpy as np

from kuiper.data._images import decode, normalised
from kuiper.data._listing import Listing, as_array, by_name, by_number, in_folder, listed, require_memory
from kuiper.data._scale import standardise
from kuiper.data.cifar import CIFAR10
from kuiper.data.dataset import Dataset, as_names
from kuiper.errors import SpecError
from kuiper.files.messages import for_key
from kuiper.files.text import read_lines
from kuiper.user_paths import in_full

_FORM = "ID__TAG.jpg"


def openimage(seed: int, root: str, size: int = 96, augment: Sequence[str] = ("random_flip",)) -> Dataset:
    """Photographs `root/{train,test}/ID__TAG.jpg` with `root/classTags`, or as CSV files list them, (N, 3, size, size).

    Without CSV files (see `femnist`) the classes are the lines of `classTags`; images with any other tag are left out,
    and counted. Clients then come from a `client_map`. Channels are normalised by CIFAR-10's mean and deviation, as
    Oort does. 12 size^2 bytes each are kept in memory, 110 kB at 96 x 96.

    Args:
        seed: unused; the split is that of the folders.
        root: absolute or from `~`: processes run in folders of their own.
        size: pixels of a side.
        augment: augmentations of each training batch.

    Raises:
        SpecError: files are missing, cannot be decoded or do not fit in this machine's memory; `root` is relative.
    """
    names, folder = as_names(augment), in_full("root", root)
    train, test = listed(folder, "train"), listed(folder, "test")
    if train is None or test is None:
        tags = _tags(folder / "classTags")
        train, test = (in_folder(folder / part, ".jpg", _tag_among(tags), _FORM) for part in ("train", "test"))
        train_y, test_y, classes = by_name(train, test, list(tags))
    else:
        train_y, test_y, classes = by_number(train, test)
    pixels_nhwc = _pixels(train, test, size)
    x, first = normalised(pixels_nhwc, *CIFAR10), len(train.files)
    return Dataset(
        x[:first], train_y, x[first:], test_y, classes=len(classes), augment=names, names=classes,
        train_clients=train.client_numbers(), test_clients=test.client_numbers(train),
        train_names=as_array(train.names),
    )  # fmt: skip


def femnist(seed: int, root: str, size: int = 28, augment: Sequence[str] = ()) -> Dataset:
    """Handwritten characters of many writers, grey images (N, 1, size, size) that two CSV files list.

    `root/client_data_mapping/{train,test}.csv` (or `root/{train,test}.csv`) have a header, then lines
    client_id,sample_path,label_name,label_id; paths count from `root` or from `root/{train,test}`. This is FedScale's
    layout, of any images. Each client_id is a client of its own. Pixels are standardised over the training set.

    Args:
        seed: unused; the split is that of the files.
        root: absolute or from `~`: processes run in folders of their own.
        size: pixels of a side.
        augment: augmentations of each training batch.

    Raises:
        SpecError: a file is missing or cannot be read; `root` is relative.
    """
    names, folder = as_names(augment), in_full("root", root)
    train, test = listed(folder, "train"), listed(folder, "test")
    if train is None or test is None:
        raise SpecError(
            f"dataset.root: {folder} has no client_data_mapping/train.csv and test.csv",
            "point dataset.root at the folder that has them; for LEAF's JSON files choose dataset leaf",
        )
    train_y, test_y, classes = by_number(train, test)
    pixels_nchw = _pixels(train, test, size)[..., :1].transpose(0, 3, 1, 2)
    first = len(train.files)
    train_x, test_x = standardise(pixels_nchw[:first], pixels_nchw[first:], ("train images", "test images"))
    return Dataset(
        train_x, train_y, test_x, test_y, classes=len(classes), augment=names, names=classes,
        train_clients=train.client_numbers(), test_clients=test.client_numbers(train),
        train_names=as_array(train.names),
    )  # fmt: skip


def _pixels(train: Listing, test: Listing, size: int) -> np.ndarray:
    """Decode the images of both sets, (n, size, size, 3)."""
    files = [*train.files, *test.files]
    require_memory(len(files), 3 * size**2, "write a smaller dataset.size")
    return decode(files, size)


def _tags(file: Path) -> dict[str, None]:
    """Return the lines of `classTags`, in their order."""
    with for_key("dataset.root"):
        return dict.fromkeys(read_lines(file))


def _tag_among(tags: dict[str, None]) -> Callable[[str], str | None]:
    def tag(stem: str) -> str | None:
        found = stem.partition("__")[2]
        return found if found in tags else None

    return tag
