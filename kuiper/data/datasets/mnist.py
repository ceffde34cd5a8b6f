"""MNIST and Fashion-MNIST as two tensors: no loader, no transform per sample.

torchvision fetches the files. It does not read them: its import takes as long as torch's, and 80 MB, in every process.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper.data.arrays import ArraySource
from kuiper.data.dataset import Dataset
from kuiper.data.datasets.download import download_dataset
from kuiper.data.kept import kept
from kuiper.data.normalize import Normalize
from kuiper.data.preprocessing import scaling_of
from kuiper.data.readers.images import Preprocess, preprocessed
from kuiper.data.source import digest_of
from kuiper.errors import SpecError
from kuiper.files.user_paths import data_folder


def mnist(
    seed: int,
    root: str | None = None,
    download: bool = False,
    augment: Sequence[str] = (),
    *,
    normalize: Mapping[str, Any] | None = None,
    preprocess: Preprocess | None = None,
) -> Dataset:
    """Handwritten digits: 60,000 + 10,000 grey images of 28 x 28 pixels, (N, 1, 28, 28), 10 classes.

    Pixels in [0, 1] less .1307, over .3081: the mean and deviation of the training set. 220 MB.

    Args:
        seed: unused; the split is the published one.
        root: the folder that holds `MNIST/raw`; null takes $KUIPER_DATA, and without it
            `~/.cache/kuiper/data`. Absolute or from `~`: processes run in folders of their own.
        download: fetch the files into `root` when they are not there.
        augment: augmentations of each training batch.
        normalize: {mean, std} of pixels in [0, 1], used instead of the published ones.
        preprocess: a pretrained model's own, which replaces normalization.

    Raises:
        SpecError: the files are not there, cannot be fetched or cannot be read; `root` is
            relative; an unknown augmentation.
    """
    return _load("MNIST", 10, data_folder(root), download, tuple(augment), 0.1307, 0.3081, normalize, preprocess)


def fashion_mnist(
    seed: int,
    root: str | None = None,
    download: bool = False,
    augment: Sequence[str] = (),
    *,
    normalize: Mapping[str, Any] | None = None,
    preprocess: Preprocess | None = None,
) -> Dataset:
    """Articles of clothing in MNIST's format (Xiao, Rasul & Vollgraf 2017), and harder: (N, 1, 28, 28).

    Pixels in [0, 1] less .2860, over .3530: the mean and deviation of the training set. 220 MB.

    Args:
        seed: unused; the split is the published one.
        root: the folder that holds `FashionMNIST/raw`; null as for `mnist`.
        download: fetch the files into `root` when they are not there.
        augment: augmentations of each training batch.
        normalize: {mean, std} of pixels in [0, 1], used instead of the published ones.
        preprocess: a pretrained model's own, which replaces normalization.

    Raises:
        SpecError: as for `mnist`.
    """
    return _load("FashionMNIST", 30, data_folder(root), download, tuple(augment), 0.2860, 0.3530, normalize, preprocess)


def _load(
    name: str,
    megabytes: int,
    folder: Path,
    download: bool,
    augment: tuple[str, ...],
    mean: float,
    deviation: float,
    normalize: Mapping[str, Any] | None,
    preprocess: Preprocess | None,
) -> Dataset:
    """`name`: torchvision's, of the class and of the folder."""
    if given := Normalize.parse(normalize, 1):
        mean, deviation = given.mean[0], given.std[0]
    if not all(file.is_file() for train in (True, False) for file in _files(folder, name, train)):
        if not download:
            raise SpecError(
                f"{name} is not in {folder} (looked for {name}/raw/train-images-idx3-ubyte and its three companions)",
                "point dataset.root (or the environment variable KUIPER_DATA) at the folder that holds "
                f"{name}/raw, or set dataset.download=true to fetch {megabytes} MB into it once",
                key="dataset.root",
            )
        download_dataset(name, folder)
    if preprocess is not None:
        pixels = (_read(folder, name, train, 0.0, 1 / 255) for train in (True, False))
        first, second = (
            ArraySource(x.round().byte().numpy(), y, partial(preprocessed, preprocess), digest_of(x), threaded=True)
            for x, y in pixels
        )
        return Dataset.from_sources(first, second, 10, augment=augment)
    train, test = (_read(folder, name, train, mean, deviation) for train in (True, False))
    return Dataset(
        *train, *test, classes=10, augment=augment, _preprocessing=scaling_of(Normalize([mean], [deviation]))
    )


def _files(folder: Path, name: str, train: bool) -> list[Path]:
    part = "train" if train else "t10k"
    return [folder / name / "raw" / f"{part}-{kind}-ubyte" for kind in ("images-idx3", "labels-idx1")]


@kept
def _read(folder: Path, name: str, train: bool, mean: float, deviation: float) -> tuple[Tensor, Tensor]:
    try:
        images, labels = map(_unsigned_bytes, _files(folder, name, train))
    except (OSError, ValueError) as error:
        raise SpecError(
            f"the {name} files in {folder} cannot be read: {error}",
            f"remove that {name} folder and fetch it again with dataset.download=true",
            key="dataset.root",
        ) from error
    # In place after one conversion: arithmetic that mixes uint8 with float is six times slower.
    x = images.unsqueeze(1).float().mul_(1 / (255 * deviation)).sub_(mean / deviation)
    return x, labels.to(torch.int64)


def _unsigned_bytes(path: Path) -> Tensor:
    """Read an IDX file of uint8: two zeros, 8, the number of dimensions, their lengths as big-endian int32, the values.

    Raises:
        OSError, ValueError: it cannot be read, or is none.
    """
    content = np.fromfile(path, np.uint8)
    if content[:3].tolist() != [0, 0, 8] or len(content) < 4 + 4 * content[3]:
        raise ValueError(f"{path.name} does not begin as a file of unsigned bytes does")
    begin = 4 + 4 * int(content[3])
    shape = content[4:begin].view(">i4").tolist()
    return torch.from_numpy(content[begin:].reshape(shape))
