"""Files that a dataset names in its parameters: `_files_: {root: [["{train}", "{test}"]]}`."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any


def declare_own_files(dataset: dict[str, Any], spec_folder: Path, setup_commands: Sequence[str]) -> None:
    """Treat a relative `root` or `path` of the user's loader that exists beside the spec as built-in datasets do.

    Processes run in another folder. A path stays relative if the loader's module or a setup command may locate it.
    """
    module = spec_folder / (dataset["_target_"].rpartition(".")[0].replace(".", "/") + ".py")
    if "_files_" in dataset or dataset["_target_"].startswith("kuiper."):
        return
    given = {name: dataset[name] for name in ("root", "path") if dataset.get(name) and isinstance(dataset[name], str)}
    beside = [name for name, path in given.items() if not os.path.isabs(path) and os.path.exists(spec_folder / path)]
    changes_folder = any(re.search(r"\b(cd|pushd)\b", line) for line in setup_commands)
    if beside and not changes_folder and not (module.is_file() and b"__file__" in module.read_bytes()):
        dataset["_files_"] = {name: ["."] for name in beside}


def resolve_named_files(dataset: dict[str, Any], spec_folder: Path) -> None:
    """Put the parameters' values into `_files_`, so that each host is checked for these files.

    Without a `root`, relative files that are all beside the spec are read from there. So is a relative `root` or
    `path` that exists beside the spec.
    """
    for parameter in dataset.get("_files_", {}):
        given = dataset.get(parameter)
        if given and isinstance(given, str) and not os.path.isabs(given) and os.path.exists(spec_folder / given):
            dataset[parameter] = os.path.normpath(spec_folder / given)
    named = {f"{{{key}}}": value for key, value in dataset.items() if isinstance(value, str)}
    for entry in dataset.get("_files_", {}).get("root", ()):
        if isinstance(entry, list) and all(path in named for path in entry):
            entry[:] = [named[path] for path in entry]
            if any(path.lower().endswith((".parquet", ".pq")) for path in entry):
                dataset["_requires_"] = {"pyarrow": "parquet"}
            relative = [path for path in entry if not path.startswith(("/", "~", "$"))]
            if dataset["root"] is None and relative and all(os.path.isfile(spec_folder / path) for path in relative):
                dataset["root"] = str(spec_folder)
