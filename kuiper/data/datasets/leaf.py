"""The JSON files of LEAF (Caldas et al. 2018): users with their samples."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import compress
from pathlib import Path
from typing import Any

import numpy as np
import torch

from kuiper.data._scale import Standardizer, check_float32
from kuiper.data.arrays import ArraySource, assemble, parsed, to_float32, to_int64
from kuiper.data.cache import Entry
from kuiper.data.dataset import Dataset
from kuiper.data.preprocessing import saved_scaler, scaling_of, vocabulary_of
from kuiper.data.progress import Progress
from kuiper.data.tokens import SPECIAL, UNKNOWN, Vocabulary, padded
from kuiper.errors import SpecError
from kuiper.files.messages import for_key, quote, warn
from kuiper.files.records import read_json
from kuiper.files.text import suffix, visible_files
from kuiper.files.user_paths import in_full

LETTERS = "\n !\"&'(),-.0123456789:;>?ABCDEFGHIJKLMNOPQRSTUVWXYZ[]abcdefghijklmnopqrstuvwxyz}"
"""The 80 classes of shakespeare, in LEAF's order."""
Encoder = tuple[Callable[[list[Any]], np.ndarray], int]
"""A function from one user's samples to an array, and the size of the vocabulary (0: none)."""


def leaf(
    seed: int,
    root: str,
    name: str = "femnist",
    length: int = 25,
    words: int = 10_000,
    *,
    storage: str = "memory",
    augment: Sequence[str] = (),
    _saved: Mapping[str, Any] | None = None,
) -> Dataset:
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
        storage: auto, memory or mmap; see docs/data.md.
        augment: augmentations of each training batch of femnist.
        _saved: the preprocessing of the model that the job starts from; its vocabulary or scaling is used.

    Raises:
        SpecError: a file is missing, damaged, or of another data set; `root` is relative.
    """
    folder = in_full("root", root)
    files = {part: _json_files(folder / part) for part in ("train", "test")}
    saved = _saved or {}
    wanted = saved.get("vocabulary", words)
    parse = partial(_parse, files, name, length, wanted)
    try:
        entry = parsed(files["train"] + files["test"], (folder, name, length, wanted), storage, parse)
    except (ValueError, TypeError, LookupError, AttributeError) as error:
        raise SpecError(
            f"{folder} holds no samples of {name}: {error}",
            f"choose another name: {', '.join(_READERS)}",
            key="dataset.root",
        ) from error
    tokens = entry.values["tokens"]
    convert = saved_scaler(saved, Standardizer.load(entry)) if name == "femnist" else to_int64 if tokens else to_float32
    train, test = (
        ArraySource(entry[part], to_int64(entry[f"{part}_y"]), convert, entry.digest(part)) for part in files
    )
    classes = max(_READERS[name][1], int(train.targets.max()) + 1, int(test.targets.max()) + 1)
    clients = {f"{part}_clients": to_int64(entry[f"{part}_clients"]) for part in files}
    encode, fitted = None, scaling_of(convert)
    if name == "sent140":
        vocabulary = Vocabulary(entry.values["words"])
        encode, fitted = _Tweets(vocabulary, length).texts, vocabulary_of(vocabulary)
    return assemble(
        train,
        test,
        storage,
        classes,
        tokens=tokens,
        encode=encode,
        augment=tuple(augment),
        _preprocessing=fitted,
        **clients,
    )


def _json_files(folder: Path) -> list[Path]:
    files = [file for file in visible_files(folder) if suffix(file) == ".json"] if folder.is_dir() else []
    if not files:
        raise SpecError(f"{folder} has no .json file", "point dataset.root at LEAF's folder data", key="dataset.root")
    return files


def _parse(files: dict[str, list[Path]], name: str, length: int, words: int | list[str], entry: Entry) -> None:
    """Store the samples, labels and users of both sets, with one file in memory at a time."""
    training = (sample for _, x, _ in _users(files["train"], name, warns=False) for sample in x)
    encode, entry.values["tokens"] = _READERS[name][0](training, length, words)
    if isinstance(encode, _Tweets):
        entry.values["words"] = encode.vocabulary.words
    number: dict[str, int] = {}
    for part, own in files.items():
        for user, x, y in _users(own, name, warns=True):
            client = number.setdefault(user, len(number)) if part == "train" else number.get(user, -1)
            if y:
                entry.append(part, encode(x))
                entry.append(f"{part}_y", np.array([*map(LETTERS.index, y)] if name == "shakespeare" else y, np.int64))
                entry.append(f"{part}_clients", np.full(len(y), client, np.int32))
        if part not in entry:
            raise SpecError(
                f"{own[0].parent} has no samples", "let LEAF's preprocess.sh write it again", key="dataset.root"
            )
    if name == "femnist":
        Standardizer.checked(entry["train"], entry["test"], ("train images", "test images")).save(entry)
    elif name == "synthetic":
        check_float32(entry["train"], entry["test"], ("x_train", "x_test"))


def _users(files: list[Path], name: str, warns: bool) -> Iterator[tuple[str, list[Any], list[Any]]]:
    """Iterate over users with their x and y."""
    progress = Progress(f"reading {files[0].parent}")
    for file in files:
        unknown: list[str] = []
        try:
            with for_key("dataset.root"):
                document = read_json(file)
            content = document["user_data"]
            if sorted(map(str, document.get("users") or content)) != sorted(content):
                warn(file, "`users` and `user_data` differ in their users; clients follow `user_data`")
            for user, samples in content.items():
                if len(samples["x"]) != len(samples["y"]):
                    raise ValueError(f"{user} has {len(samples['x'])} x and {len(samples['y'])} y")
                if name == "shakespeare":
                    samples = _known_letters(user, samples, unknown)
                elif odd := [one for one in samples["y"] if isinstance(one, int | float) and (one < 0 or one % 1)]:
                    raise ValueError(f"{user} has the label {odd[0]}, and classes are integers from 0")
                x = list(np.array(samples["x"], np.float32)) if name in ("femnist", "synthetic") else samples["x"]
                yield user, x, samples["y"]
                progress.advance(len(x))
        except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
            raise SpecError(
                f"{file} cannot be read: {error}", "let LEAF's preprocess.sh write it again", key="dataset.root"
            ) from error
        if unknown and warns:
            warn(
                file, f"left out {len(unknown)} samples whose target is not one of LEAF's letters, such as {unknown[0]}"
            )


def _known_letters(user: str, samples: dict[str, Any], unknown: list[str]) -> dict[str, Any]:
    """Return a user's samples whose target has a class, and describe the others in `unknown`."""
    known = [not isinstance(one, str) or (len(one) == 1 and one in LETTERS) for one in samples["y"]]
    unknown += [f"{quote(one)} of user {quote(user)}" for one, ok in zip(samples["y"], known, strict=True) if not ok]
    return {key: list(compress(samples[key], known)) for key in ("x", "y")}


