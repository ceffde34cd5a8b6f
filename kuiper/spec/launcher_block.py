"""Reader of `launcher:`, which has a batch scheduler place the processes: Slurm, or one with a launcher of the user's.

The latter is described by groups/launcher/NAME.yaml beside the spec: `_target_: module.Class`, and its options.
"""

import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Protocol

from kuiper.spec import schema, source
from kuiper.spec.sbatch_options import value_of
from kuiper.spec.schema import NODES, SLURM, InvalidSpec, Key
from kuiper.spec.source import Document, KeyPath
from kuiper.spec.study import Study

BLOCK = "launcher"
KINDS = {bool: "bool", int: "int", float: "float", str: "text", list: "list"}
"""Type of an option's default -> kind of the key."""


class Reader(Protocol):
    """Reader of the spec, which collects its problems."""

    document: Document
    notes: list[str]

    def problem(self, path: Sequence[str | int], message: str, remedy: str) -> None: ...
    def table(self, path: KeyPath, keys: dict[str, Key], data: dict[str, Any]) -> dict[str, Any]: ...


def read(
    reader: Reader, given: Mapping[str, Any], folder: Path, allow: Sequence[str]
) -> tuple[dict[str, dict[str, Any]], str]:
    """Return the options of the batch scheduler by its name, and FILE:CLASS of a launcher of the user's.

    Args:
        folder: of the spec.
        allow: modules that may be used.
    """
    if not given:
        return {}, ""
    name, options = next(iter(given.items()))
    options = {} if options is None else options
    if len(given) > 1 or not isinstance(options, dict):
        reader.problem((BLOCK,), f"is {schema.shown(given)}", "write `launcher: {slurm: {partition: ...}}`")
        return {}, ""
    keys, target = (SLURM, "") if name == "slurm" else _own(reader, name, folder, allow)
    for key in ("ps_ip", "worker_ips"):
        if reader.document.data.get(key):
            message = "names hosts, and launcher has a scheduler choose them"
            reader.problem((key,), message, f"leave it out: launcher.{name}.workers is the number of processes")
    if name == "slurm" and "time" in options:
        options = {**options, "time": _slurm_time(reader, options["time"])}
    if name == "slurm" and isinstance(gpus := options.get("gpus"), str) and not gpus.isdigit():
        keys = {**keys, "gpus": schema.TYPED_GPU}
    block = {name: reader.table((BLOCK, name), keys, options)} if keys else {}
    slurm = block.get("slurm", {})
    if slurm.get("share_gpu") and not slurm.get("gpus"):
        reader.problem((BLOCK, name, "share_gpu"), "is true, and the workers have no GPU", "add `gpus: 1`")
    for line in slurm.get("extra") or ():
        if re.match(r"-J|--job-name", str(line)):
            message = f"has {line}, and kuiper finds its jobs by their names"
            reader.problem((BLOCK, name, "extra"), message, "leave it out: squeue shows the spec's job_name")
    if cluster := value_of(slurm.get("extra") or (), "--clusters", "--cluster", "-M"):
        message = f"has --clusters={cluster}, and kuiper watches and stops jobs only on the login node's own cluster"
        remedy = "leave it out, and name a login node of that cluster in launcher.slurm.login"
        reader.problem((BLOCK, name, "extra"), message, remedy)
    return block, target


def check_pack(reader: Reader, block: Mapping[str, Mapping[str, Any]], study: Study | None) -> None:
    """Report what keeps the jobs of a spec from sharing allocations, if `launcher.slurm.pack` asks for that."""
    path, pack = (BLOCK, "slurm", "pack"), block.get("slurm", {}).get("pack")
    if not pack or (study is None and reader.document.data.get("study")):  # its own problems have been reported
        return
    if not (study and study.on_workers):
        message = f"is {pack}, and only the simulations of a study can be packed"
        reader.problem(path, message, "write `on_workers: true` in `study` to simulate each job, or leave out `pack`")
    elif study.parallel:
        remedy = "leave it out: each of the `pack` allocations runs as many simulations as fit in its `cpus`"
        reader.problem(("study", "parallel"), f"is {study.parallel}, and launcher.slurm.pack is set", remedy)
    elif varied := [key for key in ("threads", "loader_workers", "pool", "script.gpus") if _varies(study, key)]:
        message = f"is {pack}, and the jobs of the study need different numbers of cores or GPUs"
        reader.problem(path, message, f"write one study for each value of {varied[0]}, or leave out `pack`")


def _varies(study: Study, key: str) -> bool:
    return key in study.conf_keys or any(method.sets(key) for method in study.methods)


