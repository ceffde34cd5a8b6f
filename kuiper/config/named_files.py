"""Files that the parameters of a choice name, such as `_files_: {root: [["{train}", "{test}"]]}` of a dataset."""

import os
import re
from collections.abc import Iterator, Mapping, Sequence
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


def path_parameters(conf: Mapping[str, Any]) -> Iterator[tuple[dict[str, Any], str]]:
    """Yield each choice of a job_conf with each of its parameters that holds a path.

    These are the ones in `_files_`, and a `tokenizer`. The `name` of a built-in choice and an argument of an inline
    object may be something else, so they must begin like a path.
    """
    for choice in (each for each in conf.values() if isinstance(each, dict)):
        is_built_in = str(choice.get("_target_")).startswith("kuiper.")
        for name, value in choice.items():
            if value and isinstance(value, str) and not name.startswith("_"):
                is_declared = name in choice.get("_files_", ()) or (is_built_in and name == "tokenizer")
                may_be_path = choice.get("_inline_") or (is_built_in and name == "name")
                if is_declared or (may_be_path and value.startswith(("./", "../", "/"))):
                    yield choice, name


def resolve_paths(conf: Mapping[str, Any], spec_folder: Path) -> None:
    """Make the relative paths absolute that exist beside the spec."""
    for choice, name in path_parameters(conf):
        if not os.path.isabs(choice[name]) and os.path.exists(spec_folder / choice[name]):
            choice[name] = os.path.normpath(spec_folder / choice[name])


def resolve_named_files(dataset: dict[str, Any], spec_folder: Path) -> None:
    """Put the parameters' values into `_files_`, so that each host is checked for these files.

    Without a `root`, relative files that are all beside the spec are read from there.
    """
    named = {f"{{{key}}}": value for key, value in dataset.items() if isinstance(value, str)}
    for entry in dataset.get("_files_", {}).get("root", ()):
        if isinstance(entry, list) and all(path in named for path in entry):
            entry[:] = [named[path] for path in entry]
            if any(path.lower().endswith((".parquet", ".pq")) for path in entry):
                dataset["_requires_"] = {"pyarrow": "parquet"}
            relative = _relative(entry)
            if dataset["root"] is None and relative and all(os.path.isfile(spec_folder / path) for path in relative):
                dataset["root"] = str(spec_folder)


def missing_beside_spec(dataset: Mapping[str, Any], spec_folder: Path) -> str:
    """Return the parameter whose file is not beside the spec although another file of the dataset is, or ""."""
    keys = {value: key for key, value in dataset.items() if isinstance(value, str)}
    for entry in dataset.get("_files_", {}).get("root", ()):
        if isinstance(entry, list) and all(path in keys for path in entry):
            relative = _relative(entry)
            missing = [path for path in relative if not os.path.isfile(spec_folder / path)]
            if missing and missing != relative:
                return keys[missing[0]]
    return ""


def _relative(paths: list[str]) -> list[str]:
    return [path for path in paths if not path.startswith(("/", "~", "$"))]
