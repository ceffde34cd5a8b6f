"""Files of samples: listed in a CSV as FedScale's data sets are, or found in a folder by their names."""

import logging
import os
import unicodedata
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import torch
from torch import Tensor

from kuiper.errors import SpecError
from kuiper.files.cells import warn_of_similar
from kuiper.files.client_maps import LISTING
from kuiper.files.messages import FileError, for_key, quote, warn
from kuiper.files.table import read_batches
from kuiper.files.text import is_hidden

log = logging.getLogger(__name__)

_MAX_CLASSES = 1 << 24


@dataclass
class _Paths(Sequence[str]):
    """Paths below a folder, made on access, because a million `Path` objects take seconds and hundreds of MB."""

    folder: Path
    names: list[str]

    def __len__(self) -> int:
        return len(self.names)

    def __getitem__(self, index: Any) -> Any:
        if isinstance(index, slice):
            return _Paths(self.folder, self.names[index])
        return os.path.join(self.folder, self.names[index])


@dataclass
class Listing:
    """Files of one set, in their order.

    Attributes:
        folder: the folder of the set.
        names: their paths below that folder, by which a client map finds them.
        labels: the class of each, a name.
        numbers: the class of each, from 0; [] where only names are known.
        clients: the client of each, a name; [] where none is known.
        table: the file that lists them, if any.
    """

    folder: Path = Path()
    names: list[str] = field(default_factory=list)
    labels: list[str] = field(default_factory=list)
    numbers: list[int] = field(default_factory=list)
    clients: list[str] = field(default_factory=list)
    table: Path | None = None

    @property
    def files(self) -> Sequence[str]:
        """The full path of each file."""
        return _Paths(self.folder, self.names)

    def client_numbers(self, train: Listing | None = None) -> Tensor | None:
        """Return the client (N,) int64 of each file, numbered in order of appearance; None where none is known.

        Args:
            train: of the training set, whose numbers a test set takes; -1 for clients that are not in it.
        """
        number = {client: index for index, client in enumerate(dict.fromkeys((train or self).clients))}
        return torch.tensor([number.get(client, -1) for client in self.clients]) if self.clients and number else None


def listed(root: Path, part: str) -> Listing | None:
    """Read `root/client_data_mapping/PART.csv`, or `root/PART.csv`: client_id,sample_path,label_name,label_id.

    Paths count from `root` or from `root/PART`. One of label_name and label_id is enough.

    Returns:
        None where there is no such file.

    Raises:
        SpecError: the file cannot be read, or lists nothing.
    """
    files = (root / "client_data_mapping" / f"{part}.csv", root / f"{part}.csv")
    file = next(filter(Path.is_file, files), None)
    if file is None:
        return None
    found = Listing(table=file)
    with for_key("dataset.root"):
        for batch in read_batches(file, LISTING):
            if "label_name" not in batch and "label_id" not in batch:
                raise FileError(file, "has neither a 'label_name' nor a 'label_id' column", "add one, or rename it")
            found.clients += batch.labels("client_id", allow_empty=True)
            found.names += batch.paths("sample_path")
            found.numbers += batch.integers("label_id", minimum=0) if "label_id" in batch else []
            found.labels += batch.labels(
                "label_name" if "label_name" in batch else "label_id", allow_empty="label_id" in batch
            )
    warn_of_similar(found.clients, file, "client_id")
    warn_of_similar(found.labels, file, "label_name")
    if "\\" in found.names[0] and not any(os.path.exists(top / found.names[0]) for top in (root, root / part)):
        found.names = [name.replace("\\", "/") for name in found.names]  # written on Windows
    found.folder = root if os.path.exists(root / found.names[0]) else root / part
    return found


