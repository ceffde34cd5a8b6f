"""What a job tells the user about the way in which its samples are read."""

from collections.abc import Mapping
from typing import Any

from kuiper.compat.keys import fixed_pool
from kuiper.data import Dataset
from kuiper.data.silos import ClientData
from kuiper.data.torch_source import TorchSource


def reading_advice(data: Dataset, conf: Mapping[str, Any]) -> str:
    """Return what would make reading faster; "" if nothing would."""
    sources = _torch_sources(data)
    if data.in_memory or (sources and all(source.is_fast for source in sources)):
        return ""
    remedies = [] if fixed_pool(conf) else ["raise `loader_workers`"]
    if sources:
        slow = next(source for source in sources if not source.is_fast)
        remedies += [
            "return the names of sets without random transforms as `cache`",
            f"use only Datasets and transforms that are read in whole batches (now: {slow.reading})",
        ]
    elif "storage" in conf["dataset"]:
        remedies += ["choose a faster `dataset.storage` (mmap, or memory if the data fits)"]
    return ", or ".join(remedies)


def _torch_sources(data: Dataset) -> list[TorchSource]:
    sets = [data.train, data.test, data.validation]
    for client in data.silos.hosted.values() if isinstance(data, ClientData) else ():
        sets += [client.train, client.test]
    return [source for source in sets if isinstance(source, TorchSource)]
