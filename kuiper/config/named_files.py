"""Files that a dataset names in its parameters: `_files_: {root: [["{train}", "{test}"]]}`."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any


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