def in_folder(folder: Path, suffix: str, label_of: Callable[[str], str | None], form: str) -> Listing:
    """Find the files of a folder whose names say their class, in the order of their names.

    Args:
        label_of: the class in a file's name, without suffix; None where it has none that counts. Such files are left
            out, and a warning counts them.
        form: of the names, for messages.

    Raises:
        SpecError: the folder cannot be read, or has no such file.
    """
    try:
        names = sorted(name for name in os.listdir(folder) if name.lower().endswith(suffix) and not is_hidden(name))
    except OSError as error:
        raise SpecError(f"{folder} cannot be used: {error}", f"put files {form} there", key="dataset.root") from error
    found, others = Listing(folder), []
    for name in names:
        label = label_of(unicodedata.normalize("NFC", name[: -len(suffix)]))
        if label is None:
            others.append(name)
            continue
        found.names.append(name)
        found.labels.append(label)
    if not found.files:
        besides = f"; it has {len(others)} others, such as {others[0]}" if others else ""
        raise SpecError(
            f"{folder} has no file {form} of a class that counts{besides}",
            "point dataset.root at the folder that holds train and test",
            key="dataset.root",
        )
    if others:
        log.warning(
            "%s: %d of %d files are of no class that counts, such as %s", folder, len(others), len(names), others[0]
        )
    return found


def by_name(train: Listing, test: Listing, classes: Sequence[str] = ()) -> tuple[Tensor, Tensor, tuple[str, ...]]:
    """Number the classes of both sets by their names.

    Args:
        classes: in their order; () for those of the training set, sorted.

    Returns:
        int64 labels (N,) and (M,), and the names of the classes.

    Raises:
        SpecError: a file has a class that is none of them.
    """
    names = tuple(classes) or tuple(sorted(set(train.labels)))
    number = {name: index for index, name in enumerate(names)}
    for found in (train, test):
        for file, label in zip(found.names, found.labels, strict=True):
            if label not in number:
                raise SpecError(
                    f"{found.folder / file} is of the class {label!r}, "
                    f"which is none of the {len(names)} classes" + ("" if classes else " of the training set"),
                    "give both sets the same classes",
                    key="dataset.root",
                )
    labels = [torch.tensor([number[label] for label in found.labels]) for found in (train, test)]
    return labels[0], labels[1], names


def by_number(train: Listing, test: Listing) -> tuple[Tensor, Tensor, tuple[str, ...]]:
    """Return the same from the numbers in CSV files; a number that no file has is the name of its class.

    Raises:
        SpecError: the two files number a class differently, or a number is too large to be a class.
    """
    if not train.numbers or not test.numbers:
        return by_name(train, test)
    _require_same_numbers(train, test)
    called = dict(zip(train.numbers + test.numbers, train.labels + test.labels, strict=True))
    if max(called) >= _MAX_CLASSES:
        table = train.table if max(called) in train.numbers else test.table
        raise SpecError(f"{table} has the label_id {max(called)}", "number the classes from 0", key="dataset.root")
    names = tuple(called.get(number, str(number)) for number in range(max(called) + 1))
    return torch.tensor(train.numbers), torch.tensor(test.numbers), names


def _require_same_numbers(train: Listing, test: Listing) -> None:
    """Compare the classes of two listings. Classes may share a name, as ImageNet's two cranes do."""
    pairs, test_pairs = (dict.fromkeys(zip(one.labels, one.numbers, strict=True)) for one in (train, test))
    name_of, numbers_of = {number: name for name, number in pairs}, defaultdict(list)
    for name, number in pairs:
        numbers_of[name].append(number)
    new = [pair for pair in test_pairs if pair not in pairs]
    for name, number in new:
        if name in numbers_of and (number in name_of or len(numbers_of[name]) == 1):
            raise SpecError(
                f"{quote(name)} is {numbers_of[name][0]} in {train.table} and {number} in {test.table}",
                "give each class the same label_id in both files, or remove that column from both",
                key="dataset.root",
            )
    for table, found in ((train.table, list(pairs)), (test.table, new)):
        for name, number in found:
            if name_of.get(number, name) != name:
                warn(table, f"label_id {number} is both {quote(name)} and {quote(name_of[number])}; they are one class")
                break
