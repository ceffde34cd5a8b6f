"""Any images in a folder per class."""

import logging
import os
import stat
import unicodedata
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import torch

from kuiper.data.dataset import Dataset
from kuiper.data.progress import Progress
from kuiper.data.readers.images import ImageDecoder, Preprocess, image_dataset
from kuiper.data.readers.sample_files import FileSet
from kuiper.errors import SpecError
from kuiper.files.user_paths import in_full

log = logging.getLogger(__name__)

IMAGES = (".jpg", ".jpeg", ".jfif", ".png", ".ppm", ".pgm", ".pbm", ".pnm", ".bmp", ".gif", ".tif", ".tiff", ".webp")
"""Suffixes of the files that are read; image_folder.yaml names them to those who compare hosts."""
_NO_CLASS = ("__MACOSX", "__pycache__", "@eaDir", "lost+found", "$RECYCLE.BIN", "System Volume Information")
_LAYOUT = "point dataset.root at a folder with train/<class>/ and test/<class>/, images in each"


def image_folder(
    seed: int,
    root: str,
    size: int = 32,
    augment: Sequence[str] = (),
    *,
    resize: str = "crop",
    normalize: Mapping[str, Any] | None = None,
    storage: str = "memory",
    preprocess: Preprocess | None = None,
    _saved: Mapping[str, Any] | None = None,
) -> Dataset:
    """Images `root/train/<class>/*` and `root/test/<class>/*`, (N, 3, size, size).

    Classes are numbered in the order of their folders' names below train; hidden folders, and those that systems
    leave behind, are none. An image is turned as its EXIF says, laid on mid-grey where it is transparent,
    converted to RGB, cropped to its central square and resized; channels are then standardised over the training
    set. Grey images of 16 or 32 bits keep their levels.

    Args:
        seed: unused; the split is that of the folders.
        root: absolute or from `~`: processes run in folders of their own.
        size: pixels of a side.
        augment: augmentations of each training batch.
        resize: crop to the central square, or stretch the whole picture.
        normalize: {mean, std} of pixels in [0, 1], used instead of the statistics of the training set.
        storage: auto, memory, mmap or files; see docs/data.md.
        preprocess: a pretrained model's own, which replaces resizing and normalization.
        _saved: the preprocessing of the model that the job starts from; its scaling is used.

    Raises:
        SpecError: a folder is not there or has no images, test has a class that train has not, an
            image cannot be decoded; `root` is relative; an unknown augmentation.
    """
    names, folder = tuple(augment), in_full("root", root)
    decoder = ImageDecoder(size, 3, resize, preprocess)
    train, test = _classes(folder / "train"), _classes(folder / "test")
    unknown = sorted(set(test) - set(train))
    if unknown:
        raise SpecError(
            f"{folder / 'test'} has the class {unknown[0]!r}, which train has not",
            "give both the same class folders",
            key="dataset.root",
        )
    number = {name: index for index, name in enumerate(train)}
    sets = []
    for part, classes in ((folder / "train", train), (folder / "test", test)):
        files, prefix = [file for images in classes.values() for file in images], f"{part}/"
        labels = torch.tensor([number[name] for name, images in classes.items() for _ in images])
        sets.append(FileSet(files, [file.removeprefix(prefix) for file in files], labels, f"image in {part}"))
    return image_dataset(
        folder, sets, decoder, normalize, storage, classes=len(train), augment=names, names=tuple(train),
        train_names=np.array(sets[0].names, object), saved=_saved,
    )  # fmt: skip


def _classes(folder: Path) -> dict[str, list[str]]:
    """Files of each class, by name of the class, all in the order of their names."""
    progress = Progress(f"listing {folder}")
    try:
        found: dict[str, list[str]] = {}
        for name in sorted(filter(_is_class, os.listdir(folder)), key=_spelled):
            if stat.S_ISDIR((folder / name).stat().st_mode):  # a link to nowhere is an error, no class less
                found.setdefault(_composed(name), []).extend(_files(folder / name, progress))
    except OSError as error:
        raise SpecError(f"{folder} cannot be used: {error}", _LAYOUT, key="dataset.root") from error
    classes, others = {}, []
    for name, files in found.items():
        classes[name] = [path for path in files if path.lower().endswith(IMAGES)]
        others += [path for path in files if not path.lower().endswith(IMAGES)]
        if not classes[name]:
            raise SpecError(
                f"{folder / name} has no image (looked for {' '.join(IMAGES)})",
                "put images there, or remove that folder: each one is a class",
                key="dataset.root",
            )
    if not classes:
        raise SpecError(f"{folder} cannot be used: it has no folder of a class", _LAYOUT, key="dataset.root")
    if others:
        log.warning("%s: %d files are no images and are left out, such as %s", folder, len(others), others[0])
    return classes


def _files(folder: Path, progress: Progress) -> list[str]:
    """All files below a folder but hidden ones, in one order everywhere; links are followed, each folder once."""

    def refuse(error: OSError) -> None:
        raise error

    found: list[str] = []
    seen = set()
    for here, folders, names in os.walk(folder, onerror=refuse, followlinks=True):
        real = os.path.realpath(here)
        folders[:] = [] if real in seen else sorted(filter(_is_class, folders))
        if real not in seen:
            found += [f"{here}/{name}" for name in names if _is_class(name)]
        seen.add(real)
        progress.advance(len(names))
    return sorted(found, key=_spelled)


def _composed(name: str) -> str:
    """A name in one spelling: file systems write an accent as a part of its letter, or behind it."""
    return unicodedata.normalize("NFC", name)


def _spelled(path: str) -> tuple[list[str], str]:
    """Order of paths that is the same for both spellings."""
    return _composed(path).split("/"), path


def _is_class(name: str) -> bool:
    return not name.startswith((".", "~$")) and name not in _NO_CLASS
