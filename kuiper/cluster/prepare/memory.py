"""Tell the hosts which jobs may run side by side, and how much memory comparable runs have used."""

import json
import re
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

from kuiper.agent.peaks import Peak, add_peaks
from kuiper.agent.protocol import FIXED, MEASURED, NEVER, MemoryOrder
from kuiper.cluster.prepare.code import Snapshot
from kuiper.cluster.runs.ledger import Job
from kuiper.identity.code_digest import NOT_THE_USERS, file_digest
from kuiper.kinds import kind_of
from kuiper.kinds.private_files import PROGRAMS
from kuiper.results.seed_references import conf_of_all_seeds

if TYPE_CHECKING:
    from kuiper.spec.job import Spec

_REAL_NUMBER = re.compile(r"(?<![\w.])-?(\d*\.\d+(e[-+]?\d+)?|\d+e[-+]?\d+)(?![\w.])")


class MemoryOrders:
    """Makes the `MemoryOrder` of each job of a spec, given some earlier runs of its project."""

    def __init__(self, spec: Spec, runs: Iterable[Job]) -> None:
        self._spec, self._peaks = spec, dict[str, Peak]()
        add_peaks(self._peaks, (str(run.paths.process(each.name).folder) for run in runs for each in run.processes))
        self._programs: dict[str, list[str]] = {}

    def of(self, config: Mapping[str, Any], snapshot: Snapshot) -> MemoryOrder:
        """Return the order of a job that runs the code of a snapshot."""
        if snapshot.digest not in self._programs:
            files = snapshot.record["files"]
            names = (name for name in files if name.endswith(PROGRAMS) and not name.startswith(NOT_THE_USERS))
            self._programs[snapshot.digest] = [files[name] for name in names]
        key = comparable_key(config, self._programs[snapshot.digest])
        gpu, host = self._peaks.get(key, Peak())
        sharing = sharing_of(self._spec, config)
        return {"key": key, "gpu": gpu, "host": host, "sharing": sharing, "processes": len(config["processes"])}


def sharing_of(spec: Spec, config: Mapping[str, Any]) -> str:
    """Return how a job of a spec shares a card with other jobs: MEASURED, FIXED or NEVER."""
    if spec.study and spec.study.parallel:
        return FIXED if spec.study.parallel > 1 else NEVER
    depends_on_time = spec.limits.duration is not None or kind_of(config).is_decided_by_time(spec)
    return NEVER if depends_on_time or config["processes"][1:] else MEASURED


def comparable_key(config: Mapping[str, Any], programs: list[str]) -> str:
    """Return a digest that is equal for jobs which differ only in the seed and in real numbers.

    Args:
        programs: the digests of the user's source files.
    """
    nodes = [len(process["nodes"]) for process in config["processes"]]
    settings = [_without_seeds(conf_of_all_seeds(config)), kind_of(config).other_settings, nodes]
    text = _REAL_NUMBER.sub("real", json.dumps(settings, sort_keys=True, default=str))
    return file_digest(json.dumps([text, programs]).encode())


def _without_seeds(value: Any) -> Any:
    if not isinstance(value, Mapping):
        return value
    return {str(key): _without_seeds(each) for key, each in value.items() if key != "seed"}