def _images(train: Iterator[Any], length: int, words: int) -> Encoder:
    return lambda x: np.stack(x).reshape(len(x), 1, 28, 28), 0


def _rows(train: Iterator[Any], length: int, words: int) -> Encoder:
    return np.stack, 0


def _letters(train: Iterator[Any], length: int, words: int) -> Encoder:
    number = {letter: SPECIAL + index for index, letter in enumerate(LETTERS)}
    longest = max(map(len, train), default=0)

    def encode(texts: list[Any]) -> np.ndarray:
        return padded([[number.get(letter, UNKNOWN) for letter in text] for text in texts], longest).astype(np.uint8)

    return encode, SPECIAL + len(LETTERS)


def _tweets(train: Iterator[Any], length: int, words: int | list[str]) -> Encoder:
    """A sample is a tweet's id, date, query, user and text. `words` are the words themselves, or their number."""
    vocabulary = Vocabulary(words) if isinstance(words, list) else Vocabulary.of((one[4] for one in train), words)
    return _Tweets(vocabulary, length), vocabulary.size


@dataclass(frozen=True)
class _Tweets:
    vocabulary: Vocabulary
    length: int

    def __call__(self, samples: list[Any]) -> np.ndarray:
        return self.texts([sample[4] for sample in samples]).numpy().astype(np.int32)

    def texts(self, texts: list[str]) -> torch.Tensor:
        return torch.from_numpy(padded(list(map(self.vocabulary.encode, texts)), self.length))


# name -> (function of the training samples, length and words; classes that there are at least)
_READERS: dict[str, tuple[Callable[[Iterator[Any], int, Any], Encoder], int]] = {
    "femnist": (_images, 62),
    "shakespeare": (_letters, len(LETTERS)),
    "sent140": (_tweets, 2),
    "synthetic": (_rows, 2),
}
