"""Number of clients that a file of Oort or FedScale names, for files of theirs that do not say it."""

from collections import Counter
from pathlib import Path
from typing import Any

from kuiper.errors import SpecError
from kuiper.files.client_maps import client_sizes
from kuiper.files.messages import FileError
from kuiper.files.text import visible_files
from kuiper.files.user_paths import expanded


def clients_of_map(path: str, low: int | None, high: int | None) -> int:
    """Return the number of clients in a map that have from `low` to `high` samples.

    Raises:
        SpecError: none has, or see `samples_by_client`.
    """
    sizes = samples_by_client(path).values()
    found = sum((low or 1) <= size <= (high or size) for size in sizes)
    if not found:
        raise SpecError(
            f"of the {len(sizes)} in {path} none has {low or 1} samples or more"
            + (f", and at most {high}" if high else ""),
            "write `filter_less: 1`, or what else your clients have" if sizes else "give a map that names clients",
        )
    return found


def samples_by_client(path: str) -> Counter[Any]:
    """Return how many samples each client has in a map, a table or a pickle.

    Raises:
        SpecError: the file is not here, or cannot be read.
    """
    try:
        return client_sizes(Path(expanded(path)))
    except FileError as error:
        raise _unread(error) from error


def users_of_texts(root: str) -> int:
    """Return the number of users whose texts are in root/train, a file for each.

    Raises:
        SpecError: the folder is not here.
    """
    try:
        return len(visible_files(Path(expanded(root)) / "train"))
    except FileError as error:
        raise _unread(error) from error


def _unread(error: FileError) -> SpecError:
    if not isinstance(error.__cause__, OSError):
        return SpecError(error.message, error.remedy)
    why = error.__cause__.strerror or error.__cause__
    return SpecError(f"{error.location} cannot be read here ({why})", "write `num_workers: ...`, the number of clients")
