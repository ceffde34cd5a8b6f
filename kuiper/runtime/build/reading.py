"""What a job tells the user about the way in which its samples are read."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from kuiper.compat.keys import fixed_pool
from kuiper.data import Dataset
from kuiper.data.silos import ClientData
from kuiper.data.torch_source import TorchSource
from kuiper.runtime.build import inferred


def announce_reading(data: Dataset) -> None:
    """Log which torch Datasets are cached or read slowly, with one line for all that are read alike."""
    names: dict[str, dict[str, None]] = {}
    for name, source in _torch_sources(data):
        if source.reading != "in whole batches":
            names.setdefault(source.reading, {})[name] = None
    for reading, sets in names.items():
        inferred.log.info("%s samples are read %s", " and ".join(sets), reading)


def reading_advice(data: Dataset, conf: Mapping[str, Any]) -> str:
    """Return what would make reading faster; "" if nothing would."""
    sources = [source for _, source in _torch_sources(data)]
    if data.in_memory or (sources and all(source.is_fast for source in sources)):
        return ""
    remedies = [] if fixed_pool(conf) else ["raise `loader_workers`"]
    if sources:
        remedies += [
            "return the names of sets without random transforms as `cache`",
            "use only Datasets and transforms that are read in whole batches (see `check --build`)",
        ]
    elif "storage" in conf["dataset"]:
        remedies += ["choose a faster `dataset.storage` (mmap, or memory if the data fits)"]
    return ", or ".join(remedies)


def _torch_sources(data: Dataset) -> Iterator[tuple[str, TorchSource]]:
    sets = [("train", data.train), ("test", data.test), ("validation", data.validation)]
    for client in data.silos.hosted.values() if isinstance(data, ClientData) else ():
        sets += [("train", client.train), ("test", client.test)][: 1 + (client.test is not client.train)]
    return ((name, source) for name, source in sets if isinstance(source, TorchSource))
