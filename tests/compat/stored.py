"""Unpack the runs that the releases stored; make_runs.py writes them."""

import json
import os
import re
import sys
import tarfile
import zlib
from functools import cache
from pathlib import Path
from typing import Any

RELEASES = Path(__file__).parent / "releases"
VERSIONS = ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0", "0.9.0", "0.10.0", "0.11.0", "0.12.0"]
HOME, PYTHON = "/PLACEHOLDER/home", "/PLACEHOLDER/python"
FORMER_HOST = "former-host.invalid"
"""The host that the moved run has left. `clean` would try to reach it, so tests only use `clean --dry-run`."""
RUN_ID = re.compile(rb"\d{8}(-\d{6}-[0-9a-f]{4})")
QUERIES = {
    "0.2.0": [
        "check specs/finished.yml", "check nothing.yml", "plan specs/finished.yml", "plan specs/study.yml", "list --all",
        "status finished", "status study", "status nothing", "logs finished", "wait finished", "stop finished",
        "collect finished", "show finished", "show finished federated", "plot study -o study.svg",
        "report study --format csv -o study.csv", "clean --dry-run", "init new.yml", "completion bash", "choices",
        "choices aggregator", "topology ring", "doctor specs/gossip.yml",
    ],
}
"""Commands whose `--json` answers are pinned. Those of 0.1.0 are superseded by those of 0.2.0."""
QUERIES["0.3.0"] = [*QUERIES["0.2.0"], "check specs/personalised.yml --build", "status personalised", "show table"]
QUERIES["0.4.0"] = [
    *QUERIES["0.2.0"], "check specs/local_update.yml --build", "check specs/search.yml", "plan specs/search.yml",
    "status personalised", "show table", "status search", "status fork", "status moved",
    "show train_step", "show fork", "run specs/finished.yml",
]
QUERIES["0.5.0"] = [
    *QUERIES["0.4.0"], "check specs/uploads.yml --build", "check specs/race.yml", "status race", "status reused",
    "status recover", "plot reused --target 50 -o reused.svg",
]
QUERIES["0.6.0"] = [*QUERIES["0.5.0"], "check specs/server_class.yml --build", "status gossip_period", "show nested_uploads"]
QUERIES["0.7.0"] = [
    *QUERIES["0.6.0"], "check specs/peer_update.yml --build", "show peer_update", "collect published --artifact paper.zip",
    "run published --from-step 0 --until-step 2",
]
QUERIES["0.8.0"] = [
    *QUERIES["0.7.0"], "check specs/frozen_to_device.yml --build", "status specs/default_checkpoints.yml", "stop default_checkpoints",
    "check specs/defence.yml", "status defence", "report defence --format csv -o defence.csv", "report study --at last:2 --format csv -o last.csv",
    "plot defence --x num_byzantine --worst-over attack -o defence.svg", "collect published defence --artifact both.zip",
]
QUERIES["0.9.0"] = [
    *QUERIES["0.8.0"], "check specs/case_tuned.yml", "check specs/case_sent.yml --build", "status case_tuned", "show case_sent",
    "report case_tuned --format csv -o tuned.csv", "report published --setup --format csv -o setup.csv", "status kept_optimizer",
]
QUERIES["0.10.0"] = [
    *QUERIES["0.9.0"], "check specs/exchanges.yml --build", "show exchanges", "status exchanges asynchronous_messages", "choices fedbuff",
]
QUERIES["0.11.0"] = [
    *QUERIES["0.10.0"], "check specs/script.yml", "plan specs/script.yml", "status script", "show script", "show personal_samples",
    "report script --format csv -o script.csv", "collect published defence script --artifact scripts.zip",
]
QUERIES["0.12.0"] = [
    *(line for line in QUERIES["0.11.0"] if "search" not in line), "plan specs/race.yml", "check specs/compared.yml", "status compared",
    "report compared --format csv -o compared.csv",
]


def is_shared_record(name: str) -> bool:
    """Return True for the code.json that runs share from 0.12.0 on. It lies among kuiper's code, but has paths."""
    return bool(re.search(r"/\.code/\w+/kuiper/\.\w+\.json$", name))


def unpack(version: str, home: Path) -> None:
    """Restore the home folder of a user of that release.

    Processes are found by their run id, so each copy gets ids of its own: tests may run at the same time.
    The parent of a fork keeps its id, because that is part of the digest of the fork's code snapshot.
    """
    unique = b"%08d" % (zlib.crc32(bytes(home)) % 10**8)
    files = _files_of(version)
    kept = {found[0] for name in files if "/.code/" in name for found in RUN_ID.finditer(name.encode())}

    def renamed(found: re.Match[bytes]) -> bytes:
        return found[0] if found[0] in kept else unique + found[1]

    paths = {name: os.path.join(home, RUN_ID.sub(renamed, name.encode()).decode()) for name in files}
    for folder in set(map(os.path.dirname, paths.values())):
        os.makedirs(folder, exist_ok=True)
    for name, data in files.items():
        if "/kuiper/" not in name or is_shared_record(name):
            data = RUN_ID.sub(renamed, data).replace(HOME.encode(), bytes(home)).replace(PYTHON.encode(), sys.executable.encode())
        with open(paths[name], "wb") as file:
            file.write(data)


@cache
def _files_of(version: str) -> dict[str, bytes]:
    with tarfile.open(RELEASES / version / "home.tar.xz", "r:xz") as tar:  # Stream mode is several times slower.
        return {entry.name: tar.extractfile(entry).read() for entry in tar}


def expected(version: str) -> dict[str, Any]:
    return json.loads((RELEASES / version / "expected.json").read_text())


def key_paths(value: Any, path: str = "") -> set[str]:
    """Return the path of every key in a JSON value, such as `.jobs[].state`. Keys that are file names are data."""
    if isinstance(value, list):
        return {found for item in value for found in key_paths(item, f"{path}[]")}
    if isinstance(value, dict):
        keys = [key for key in value if "/" not in key]
        return {found for key in keys for found in (f"{path}.{key}", *key_paths(value[key], f"{path}.{key}"))}
    return set()


def lost_keys(version: str, name: str, answer: Any) -> set[str]:
    lost = set(expected(version)["json"][name].split(" | ")) - key_paths(answer) - {""}
    # These keys name a model's tensors. Release 0.8.0 took frozen ones for running after `model.to(device)`.
    lost = {path for path in lost if path.replace(".tensors.running.", ".tensors.frozen.") not in key_paths(answer)}
    # A job that was just started may have no evaluation yet, and one variable is set on x86 only.
    optional = (".evaluation.",) if name in ("submit", "resume", "retry", "fork") else (".env.ATEN_CPU_CAPABILITY",)
    lost.discard(".config.job.default_partition")  # It has an upgrade step.
    lost = {path for path in lost if not path.startswith(("[].memory.", ".built.sizes"))}  # So have the memory estimates.
    return {path for path in lost if not any(part in path for part in optional)}
