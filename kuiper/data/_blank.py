"""Warnings of samples and features that tell a model nothing: they have one value everywhere.

Letters: n samples, c features of a table or channels of images, p pixels.
"""

from __future__ import annotations

import logging

import numpy as np

log = logging.getLogger(__name__)

_BLOCK = 1024  # samples


def warn_of_blanks(name: str, array: np.ndarray, training: bool) -> None:
    """Count pictures without a picture in them and, warn of a training set in which no feature changes.

    Args:
        name: of the array in messages.
        array: (n, features) or (n, channels, height, width).
    """
    if array.ndim == 4:
        warn_of_blank_pictures(name, blank_pictures(array), len(array))
        return
    constant = np.arange(array.shape[1] if training and len(array) > 1 else 0)
    for start in range(0, len(array), _BLOCK):
        if len(constant):
            constant = constant[(array[start : start + _BLOCK, constant] == array[0, constant]).all(0)]
    if len(constant) == array.shape[1]:
        log.warning("%s: every feature has one value in all samples: there is nothing to learn from", name)


def warn_of_blank_pictures(name: str, blank: np.ndarray, total: int) -> None:
    """Log how many of `total` pictures are blank, given their indices."""
    if len(blank):
        message = "%s: %d of %d pictures are blank, all pixels of one colour; the first is number %d"
        log.warning(message, name, len(blank), total, blank[0])


def blank_pictures(array: np.ndarray) -> np.ndarray:
    """Indices of pictures of more than one pixel whose channels each have one value."""
    if array[0, 0].size == 1:
        return np.empty(0, np.int64)
    parts = [array[start : start + _BLOCK] for start in range(0, len(array), _BLOCK)]
    return np.flatnonzero(np.concatenate([(part == part[:, :, :1, :1]).all((1, 2, 3)) for part in parts]))
