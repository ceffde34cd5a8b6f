"""inputs.json of a process: fingerprints of the files that its job reads on this host."""

import json
import logging
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from kuiper.agent.inputs import MISSING, RECORD, fingerprint, sources
from kuiper.files.user_paths import DEFAULT_ROOT
from kuiper.record.atomic import write_bytes

log = logging.getLogger(__name__)

MIXED = "changed during the run"
"""A digest that matches no files."""
_TRACES = ("devices.path", "availability.path")


@contextmanager
def recording_inputs(config: Mapping[str, Any], rank: int, folder: Path) -> Iterator[None]:
    """Record the job's input files around the block that loads them. Only the first process on each host does so.

    Fingerprints are taken before the block, so a file that is replaced meanwhile can cause a needless rerun, but never
    the reuse of a stale result. Missing files are looked for again after the block, which may download them.
    """
    hosts = [process["host"] for process in config["processes"]]
    named = sources(config["conf"]) if hosts.index(hosts[rank]) == rank else {}
    found = {key: fingerprint(source, DEFAULT_ROOT) for key, source in named.items()}
    yield
    if not named:
        return
    found |= {key: fingerprint(named[key], DEFAULT_ROOT) for key in named if found[key]["digest"] == MISSING}
    with suppress(FileNotFoundError):  # it exists after a resume or a restart
        for key, earlier in json.loads((folder / RECORD).read_bytes()).items():
            if earlier["digest"] != found.setdefault(key, earlier)["digest"]:
                found[key]["digest"] = MIXED
                if key in _TRACES and earlier["digest"] != MIXED:
                    log.warning("%s: %s has changed, and the remaining steps use the new one", key, found[key]["name"])
    write_bytes(folder / RECORD, json.dumps(found, indent=2).encode())
