"""Images of many clients: OpenImage as Oort and FedScale hold it, and FEMNIST as a list of images."""

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
from torch import Tensor

from kuiper.data.dataset import Dataset
from kuiper.data.datasets.cifar import CIFAR10
from kuiper.data.readers.images import ImageDecoder, Preprocess, image_dataset
from kuiper.data.readers.listing import Listing, by_name, by_number, in_folder, listed
from kuiper.data.readers.sample_files import FileSet
from kuiper.errors import SpecError
from kuiper.files.messages import for_key
from kuiper.files.text import read_lines
from kuiper.files.user_paths import in_full

_FORM = "ID__TAG.jpg"


def openimage(
    seed: int,
    root: str,
    size: int = 96,
    augment: Sequence[str] = ("random_flip",),
    *,
    resize: str = "crop",
    normalize: Mapping[str, Any] | None = None,
    storage: str = "memory",
    preprocess: Preprocess | None = None,
) -> Dataset:
    """Photographs `root/{train,test}/ID__TAG.jpg` with `root/classTags`, or as CSV files list them, (N, 3, size, size).

    Without CSV files (see `femnist`) the classes are the lines of `classTags`; images with any other tag are left out,
    and counted. Clients then come from a `client_map`. Channels are normalised by CIFAR-10's mean and deviation, as
    Oort does.

    Args:
        seed: unused; the split is that of the folders.
        root: absolute or from `~`: processes run in folders of their own.
        size: pixels of a side.
        augment: augmentations of each training batch.
        resize, normalize, storage, preprocess: as for `image_folder`.

    Raises:
        SpecError: files are missing, cannot be decoded or do not fit in this machine's memory; `root` is relative.
    """
    names, folder = tuple(augment), in_full("root", root)
    train, test = listed(folder, "train"), listed(folder, "test")
    if train is None or test is None:
        with for_key("dataset.root"):
            tags = {tag: tag for tag in read_lines(folder / "classTags")}
        train, test = (
            in_folder(folder / part, ".jpg", lambda stem: tags.get(stem.partition("__")[2]), _FORM)
            for part in ("train", "test")
        )
        labels = by_name(train, test, list(tags))
    else:
        labels = by_number(train, test)
    if normalize is None and preprocess is None:
        normalize = {"mean": CIFAR10[0], "std": CIFAR10[1]}
    return _dataset(train, test, labels, ImageDecoder(size, 3, resize, preprocess), normalize, storage, names)


def femnist(
    seed: int,
    root: str,
    size: int = 28,
    augment: Sequence[str] = (),
    *,
    channels: int = 1,
    resize: str = "crop",
    normalize: Mapping[str, Any] | None = None,
    storage: str = "memory",
    preprocess: Preprocess | None = None,
) -> Dataset:
    """Handwritten characters of many writers, grey images (N, 1, size, size) that two CSV files list.

    `root/client_data_mapping/{train,test}.csv` (or `root/{train,test}.csv`) have a header, then lines
    client_id,sample_path,label_name,label_id; paths count from `root` or from `root/{train,test}`. This is FedScale's
    layout, of any images. Each client_id is a client of its own. Pixels are standardised over the training set.

    Args:
        seed: unused; the split is that of the files.
        root: absolute or from `~`: processes run in folders of their own.
        size: pixels of a side.
        augment: augmentations of each training batch.
        resize, normalize, storage, preprocess: as for `image_folder`.
        channels: 1 for luminance, 3 for RGB.

    Raises:
        SpecError: a file is missing or cannot be read; `root` is relative.
    """
    names, folder = tuple(augment), in_full("root", root)
    train, test = listed(folder, "train"), listed(folder, "test")
    if train is None or test is None:
        raise SpecError(
            f"{folder} has no client_data_mapping/train.csv and test.csv",
            "point dataset.root at the folder that has them; for LEAF's JSON files choose dataset leaf",
            key="dataset.root",
        )
    labels = by_number(train, test)
    return _dataset(train, test, labels, ImageDecoder(size, channels, resize, preprocess), normalize, storage, names)


def _dataset(
    train: Listing,
    test: Listing,
    labels: tuple[Tensor, Tensor, tuple[str, ...]],
    decoder: ImageDecoder,
    normalize: Mapping[str, Any] | None,
    storage: str,
    augment: tuple[str, ...],
) -> Dataset:
    train_y, test_y, classes = labels
    sets = (
        FileSet(train.files, train.names, train_y, "train images"),
        FileSet(test.files, test.names, test_y, "test images"),
    )
    return image_dataset(
        train.folder, sets, decoder, normalize, storage, classes=len(classes), augment=augment, names=classes,
        train_clients=train.client_numbers(), test_clients=test.client_numbers(train),
        train_names=np.array(train.names, object),
    )  # fmt: skip
