"""inputs.json of a script: the version of `data` that its result stands for."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from kuiper.agent import files
from kuiper.agent.inputs import RECORD, UNKNOWN, fingerprint
from kuiper.errors import DifferentData
from kuiper.work.folder import data_sources


class DataRecord:
    """Records the `data` of one attempt. Only the first process on each host does so.

    A script may write there, so the record is that of the attempt's end. Until then, and for good if files were added
    between two attempts, it is that of the first attempt's start. Each entry keeps that one under "first".

    Args:
        continues: True if the script may continue an earlier attempt.

    Raises:
        DifferentData: it may, and a file has changed or is gone since then.
    """

    def __init__(self, folder: Path, config: Mapping[str, Any], rank: int, continues: bool) -> None:
        hosts = [process["host"] for process in config["processes"]]
        self._path = str(folder / RECORD)
        self._sources = data_sources(config) if hosts.index(hosts[rank]) == rank else {}
        earlier = (continues and files.read(self._path)) or {}
        self._first: dict[str, Any] = {}
        self._grown: set[str] = set()
        for key, source in self._sources.items():
            now = fingerprint(source, "")
            before = earlier.get(key, now)
            self._first[key] = before.get("first", before)
            if before["digest"] != now["digest"] and UNKNOWN not in (before["digest"], now["digest"]):
                self._grown.add(key)
                if fingerprint({**source, "until": before["modified"]}, "")["digest"] != before["digest"]:
                    raise DifferentData(
                        f"the data of this run has changed since it began: {now['name']}",
                        "bring back the files that it began with, or submit the job again for a new run",
                    )
        self._write({})

    def close(self) -> None:
        """Record the files as the script has left them."""
        self._write({key: fingerprint(source, "") for key, source in self._sources.items() if key not in self._grown})

    def _write(self, found: Mapping[str, Any]) -> None:
        if record := {key: {**found.get(key, first), "first": first} for key, first in self._first.items()}:
            files.write(self._path, record, sync=False)
