"""The public datasets that `kuiper download` fetches, and which of them a job uses."""

import shlex
from collections.abc import Mapping
from pathlib import PurePath
from typing import Any

NAMES = ("mnist", "fashion_mnist", "cifar10", "cifar100", "banking77", "shakespeare")


def public_dataset(dataset: Mapping[str, Any]) -> tuple[str, str | None] | None:
    """Return the name and root folder (None: the default) of a resolved dataset; None if it is not a public one."""
    root = dataset.get("root")
    if dataset["_name_"] in NAMES:
        return dataset["_name_"], root
    if dataset["_name_"] == "table":
        train = PurePath(root or "", dataset["train"])
        if train.parts[-2:] == ("banking77", "train.csv"):
            return "banking77", str(train.parents[1]) if train.parts[:-2] else None
    return None


def download_command(dataset: Mapping[str, Any]) -> str:
    """Return the command that downloads a resolved dataset, in backquotes; "" if there is none."""
    if (found := public_dataset(dataset)) is None:
        return ""
    name, root = found
    return f"`kuiper download {name}{f' --root {shlex.quote(root)}' if root else ''}`"
