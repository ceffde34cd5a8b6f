"""Any dataset as four arrays in one file, in the layout of Keras's mnist.npz."""

import logging
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import torch

from kuiper.data._scale import Standardizer, check_float32
from kuiper.data.arrays import ArraySource, held_in_memory, to_float32
from kuiper.data.cache import Entry, array_digest, cached
from kuiper.data.dataset import Dataset
from kuiper.data.normalize import Normalize
from kuiper.data.preprocessing import saved_scaler, scaling_of
from kuiper.data.readers.array_files import read_arrays
from kuiper.data.readers.labels import class_numbers
from kuiper.errors import SpecError
from kuiper.files.user_paths import in_full

_UNLIKE = 30  # times: a training set that is this much brighter than its test set is in other units
_FAR = 100  # deviations from the training set's mean: a test set that lies so far away may be in other units
log = logging.getLogger(__name__)
_Targets = tuple[Sequence[torch.Tensor], dict[str, Any]]
"""The targets of both sets, and the attributes of the Dataset that follow from them."""


def npz(
    seed: int,
    path: str,
    standardise: bool = True,
    channels_last: bool = False,
    augment: Sequence[str] = (),
    *,
    normalize: Mapping[str, Any] | None = None,
    storage: str = "memory",
    _saved: Mapping[str, Any] | None = None,
) -> Dataset:
    """Arrays x_train, y_train, x_test, y_test of a file that `numpy.savez` or `savez_compressed` wrote.

    x: numbers of any type, (N, features), (N, height, width) or (N, channels, height, width). They are
    standardised as they are, in float64, and then converted to float32. y: (N,) or (N, 1); whole
    numbers from 0 (floats and booleans too), the classes being those up to the highest, or names, in their order.

    Args:
        seed: unused; the split is the file's.
        path: of the file, or of a folder with x_train.npy and the three others; absolute or from `~`.
        standardise: give each feature of tables, each channel of images mean 0 and deviation 1 over
            the training set; otherwise values stay as they are.
        channels_last: images are (N, height, width, channels).
        augment: augmentations of each training batch.
        normalize: {mean, std} in the units of x, used instead of the statistics of the training set.
        storage: auto, memory or mmap; see docs/data.md.
        _saved: the preprocessing of the model that the job starts from; its scaling is used.

    Raises:
        SpecError: the file or an array is not there, holds Python objects (they are never unpickled),
            or has another shape or type; a value is not finite, or float32 cannot tell values apart that are not
            standardised; both sets are in different units; `path` is relative; an unknown augmentation.
    """
    return _dataset(_classes, path, standardise, channels_last, augment, normalize, storage, _saved or {})


def npz_numbers(
    seed: int,
    path: str,
    standardise: bool = True,
    channels_last: bool = False,
    augment: Sequence[str] = (),
    *,
    normalize: Mapping[str, Any] | None = None,
    storage: str = "memory",
    _saved: Mapping[str, Any] | None = None,
) -> Dataset:
    """The same arrays with y of numbers, (N,) or (N, k), for the tasks regression and tagging: float32 (N, k).

    Targets stay as they are: the root of the mean squared error is in their unit. Tags are ones and zeros.

    Args:
        seed, path, standardise, channels_last, augment, normalize, storage: as for `npz`.

    Raises:
        SpecError: as for `npz`, and for targets of other shapes or types.
    """
    return _dataset(_numbers, path, standardise, channels_last, augment, normalize, storage, _saved or {})


def _classes(arrays: dict[str, np.ndarray], file: Path) -> _Targets:
    train_y, test_y, classes = class_numbers(arrays["y_train"], arrays["y_test"], file)
    labels = arrays["y_train"]
    names = tuple(map(str, np.unique(labels))) if labels.dtype.kind in "US" else ()
    return (train_y, test_y), {"classes": classes, "names": names}


def _numbers(arrays: dict[str, np.ndarray], file: Path) -> _Targets:
    targets = []
    for key in ("y_train", "y_test"):
        y = arrays[key] if arrays[key].ndim == 2 else arrays[key][..., None]
        if y.dtype.kind not in "buif" or y.ndim != 2 or not y.shape[1]:
            raise SpecError(
                f"{key} of {file} is {arrays[key].dtype} of shape {arrays[key].shape}",
                "make it numbers, (N,) or (N, k); for classes choose dataset npz",
                key="dataset.path",
            )
        targets.append(torch.from_numpy(y.astype(np.float32)))
    return targets, {"classes": targets[0].shape[1]}


