"""Texts of many users, one file for each: blocks of tokens for language models."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import torch
from torch import Tensor

from kuiper.data.dataset import IGNORED, Dataset
from kuiper.data.masking import hide
from kuiper.data.tokens import Tokenizer, Vocabulary, padded
from kuiper.errors import SpecError
from kuiper.files.messages import for_key
from kuiper.files.text import read_text, visible_files
from kuiper.models._shapes import PADDING
from kuiper.user_paths import in_full


def user_texts(
    seed: int,
    root: str,
    predict: str = "masked",
    masked: float = 0.15,
    length: int = 64,
    words: int = 10_000,
    tokenizer: str | None = None,
) -> Dataset:
    """Texts `root/{train,test}/*`, a file for each user, as int64 (N, length) tokens for the task language.

    Oort's layout of Reddit and StackOverflow. The tokens of a file are cut into blocks; the last one is filled up with
    padding, which is no target. Each training file is a client, in the order of their names.

    Args:
        seed: of the job, which keys the hidden tokens of the test set.
        root: absolute or from `~`: processes run in folders of their own.
        predict: masked, tokens that are hidden, other ones in each batch; or next, the token that follows each.
        masked: part of the tokens that is hidden, above 0.
        length: tokens of a block.
        words: of the vocabulary, the most frequent ones of the training set.
        tokenizer: path of a `tokenizer.json`, in place of such a vocabulary; needs the library tokenizers.

    Raises:
        SpecError: a folder has no file, a file is no text, or the tokenizer cannot be used; a path is relative; what to
            predict is unknown.
    """
    if predict not in ("masked", "next"):
        raise SpecError(f"dataset.predict: {predict!r} is not known", "choose masked or next")
    folder = in_full("root", root)
    train, test = _texts(folder / "train"), _texts(folder / "test")
    vocabulary = Vocabulary.of(train, words) if tokenizer is None else Tokenizer(tokenizer)
    shift = int(predict == "next")
    (train_x, train_y, clients), (test_x, test_y, _) = (
        _blocks([np.array(vocabulary.encode(text), np.int32) for text in texts], length, shift)
        for texts in (train, test)
    )
    if not shift:
        test_x, test_y = hide(test_x, test_y, masked, vocabulary.size, seed, 0, 0)
    return Dataset(
        train_x,
        train_y,
        test_x,
        test_y,
        classes=vocabulary.size,
        masked=0.0 if shift else masked,
        train_clients=clients,
    )


def _texts(folder: Path) -> list[str]:
    """Read all files of a folder but hidden ones, in the order of their names."""
    with for_key("dataset.root"):
        texts = [read_text(path, replace=True) for path in visible_files(folder)]
    if not texts:
        raise SpecError(f"dataset.root: {folder} has no file", "put one text file for each user there")
    return texts


def _blocks(users: list[np.ndarray], length: int, shift: int) -> tuple[Tensor, Tensor, Tensor]:
    """Cut the tokens of each user into blocks.

    Args:
        shift: the target of a token is the one so many places behind it.

    Returns:
        inputs and targets, int64 (N, length), and the user (N,) of each block. Users without a target have none.
    """
    inputs, targets, owners = [], [], []
    for user, tokens in enumerate(users):
        for start in range(0, len(tokens) - shift, length):
            inputs.append(tokens[start : start + length])
            targets.append(tokens[start + shift : start + shift + length])
            owners.append(user)
    x, y = padded(inputs, length), padded(targets, length)
    return torch.from_numpy(x), torch.from_numpy(np.where(y == PADDING, IGNORED, y)), torch.tensor(owners)
