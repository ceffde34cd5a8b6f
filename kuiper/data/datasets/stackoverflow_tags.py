"""Questions of StackOverflow and their tags, in the HDF5 files of TensorFlow Federated."""

import importlib
import logging
import pickle
from collections import Counter
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import Any

import numpy as np

from kuiper.data.arrays import assemble, parsed, to_float32, to_int64
from kuiper.data.cache import Entry
from kuiper.data.dataset import Dataset
from kuiper.data.progress import Progress
from kuiper.data.source import Batch, Source, digest_of
from kuiper.data.tokens import SPECIAL, padded
from kuiper.errors import SpecError
from kuiper.files import plain_pickle
from kuiper.files.user_paths import in_full

log = logging.getLogger(__name__)

_FILE = "stackoverflow_{}.h5"
Post = tuple[int, list[str], list[str]]
"""Number of the client, words of text and title, tags."""


def stackoverflow_tags(
    seed: int, root: str, words: int = 10_000, tags: int = 500, length: int = 256, *, storage: str = "memory"
) -> Dataset:
    """Posts of `root/stackoverflow_{train,test}.h5` for task tagging: tokens (N, length) and ones (N, tags).

    A file has examples/CLIENT/{tags,tokens,title}; tags are parted by |. A post's words are those of its text and title
    that are in the vocabulary. Model `bag_of_words` takes their mean one-hot vector, as Oort does; one vector of 10,000
    numbers for each post would take forty times the memory. Posts without a known word or tag are left out and counted.

    Args:
        seed: unused; the split is that of the files.
        root: absolute or from `~`: processes run in folders of their own. Where it has `vocab_tokens.txt` or
            `vocab_tags.txt`, pickled lists as Oort's, these are the vocabularies; without them the most frequent ones.
        words, tags: sizes of the vocabularies.
        length: words of a post; longer ones are cut, and counted.
        storage: auto, memory or mmap; see docs/data.md.

    Raises:
        SpecError: the library h5py is not installed, or a file is missing or has another layout; `root` is relative.
    """
    folder = in_full("root", root)
    files = {part: folder / _FILE.format(part) for part in ("train", "test")}
    lists = folder / "vocab_tokens.txt", folder / "vocab_tags.txt"

    def parse(entry: Entry) -> None:
        word_numbers = _vocabulary(lists[0], words, (post[1] for post in _posts(files["train"])))
        tag_numbers = _vocabulary(lists[1], tags, (post[2] for post in _posts(files["train"])))
        entry.values |= {"tokens": SPECIAL + len(word_numbers), "tags": list(tag_numbers)}
        entry.values["words"] = list(word_numbers)
        for part, file in files.items():
            _encode(_posts(file), word_numbers, tag_numbers, length, part, entry)

    entry = parsed(
        [*files.values(), *filter(Path.exists, lists)], (files["train"], words, tags, length), storage, parse
    )
    names = tuple(entry.values["tags"])
    return assemble(
        _Posts(entry, "train", length), _Posts(entry, "test", length), storage, len(names), names=names,
        tokens=entry.values["tokens"], train_clients=to_int64(entry["train_clients"]),
        _preprocessing={"vocabulary": entry.values["words"]},
    )  # fmt: skip


class _Posts(Source):
    """Posts stored without padding, with one bit per tag."""

    independent = True

    def __init__(self, entry: Entry, part: str, length: int) -> None:
        self.entry, self.length = entry, length
        self.arrays = [f"{part}_{name}" for name in ("tokens", "offsets", "tags")]

    def __len__(self) -> int:
        return len(self.entry[self.arrays[2]])

    def take(self, indices: np.ndarray, key: int = 0) -> Batch:
        tokens, offsets, tags = (self.entry[name] for name in self.arrays)
        x = padded([tokens[offsets[index] : offsets[index + 1]] for index in indices], self.length)
        return to_int64(x), to_float32(np.unpackbits(tags[indices], axis=1, count=len(self.entry.values["tags"])))

    def digest(self) -> str:
        return digest_of(*map(self.entry.digest, self.arrays))


def _posts(file: Path) -> Iterator[Post]:
    """Iterate over the posts of a file, clients in the order of their names."""
    try:
        library = importlib.import_module("h5py")
    except ImportError as error:
        raise SpecError(
            f"{file} is an HDF5 file, and the library h5py is not installed",
            "pip install h5py on every host",
            key="dataset",
        ) from error
    progress = Progress(f"reading {file}")
    try:
        with library.File(file, "r") as content:
            for number, client in enumerate(content["examples"].values()):
                columns = (client[name][()] for name in ("tags", "tokens", "title"))
                for tags, tokens, title in zip(*columns, strict=True):
                    progress.advance(1)
                    yield number, f"{tokens.decode()} {title.decode()}".split(), tags.decode().split("|")
    except (OSError, KeyError, AttributeError, ValueError) as error:
        raise SpecError(
            f"{file} cannot be read: {error}",
            "give a file with examples/CLIENT/{tags,tokens,title}",
            key="dataset.root",
        ) from error


def _vocabulary(file: Path, size: int, texts: Iterator[list[str]]) -> dict[str, int]:
    """Number the words of a file, or the most frequent ones of some texts."""
    if file.exists():
        try:
            words: Any = plain_pickle.loads(file.read_bytes())
        except (OSError, pickle.UnpicklingError) as error:
            raise SpecError(
                f"{file} cannot be read: {error}", "remove it for the most frequent words", key="dataset.root"
            ) from error
    else:
        counts = Counter(word for text in texts for word in text if word)
        words = sorted(counts, key=lambda word: (-counts[word], word))
    return {word: number for number, word in enumerate(words[:size])}


def _encode(
    posts: Iterator[Post], words: dict[str, int], tags: dict[str, int], length: int, part: str, entry: Entry
) -> None:
    """Store the tokens, tags and clients of the posts that have a known word and a known tag."""
    total = kept = cut = end = 0
    entry.append(f"{part}_offsets", np.zeros(1, np.int64))
    while block := list(islice(posts, 4096)):
        joined: list[int] = []
        ends: list[int] = []
        clients, ones = [], np.zeros((len(block), len(tags)), bool)
        for client, text, tagged in block:
            tokens = [SPECIAL + words[word] for word in text if word in words]
            known = [tags[tag] for tag in tagged if tag in tags]
            if tokens and known:
                ones[len(ends), known] = True
                joined += tokens[:length]
                ends.append(end + len(joined))
                clients.append(client)
                cut += len(tokens) > length
        entry.append(f"{part}_tokens", np.array(joined, np.min_scalar_type(max(joined, default=0))))
        entry.append(f"{part}_offsets", np.array(ends, np.int64))
        entry.append(f"{part}_tags", np.packbits(ones[: len(ends)], axis=1))
        entry.append(f"{part}_clients", np.array(clients, np.int32))
        total, kept, end = total + len(block), kept + len(ends), end + len(joined)
    if cut or kept < total:
        log.warning(
            "stackoverflow_tags: of %d %s posts %d have no word or tag of the vocabularies and are left out, %d are "
            "cut after %d words", total, part, total - kept, cut, length,
        )  # fmt: skip
    if not kept:
        raise SpecError(
            f"the {part} set is empty", "give it at least one post with a known word and tag", key="dataset"
        )