def _dataset(
    read_targets: Callable[[dict[str, np.ndarray], Path], _Targets],
    path: str,
    standardise: bool,
    channels_last: bool,
    augment: Sequence[str],
    normalize: Mapping[str, Any] | None,
    storage: str,
    saved: Mapping[str, Any],
) -> Dataset:
    """Read, check and convert the arrays. For large arrays, the checks and statistics are cached."""
    augment, file = tuple(augment), in_full("path", path)
    arrays, state = read_arrays(file, storage)
    inputs = _inputs(arrays, channels_last, file)
    targets, attributes = read_targets(arrays, file)
    (train, test), titles = inputs, (f"x_train of {file}", f"x_test of {file}")
    small = held_in_memory(storage, 4 * (train.size + test.size))
    given = Normalize.parse(normalize, train.shape[1], unit=1)
    if given and max(given.std) < 1 and (size := float(given(train[:64]).abs().mean())) > _UNLIKE:
        log.warning(
            "dataset.normalize gives x_train of %s a mean magnitude of %.3g, because it applies to the array's own "
            "units; for pixels from 0 to 255, multiply mean and std by 255",
            file,
            size,
        )

    def scan(entry: Entry) -> None:
        _check_units(train, test, file)
        if standardise:
            standardizer = Standardizer.checked(train, test, titles)
            standardizer.save(entry)
            _warn_of_units(test, standardizer, file)
        else:
            check_float32(train, test, titles)
        if not small:
            entry.values["contents"] = [array_digest(train), array_digest(test)]

    entry = Entry()
    if given is None and small:
        scan(entry)
    elif given is None:
        entry = cached((file, standardise, train.shape[1:], np.argsort(train.strides)), state, scan)
    convert = given or (saved_scaler(saved, Standardizer.load(entry)) if standardise else to_float32)
    attributes |= {"augment": augment, "_preprocessing": scaling_of(convert)}
    if small:
        return Dataset(convert(train), targets[0], convert(test), targets[1], **attributes)
    for name, x, y in zip(("y_train", "y_test"), inputs, targets, strict=True):
        if y.shape != (shape := (len(x), *targets[0].shape[1:])) or not y.isfinite().all():
            raise SpecError(
                f"{name} of {file} must be finite and of shape {shape}", "correct the array", key="dataset.path"
            )
    contents = entry.values.get("contents", ["", ""])
    train_source, test_source = (ArraySource(inputs[i], targets[i], convert, contents[i]) for i in (0, 1))
    return Dataset.from_sources(train_source, test_source, **attributes)


def _inputs(arrays: dict[str, np.ndarray], channels_last: bool, file: Path) -> tuple[np.ndarray, np.ndarray]:
    """Return the samples of both sets, channels first."""
    train, test = (_samples(key, arrays[key], channels_last, file) for key in ("x_train", "x_test"))
    if not len(train) or not len(test):
        raise SpecError(
            f"{file} has {len(train)} training and {len(test)} test samples: an empty set",
            "give both at least one sample",
            key="dataset.path",
        )
    if train.shape[1:] != test.shape[1:]:
        raise SpecError(
            f"training samples of {file} have shape {train.shape[1:]}, test samples {test.shape[1:]}",
            "prepare both sets in the same way",
            key="dataset.path",
        )
    return train, test


def _samples(key: str, array: np.ndarray, channels_last: bool, file: Path) -> np.ndarray:
    """Return the samples as (n, features) or (n, channels, height, width), in the same type."""
    if array.dtype.kind not in "buif" or array.ndim not in (2, 3, 4) or 0 in array.shape[1:]:
        raise SpecError(
            f"{key} is {array.dtype} of shape {array.shape} in {file}",
            "make it numbers, (N, features), (N, height, width) or (N, channels, height, width)",
            key="dataset.path",
        )
    if array.ndim == 3:
        return array[:, None]
    if array.ndim == 4 and channels_last:
        array = array.transpose(0, 3, 1, 2)
    if array.ndim == 4 and array.shape[1] > 4 and array.shape[2 if channels_last else 3] in (1, 3, 4):
        log.warning(
            "%s of %s is read as images of %d channels, %d x %d; if that is wrong, write dataset.channels_last: %s",
            key,
            file,
            *array.shape[1:],
            str(not channels_last).lower(),
        )
    return array


def _check_units(train: np.ndarray, test: np.ndarray, file: Path) -> None:
    """Refuse sets of which one is in 0..255, say, and the other in 0..1: a model would learn nothing of it.

    Images are compared always, tables where one set has integers and the other fractions.
    """
    if train.ndim == 2 and (train.dtype.kind == "f") == (test.dtype.kind == "f"):
        return
    most = [max(abs(float(array.min())), abs(float(array.max()))) for array in (train, test)]
    if np.isfinite(most).all() and min(most) > 0 and max(most) > _UNLIKE * min(most):
        raise SpecError(
            f"x_train of {file} is {train.dtype} up to {most[0]:g}, x_test {test.dtype} up to {most[1]:g}",
            "bring both to one scale: divide both by the same number",
            key="dataset.path",
        )


def _warn_of_units(test: np.ndarray, standardizer: Standardizer, file: Path) -> None:
    """Tell of a feature or channel whose test samples lie so far off that both sets may be in different units."""
    far_c = torch.zeros(test.shape[1])
    for part in np.array_split(test, min(len(test), 1 + (test.size >> 24))):
        far_c += standardizer(part, f"x_test of {file}").abs().view(*part.shape[:2], -1).mean(2).sum(0) / len(test)
    if float(far_c.max()) > _FAR:
        index = int(far_c.argmax())
        log.warning(
            "%s: %s %d of x_test lies %.3g standard deviations of x_train from its mean; are both in the same units?",
            file,
            "channel" if test.ndim == 4 else "feature",
            index,
            float(far_c[index]),
        )
