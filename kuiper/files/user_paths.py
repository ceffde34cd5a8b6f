"""Paths of the files of datasets, which the submitter looks for and processes read."""

import os
from pathlib import Path

from kuiper.agent.files import expanded as expanded
from kuiper.errors import SpecError

DEFAULT_ROOT = "~/.cache/kuiper/data"


def is_path(name: str) -> bool:
    """Tell a path from the name of a repository on the Hugging Face Hub."""
    return name.startswith(("/", "~", "$", "."))


def data_folder(root: str | None) -> Path:
    """Return the folder of a dataset from its `root`; null takes $KUIPER_DATA, and without it `~/.cache/kuiper/data`.

    Raises:
        SpecError: it is relative.
    """
    # An empty variable means unset, as it does for every XDG folder.
    return in_full("root", root if root is not None else os.environ.get("KUIPER_DATA") or DEFAULT_ROOT)


def in_full(parameter: str, path: str, group: str = "dataset") -> Path:
    """Return an absolute path from one that is absolute or begins with `~` or $HOME.

    Args:
        parameter, group: that set it, for messages; "" for a value of no group.

    Raises:
        SpecError: it is relative: processes run in folders of their own.
    """
    full, key = Path(expanded(path)), ".".join(filter(None, (group, parameter)))
    if not full.is_absolute():
        raise SpecError(
            f"{path!r} is relative, and processes run in folders of their own",
            f"write it in full: {full.absolute()}",
            key=key,
        )
    return full
