"""The files and folders beside a spec that it passes to its datasets."""

import os
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kuiper.files.user_paths import expanded

if TYPE_CHECKING:
    from kuiper.spec.job import Spec

_PATH_KEYS = "root", "path"
_PATH_STARTS = "./", "../", "/", "~", "$"


def dataset_paths(spec: Spec) -> dict[str, bool]:
    """Return them by their paths from the spec's folder, each with True if the spec certainly means a path."""
    folder, found = Path(os.path.abspath(spec.path.parent)), dict[str, bool]()
    for key, text in sorted(_dataset_arguments(spec.each())):
        place = Path(os.path.normpath(folder / expanded(text)))
        if folder in place.parents and os.path.exists(place):
            name = str(place.relative_to(folder))
            found[name] = found.get(name) or key in _PATH_KEYS or text.startswith(_PATH_STARTS)
    return found


def _dataset_arguments(jobs: Iterable[Spec]) -> set[tuple[str, str]]:
    """Return each text among the parameters of these jobs' datasets, with the name of its parameter."""
    groups = "dataset", "client_dataset"
    waiting: list[tuple[str, Any]] = [
        (key, value) for job in jobs for key, value in job.job_conf.items() if key.partition(".")[0] in groups
    ]
    found = set()
    while waiting:
        key, value = waiting.pop()
        if isinstance(value, str):
            found.add((str(key).rpartition(".")[2], value))
        elif isinstance(value, Mapping | list):
            waiting += value.items() if isinstance(value, Mapping) else [(key, each) for each in value]
    return found