def with_gpus(block: Mapping[str, Mapping[str, Any]], count: int | None) -> Mapping[str, Mapping[str, Any]]:
    """Return a launcher block that requests a number of GPUs for each process, of the type that it names."""
    if not count or "slurm" not in block:
        return block
    kind = str(block["slurm"]["gpus"]).rpartition(":")[0]
    return {"slurm": {**block["slurm"], "gpus": f"{kind}:{count}" if kind else count}}


def gpu_key(block: Mapping[str, Mapping[str, Any]]) -> str:
    """Return the key of a launcher block that requests a GPU for each worker; "" if none does."""
    return "launcher.slurm.gpus" if block.get("slurm", {}).get("gpus") else ""


def servers_lack_gpus(block: Mapping[str, Mapping[str, Any]]) -> bool:
    """Return True if a launcher block requests GPUs for the workers alone."""
    return bool(gpu_key(block)) and not block["slurm"].get("share_gpu")


def cores_needed(conf: Mapping[str, Any]) -> int:
    """Return the cores that a process keeps busy with a resolved job_conf. A pool starts no loader workers."""
    return int((conf["threads"] or 1) + (0 if isinstance(conf.get("pool"), int) else conf.get("loader_workers") or 0))


def advice(config: Mapping[str, Any]) -> list[str]:
    """Return notes on requests to the scheduler that would slow a job down."""
    slurm, needed = config["job"][BLOCK].get("slurm", {}), cores_needed(config["conf"])
    notes = []
    if (slurm.get("cpus") or needed) < needed:
        notes.append(f"launcher.slurm.cpus is {slurm['cpus']}, and threads and loader_workers need {needed} cores")
    if slurm.get("gpus") and slurm.get("share_gpu") is None and config["processes"][0]["device"] == "cpu":
        notes.append(
            "ps evaluates on the CPU, and the GPUs may have to wait for it: `share_gpu: true` in launcher.slurm lets "
            "it use a worker's GPU, which changes rounding; `share_gpu: false` hides this note"
        )
    return notes


def _slurm_time(reader: Reader, given: Any) -> Any:
    """Convert sbatch's [hours:]minutes:seconds and days-hours[:minutes[:seconds]] to seconds; keep other values."""
    text, path = str(given).strip(), (BLOCK, "slurm", "time")
    if re.fullmatch(r"\d{1,9}(\.\d+)?", text):
        readings = f"is {text}, which means {text} seconds here, although sbatch would read {text} minutes"
        if 0 < float(text) < (shortest := SLURM["time"].low or 0):
            reader.problem(path, f"{readings}; it must be at least {shortest} seconds", f"write {text}m")
            return shortest
        where = reader.document.location(*path)
        reader.notes.append(f"warning: {where}: launcher.slurm.time {readings}; write {text}s or {text}m")
    elif re.fullmatch(r"\d{1,9}[-:]\d{1,9}(:\d{1,9})*", text) and text.count(":") <= 2:
        parts = [int(part) for part in re.split("[-:]", text)]
        units = (86400, 3600, 60, 1)[: len(parts)] if "-" in text else (3600, 60, 1)[-len(parts) :]
        return sum(part * unit for part, unit in zip(parts, units, strict=True))
    return given


def _own(reader: Reader, name: str, folder: Path, allow: Sequence[str]) -> tuple[dict[str, Key], str]:
    """Return the keys and the class of a launcher that is described beside the spec; ({}, "") if it is wrong."""
    path = folder / "groups" / BLOCK / f"{name}.yaml"
    known = ["slurm", *sorted(one.stem for one in path.parent.glob("*.yaml"))]
    if name not in known:
        remedy = f"{schema.nearest(name, known)}; a launcher of your own is described in {path}"
        reader.problem((BLOCK, name), "is no launcher", remedy)
        return {}, ""
    try:
        described = source.load(path).data
    except InvalidSpec as error:
        reader.problem((BLOCK, name), f"is described in a file that cannot be read: {error.message}", error.remedy)
        return {}, ""
    if not isinstance(described, dict) or not isinstance(described.get("_target_"), str):
        reader.problem(
            (BLOCK, name), f"is described in {path}, which has no _target_", "write `_target_: module.Class`"
        )
        return {}, ""
    module, _, kind = described["_target_"].rpartition(".")
    file = folder / f"{module}.py"
    if module not in allow:
        reader.problem(
            (BLOCK, name), f"is in the module {module!r}, which is not allowed", f"write `allow: [{module}]`"
        )
    elif not file.is_file():
        reader.problem((BLOCK, name), f"needs {file}, which is not there", f"correct _target_ in {path}")
    own = {
        key: Key(KINDS.get(type(value), "any"), f"option of {name}", value, null=value is None)
        for key, value in described.items() if not key.startswith("_")
    }  # fmt: skip
    return {**NODES, **own}, f"{file.absolute()}:{kind}"
