"""CIFAR-10 and CIFAR-100 (Krizhevsky 2009); torchvision fetches the files, as it does MNIST's."""

import hashlib
import logging
import pickle
import time
import zipfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any

import numpy as np

from kuiper.data.arrays import ArraySource, assemble, parsed, to_int64
from kuiper.data.cache import Entry
from kuiper.data.dataset import Dataset
from kuiper.data.datasets.download import download_dataset
from kuiper.data.kept import kept
from kuiper.data.normalize import Normalize
from kuiper.data.preprocessing import scaling_of
from kuiper.data.readers.images import Encoded, ImageDecoder, Preprocess, preprocessed
from kuiper.errors import SpecError
from kuiper.files.user_paths import data_folder

log = logging.getLogger(__name__)

_JPEG = Path("CIFAR10") / "cifar10_jpeg.npz"
# Mean and deviation of each channel over the training set, pixels in [0, 1].
CIFAR10 = (0.4914, 0.4822, 0.4465), (0.2470, 0.2435, 0.2616)
"""Of CIFAR-10, by which other photographs are normalised too."""


@dataclass(frozen=True)
class Published:
    """A data set as it was published: pickles, which are read only where they have the published checksums.

    Attributes:
        name: of torchvision's class.
        train, test: files and their MD5 sums.
        labels: key of the labels.
        scale: mean and deviation of each channel.
    """

    name: str
    folder: str
    train: tuple[tuple[str, str], ...]
    test: tuple[tuple[str, str], ...]
    labels: str
    scale: tuple[Sequence[float], Sequence[float]]


TEN = Published(
    name="CIFAR10",
    folder="cifar-10-batches-py",
    train=(
        ("data_batch_1", "c99cafc152244af753f735de768cd75f"),
        ("data_batch_2", "d4bba439e000b95fd0a9bffe97cbabec"),
        ("data_batch_3", "54ebc095f3ab1f0389bbae665268c751"),
        ("data_batch_4", "634d18415352ddfa80567beed471001a"),
        ("data_batch_5", "482c414d41f54cd18b22e5b47cb7c3cb"),
    ),
    test=(("test_batch", "40351d587109b95175f43aff81a1287e"),),
    labels="labels",
    scale=CIFAR10,
)
HUNDRED = Published(
    name="CIFAR100",
    folder="cifar-100-python",
    train=(("train", "16019d7e3df5f24257cddd939b257f8d"),),
    test=(("test", "f0ef6b0ae62326f3e7ffdfab6717acfc"),),
    labels="fine_labels",
    scale=((0.5071, 0.4865, 0.4409), (0.2673, 0.2564, 0.2762)),
)


def cifar10(
    seed: int,
    root: str | None = None,
    download: bool = False,
    augment: Sequence[str] = (),
    *,
    normalize: Mapping[str, Any] | None = None,
    storage: str = "memory",
    preprocess: Preprocess | None = None,
) -> Dataset:
    """50,000 + 10,000 colour photographs of 32 x 32 pixels, (N, 3, 32, 32), 10 classes.

    Each channel is standardised by its mean and deviation over the training set. 740 MB in memory, or 185 MB
    memory-mapped.

    Where the published files are not there and `CIFAR10/cifar10_jpeg.npz` is, that re-encoding is
    read (and the log says so): arrays {train,test}_jpeg, the bytes of all images one after the
    other, {train,test}_offset (n + 1) and {train,test}_label. Decoding takes 7 s of processor time,
    shared by all cores.

    Args:
        seed: unused; the split is the published one.
        root: the folder that holds `cifar-10-batches-py`; null takes $KUIPER_DATA, and without it
            `~/.cache/kuiper/data`. Absolute or from `~`: processes run in folders of their own.
        download: fetch the published files into `root` when they are not there.
        augment: augmentations of each training batch.
        normalize: {mean, std} of pixels in [0, 1], used instead of the published ones.
        storage: auto, memory or mmap; see docs/data.md.
        preprocess: a pretrained model's own, which replaces normalization.

    Raises:
        SpecError: the files are not there, cannot be fetched, cannot be read or are not the published
            ones; `root` is relative; an unknown augmentation.
    """
    given = Normalize.parse(normalize, 3)
    return _dataset(TEN, 10, data_folder(root), download, tuple(augment), given, storage, preprocess)


