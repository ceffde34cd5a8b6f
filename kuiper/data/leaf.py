"""The JSON files of LEAF (Caldas et al. 2018): users with their samples."""

from __future__ import annotations

from collections.abc import Callable
from itertools import compress
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper.data._scale import as_float32, standardise
from kuiper.data.dataset import Dataset
from kuiper.data.tokens import SPECIAL, UNKNOWN, Vocabulary, padded
from kuiper.errors import SpecError
from kuiper.files.messages import for_key, quote, warn
from kuiper.files.records import read_json
from kuiper.files.text import suffix, visible_files
from kuiper.user_paths import in_full

LETTERS = "\n !\"&'(),-.0123456789:;>?ABCDEFGHIJKLMNOPQRSTUVWXYZ[]abcdefghijklmnopqrstuvwxyz}"
"""The 80 classes of shakespeare, in LEAF's order."""
Inputs = tuple[Tensor, Tensor, int]
"""Of the training and of the test set, and the size of their vocabulary (0: none)."""


def leaf(seed: int, root: str, name: str = "femnist", length: int = 25, words: int = 10_000) -> Dataset:
    """Users and their samples from `root/{train,test}/*.json`, as LEAF's preprocessing writes them; users are clients.

    femnist: handwritten characters, (N, 1, 28, 28) standardised over the training set, 62 classes. shakespeare: 80
    letters as tokens, of which the next one is the class. sent140: the words of a tweet as tokens, 2 classes.
    synthetic: rows of numbers as they are.

    Args:
        seed: unused; the split is that of the files.
        root: absolute or from `~`: processes run in folders of their own.
        name: of LEAF's data set.
        length: tokens of a tweet, of which longer ones are cut.
        words: of the vocabulary of tweets, the most frequent ones of the training set.

    Raises:
        SpecError: a file is missing, damaged, or of another data set; an unknown name; `root` is relative.
    """
    if name not in _READERS:
        raise SpecError(f"dataset.name: {name!r} is not known", f"choose from {', '.join(_READERS)}")
    folder = in_full("root", root)
    convert, classes = _READERS[name]
    number: dict[str, int] = {}
    train, train_y, clients = _read(folder / "train", name, number)
    known = len(number)
    test, test_y, testers = _read(folder / "test", name, number)
    try:
        if name == "shakespeare":
            train_y, test_y = ([LETTERS.index(letter) for letter in y] for y in (train_y, test_y))
        labels = [torch.from_numpy(np.array(y, np.int64)) for y in (train_y, test_y)]
        train_x, test_x, tokens = convert(train, test, length, words)
    except (ValueError, TypeError, LookupError, AttributeError) as error:
        raise SpecError(
            f"dataset.root: {folder} holds no samples of {name}: {error}", f"choose another name: {', '.join(_READERS)}"
        ) from error
    highest = int(max(labels[0].max(), labels[1].max())) + 1
    return Dataset(
        train_x, labels[0], test_x, labels[1], classes=max(classes, highest), tokens=tokens, train_clients=clients,
        test_clients=torch.where(testers < known, testers, -1),
    )  # fmt: skip


def _read(folder: Path, name: str, number: dict[str, int]) -> tuple[list[Any], list[Any], Tensor]:
    """Return x and y of all samples, and the user (N,) of each by `number`, to which new users are added in order."""
    x: list[Any] = []
    y: list[Any] = []
    owners: list[np.ndarray] = []
    files = [file for file in visible_files(folder) if suffix(file) == ".json"] if folder.is_dir() else []
    if not files:
        raise SpecError(f"dataset.root: {folder} has no .json file", "point dataset.root at LEAF's folder data")
    for file in files:
        unknown: list[str] = []
        try:
            with for_key("dataset.root"):
                content = read_json(file)["user_data"]
            for user, samples in content.items():
                if len(samples["x"]) != len(samples["y"]):
                    raise ValueError(f"{user} has {len(samples['x'])} x and {len(samples['y'])} y")
                if name == "shakespeare":
                    samples = _known_letters(user, samples, unknown)
                elif odd := [one for one in samples["y"] if isinstance(one, int | float) and (one < 0 or one % 1)]:
                    raise ValueError(f"{user} has the label {odd[0]}, and classes are integers from 0")
                # Lists of Python's numbers would take eight times the memory.
                x += list(np.array(samples["x"], np.float32)) if name in ("femnist", "synthetic") else samples["x"]
                y += samples["y"]
                owners.append(np.full(len(samples["y"]), number.setdefault(user, len(number))))
        except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
            raise SpecError(
                f"dataset.root: {file} cannot be read: {error}", "let LEAF's preprocess.sh write it again"
            ) from error
        if unknown:
            warn(
                file, f"left out {len(unknown)} samples whose target is not one of LEAF's letters, such as {unknown[0]}"
            )
    if not y:
        raise SpecError(f"dataset.root: {folder} has no samples", "let LEAF's preprocess.sh write it again")
    return x, y, torch.from_numpy(np.concatenate(owners))


def _known_letters(user: str, samples: dict[str, Any], unknown: list[str]) -> dict[str, Any]:
    """Return a user's samples whose target has a class, and describe the others in `unknown`."""
    known = [not isinstance(one, str) or (len(one) == 1 and one in LETTERS) for one in samples["y"]]
    unknown += [f"{quote(one)} of user {quote(user)}" for one, ok in zip(samples["y"], known, strict=True) if not ok]
    return {key: list(compress(samples[key], known)) for key in ("x", "y")}


def _images(train: list[Any], test: list[Any], length: int, words: int) -> Inputs:
    pixels, other = (np.stack(x).reshape(-1, 1, 28, 28) for x in (train, test))
    return *standardise(pixels, other, ("train images", "test images")), 0


def _rows(train: list[Any], test: list[Any], length: int, words: int) -> Inputs:
    return *as_float32(np.stack(train), np.stack(test)), 0


def _letters(train: list[Any], test: list[Any], length: int, words: int) -> Inputs:
    number = {letter: SPECIAL + index for index, letter in enumerate(LETTERS)}
    sets = [[[number.get(letter, UNKNOWN) for letter in text] for text in x] for x in (train, test)]
    longest = max(map(len, sets[0]))
    train_x, test_x = (torch.from_numpy(padded(texts, longest)) for texts in sets)
    return train_x, test_x, SPECIAL + len(LETTERS)


def _tweets(train: list[Any], test: list[Any], length: int, words: int) -> Inputs:
    """A sample is a tweet's id, date, query, user and text."""
    texts, others = ([sample[4] for sample in x] for x in (train, test))
    vocabulary = Vocabulary.of(texts, words)
    train_x, test_x = (torch.from_numpy(padded([vocabulary.encode(one) for one in x], length)) for x in (texts, others))
    return train_x, test_x, vocabulary.size


# name -> (function of the x of both sets, length and words; classes that there are at least)
_READERS: dict[str, tuple[Callable[[list[Any], list[Any], int, int], Inputs], int]] = {
    "femnist": (_images, 62),
    "shakespeare": (_letters, len(LETTERS)),
    "sent140": (_tweets, 2),
    "synthetic": (_rows, 2),
}
