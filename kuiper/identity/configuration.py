"""The definition of "the same configuration" that plots, tables, reports and the reuse of runs share."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from kuiper.compat.keys import comparable


def effective(conf: Mapping[str, Any]) -> dict[str, Any]:
    """Return a resolved job_conf for comparisons. `join_timeout` is left out: it affects only degraded runs."""
    return {key: value for key, value in comparable(conf).items() if key != "join_timeout"}


def placement(config: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the host, device and nodes of each real process. The result of a simulation does not depend on them."""
    processes = config.get("processes", ()) if config["job"].get("mode") == "cluster" else ()
    return [{key: process.get(key) for key in ("host", "device", "nodes")} for process in processes]


def configuration_key(config: Mapping[str, Any]) -> str:
    """Return a text that is equal for two resolved configurations exactly if they describe the same experiment.

    It covers job_conf without the seed, the mode, the contents of `init_from` and the placement of real processes.
    Names, folders, launchers, trackers' projects and the digest of the packed files are not part of it.
    """
    job, conf = config["job"], effective(config["conf"])
    conf.pop("seed", None)
    conf.setdefault("task", job.get("task"))  # release 0.1.0 has it there
    parts = [conf, job.get("mode"), (job.get("weights") or {}).get("digest"), placement(config)]
    return json.dumps(json.loads(json.dumps(parts, default=str), parse_int=float), sort_keys=True)  # 1 equals 1.0