def cifar100(
    seed: int,
    root: str | None = None,
    download: bool = False,
    augment: Sequence[str] = (),
    *,
    normalize: Mapping[str, Any] | None = None,
    storage: str = "memory",
    preprocess: Preprocess | None = None,
) -> Dataset:
    """As CIFAR-10, with 100 classes of 500 + 100 images each (the fine labels).

    Args:
        seed: unused; the split is the published one.
        root: the folder that holds `cifar-100-python`; null as for `cifar10`.
        download: fetch the files into `root` when they are not there.
        augment: augmentations of each training batch.
        normalize: {mean, std} of pixels in [0, 1], used instead of the published ones.
        storage: auto, memory or mmap; see docs/data.md.
        preprocess: a pretrained model's own, which replaces normalization.

    Raises:
        SpecError: as for `cifar10`.
    """
    given = Normalize.parse(normalize, 3)
    return _dataset(HUNDRED, 100, data_folder(root), download, tuple(augment), given, storage, preprocess)


@kept
def _dataset(
    published: Published,
    classes: int,
    folder: Path,
    download: bool,
    augment: tuple[str, ...],
    normalize: Normalize | None,
    storage: str,
    preprocess: Preprocess | None,
) -> Dataset:
    files = [folder / published.folder / name for name, _ in published.train + published.test]
    is_missing = not all(file.is_file() for file in files)
    if published is TEN and not download and is_missing and (folder / _JPEG).is_file():
        entry = parsed(
            [folder / _JPEG], (folder / _JPEG, ImageDecoder(32)), storage, partial(_read_jpeg, folder / _JPEG)
        )
    elif is_missing and not download:
        also = f" or {_JPEG}" if published is TEN else ""
        raise SpecError(
            f"{published.name} is not in {folder} (looked for {published.folder}{also})",
            "point dataset.root (or the environment variable KUIPER_DATA) at the folder that holds "
            f"{published.folder}, or set dataset.download=true to fetch 170 MB into it once",
            key="dataset.root",
        )
    else:
        if is_missing:
            download_dataset(published.name, folder)
        entry = parsed(files, (folder, published.name), storage, partial(_read, published, folder))
    convert = partial(preprocessed, preprocess) if preprocess else normalize or Normalize(*published.scale)
    train, test = (
        ArraySource(entry[part], to_int64(entry[f"{part}_labels"]), convert, entry.digest(part), bool(preprocess))
        for part in ("train", "test")
    )
    return assemble(train, test, storage, classes, augment=augment, _preprocessing=scaling_of(convert))


def _read(published: Published, folder: Path, entry: Entry) -> None:
    for part, files in (("train", published.train), ("test", published.test)):
        try:
            batches = [_unpickled(folder / published.folder / name, checksum) for name, checksum in files]
        except (OSError, ValueError) as error:
            raise SpecError(
                f"{folder / published.folder} cannot be read: {error}",
                "remove that folder and fetch it again with dataset.download=true",
                key="dataset.root",
            ) from error
        for batch in batches:
            entry.append(part, batch["data"].reshape(-1, 3, 32, 32))
            entry.append(f"{part}_labels", np.array(batch[published.labels]))


def _unpickled(path: Path, checksum: str) -> Any:
    """Return a file's content.

    Raises:
        OSError: it cannot be read.
        ValueError: it is not the published one, and whatever it is stays packed.
    """
    content = path.read_bytes()
    if hashlib.md5(content, usedforsecurity=False).hexdigest() != checksum:
        raise ValueError(f"{path.name} is corrupted: it has not the published checksum")
    return pickle.loads(content, encoding="latin1")


def _read_jpeg(path: Path, entry: Entry) -> None:
    began = time.monotonic()
    try:
        with np.load(path, allow_pickle=False) as arrays:
            for part in ("train", "test"):
                joined, offsets, labels = (arrays[f"{part}_{kind}"] for kind in ("jpeg", "offset", "label"))
                encoded = [
                    Encoded(f"number {i}", joined[slice(*ends)].tobytes()) for i, ends in enumerate(pairwise(offsets))
                ]
                entry.append(part, np.concatenate(list(ImageDecoder(32).whole_pass(encoded))))
                entry.append(f"{part}_labels", labels.astype(np.int64))
    except SpecError as error:
        message = f"{path} cannot be read: {error.message}"
        raise SpecError(message, "copy the file again", key="dataset.root") from error
    except (OSError, ValueError, LookupError, TypeError, zipfile.BadZipFile) as error:
        raise SpecError(f"{path} cannot be read: {error}", "copy the file again", key="dataset.root") from error
    log.warning(
        "read CIFAR-10 from %s, a slightly lossy re-encoding: decoded in %.1f s", path, time.monotonic() - began
    )
