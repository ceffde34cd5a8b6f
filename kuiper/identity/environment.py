"""The environment of a run: enough to understand a number months later."""

import os
import platform
import re
import sys
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Any

import kuiper

PACKAGES = (
    "kuiper", "torch", "torchvision", "numpy", "scikit-learn", "scipy", "hydra-core", "omegaconf",
    "PyYAML", "cryptography", "typer", "rich", "matplotlib", "wandb",
    "tensorboard", "transformers", "tokenizers", "peft", "timm", "datasets",
)  # fmt: skip
NUMERIC = ("torch", "torchvision", "numpy")
"""Packages that compute."""
VARIABLES = (
    "ATEN_CPU_CAPABILITY", "OMP_NUM_THREADS", "MKL_NUM_THREADS", "OPENBLAS_NUM_THREADS",
    "GOMP_SPINCOUNT", "OMP_WAIT_POLICY", "MALLOC_MMAP_THRESHOLD_", "MALLOC_TRIM_THRESHOLD_",
    "THP_MEM_ALLOC_ENABLE", "CUDA_VISIBLE_DEVICES",
)  # fmt: skip
_INSTRUCTIONS = re.compile(r"sse|ssse|avx|amx|fma|f16c|asimd|sve|bf16|i8mm|fphp")
"""Prefixes of the instruction sets for arithmetic, on x86 and ARM. Other flags also change with the kernel."""


def environment(code: str | None = None, git: Mapping[str, Any] | None = None) -> dict[str, Any]:
    """Interpreter, machine, package versions (None: not installed), code, thread settings.

    Nothing that is described is imported, so this costs milliseconds.

    Args:
        code: the digest of the code that runs.
        git: the checkout that it was taken from.
    """
    return {
        "python": platform.python_version(),
        "executable": sys.executable,
        **machine(),
        "cores": len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count(),
        "packages": {name: _version(name) for name in PACKAGES},
        "code": code,
        "git": git,
        "variables": {name: os.environ.get(name) for name in VARIABLES},
    }


def machine() -> dict[str, Any]:
    """Describe the system and its CPU. Only the first call of a process asks the system, and its forks need not."""
    return {
        "platform": platform.platform(),
        "hostname": platform.node(),
        "cpu": _cpuinfo().get("model name") or platform.processor() or platform.machine(),
        "cpu_kind": cpu_kind(_cpuinfo()),
    }


def environment_of(python: str | None) -> dict[str, Any]:
    """Return `environment()`, with the packages of another virtual or conda environment if that is a script's."""
    prefix = Path(python or sys.executable).parent.parent
    folders = sorted(prefix.glob("lib/python3*/site-packages"))
    if prefix == Path(sys.prefix) or not folders:
        return environment()
    installed = (_installed((str(folders[-1]),)) or {}) | {"kuiper": kuiper.__version__}
    packages = {name: installed.get(_normalized(name)) for name in PACKAGES}
    version = folders[-1].parent.name.removeprefix("python")
    return environment() | {"python": version, "executable": python, "packages": packages}


def cpu_kind(cpuinfo: Mapping[str, str]) -> dict[str, str] | None:
    """Return the facts by which libraries choose their kernels, or None if the system does not report them.

    These facts decide how a CPU rounds. NumPy and oneDNN choose by instruction set, MKL also by vendor, and OpenBLAS
    by family and model. The name does not tell: virtual machines call several generations "AMD EPYC".

    Args:
        cpuinfo: the fields of one processor in /proc/cpuinfo.
    """
    flags = cpuinfo.get("flags") or cpuinfo.get("Features")
    if not flags:
        return None
    return {
        "vendor": cpuinfo.get("vendor_id") or cpuinfo.get("CPU implementer", ""),
        "family": cpuinfo.get("cpu family") or cpuinfo.get("CPU architecture", ""),
        "model": cpuinfo.get("model") or cpuinfo.get("CPU part", ""),
        "instructions": " ".join(sorted(filter(_INSTRUCTIONS.match, flags.split()))),
    }


def drift(before: Mapping[str, Any], now: Mapping[str, Any], *, speed: bool = False) -> list[str]:
    """Return the differences between two environments that may change rounding: library versions and the CPU.

    CPUs are compared by `cpu_kind`. If an environment lacks it, as up to 0.10.0, only their names are compared, and an
    empty list does not show that they round alike.

    Args:
        speed: also report CPUs of one kind that have different names, since their times may differ.
    """
    old, new = before.get("packages") or {}, now.get("packages") or {}
    changes = [f"{name} {old.get(name)} -> {new.get(name)}" for name in NUMERIC if old.get(name) != new.get(name)]
    old_kind, new_kind = before.get("cpu_kind"), now.get("cpu_kind")
    is_known = bool(old_kind and new_kind)
    if before.get("cpu") != now.get("cpu") and (speed or not is_known or old_kind != new_kind):
        changes.append(f"{before.get('cpu')} -> {now.get('cpu')}")
    elif old_kind and new_kind and old_kind != new_kind:
        changes.append(
            f"{now.get('cpu')} with {_distinction(old_kind, new_kind)} -> {_distinction(new_kind, old_kind)}"
        )
    return changes


def _distinction(kind: Mapping[str, str], other: Mapping[str, str]) -> str:
    """Describe a CPU by the first fact that separates it from another one."""
    for key in ("vendor", "family", "model"):
        if kind.get(key) != other.get(key):
            return f"{key} {kind.get(key)}"
    own, others = (set(each.get("instructions", "").split()) for each in (kind, other))
    return " ".join(sorted(own - others)) or "fewer instruction sets"


@cache
def _version(package: str) -> str | None:
    if package == "kuiper":  # the metadata of an editable install or of a host may be of another version
        return kuiper.__version__
    if (installed := _installed(tuple(sys.path))) is not None:
        return installed.get(_normalized(package))
    from importlib import metadata

    try:
        return metadata.version(package)
    except metadata.PackageNotFoundError:
        return None


@cache
def _installed(folders: tuple[str, ...]) -> dict[str, str] | None:
    """Return the versions in the names of .dist-info folders; None if a package is installed in another way.

    This takes a twentieth of the time of `importlib.metadata`, which a short job would notice.
    """
    versions: dict[str, str] = {}
    wanted = set(map(_normalized, PACKAGES)) - {"kuiper"}
    for folder in (each for each in folders if os.path.isdir(each) and os.access(each, os.R_OK)):
        for stem, suffix in map(os.path.splitext, os.listdir(folder)):
            name, _, version = stem.partition("-")
            if suffix in (".egg-info", ".egg") and _normalized(name) in wanted:
                return None
            if suffix == ".dist-info":
                versions.setdefault(_normalized(name), version)
    return versions


def _normalized(name: str) -> str:
    return re.sub(r"[-_.]+", "_", name).lower()


@cache
def _cpuinfo() -> dict[str, str]:
    """Return the fields of the first processor; none on a system other than Linux."""
    try:
        first = Path("/proc/cpuinfo").read_text().partition("\n\n")[0]
    except OSError:
        return {}
    fields = (line.partition(":") for line in first.splitlines())
    return {key.strip(): value.strip() for key, _, value in fields}
