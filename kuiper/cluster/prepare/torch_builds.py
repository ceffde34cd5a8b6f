"""Builds of PyTorch, and the drivers and GPUs that each supports.

scripts/install_torch.py imports this file before kuiper's dependencies exist, so it uses only the standard library.
"""

import math
import os
import shlex
from collections.abc import Iterable, Sequence

from kuiper._base.versions import release

INDEX = "https://download.pytorch.org/whl"
OF_TORCH_BUILD = ("nvidia-", "cuda-", "triton", "pytorch-triton")
"""Beginnings of the names of packages whose versions follow the host's build of torch, not the submitter's."""
CUDA_BUILDS = {
    "cu130": (580, 7.5, math.inf),
    "cu132": (580, 7.5, math.inf),
    "cu128": (525, 7.5, math.inf),
    "cu129": (525, 7.5, math.inf),
    "cu126": (525, 5.0, 9.9),
    "cu124": (525, 5.0, 9.9),
    "cu121": (525, 5.0, 9.9),
    "cu118": (450, 3.7, 9.9),
}
"""Oldest driver, and lowest and highest compute capability, of each build in order of preference.

A driver runs every CUDA release of its major version. The capabilities are from PyTorch's support matrix (RELEASE.md).
"""
_DROPPED_IN = {"cu121": "2.6", "cu124": "2.7", "cu118": "2.8", "cu128": "2.12", "cu129": "2.12", "cu126": "2.15"}
"""The first release of torch without each build."""
_PYTHON_SINCE = {"3.14": "2.9", "3.15": "2.15"}
"""A release from which on torch has wheels for each Python."""
_CONFLICTING = {"dp_accounting": "0.7.0"}
"""Releases of other libraries whose requirements contradict those of torch. setup.cfg excludes them too."""


def pip_arguments(packages: Iterable[str]) -> str:
    """Return the quoted arguments of `pip install` for these packages, without releases that would break torch."""
    return shlex.join(f"{name}!={_CONFLICTING[name]}" if name in _CONFLICTING else name for name in packages)


def cuda_builds(driver: str, capabilities: Sequence[float]) -> list[str]:
    """Return the builds that run on a driver, such as "550.54.15", and on all its GPUs; the preferred one first."""
    return [
        build
        for build, (oldest, low, high) in CUDA_BUILDS.items()
        if int(driver.partition(".")[0]) >= oldest and all(low <= one <= high for one in capabilities)
    ]


def dropped_in(torch: str, builds: Sequence[str]) -> str:
    """Return the first release without any of these builds, if `torch` is that or a later one; else ""."""
    if not builds or not _DROPPED_IN.keys() >= set(builds):
        return ""
    first = max((_DROPPED_IN[build] for build in builds), key=release)
    return first if release(torch) >= release(first) else ""


def why_no_wheel(torch: str, builds: Sequence[str], python: str, libc: str | None) -> tuple[str, str] | None:
    """Return the cause and the remedy if PyTorch publishes no wheel for a machine; None if no cause is known.

    This only explains a failed download. It refuses nothing beforehand, since a site may have wheels of its own.

    Args:
        builds: the builds that suit the machine.
        libc: such as "glibc 2.36"; "" for another C library, and None outside Linux.
    """
    if libc == "" or (libc and release(libc) < (2, 28) and release(torch) >= (2, 7)):
        cause = f"torch {torch} needs glibc 2.28 or newer, and the system has {libc or 'another C library'}"
        return cause, "use a system or container with a newer glibc, or an environment with torch from conda-forge"
    if first := dropped_in(torch, builds):
        return (
            f"torch has no build for this driver and these GPUs ({', '.join(builds)}) from release {first} on",
            f"run `pip install 'torch<{first}' torchvision` on this machine, whose release the hosts get; "
            "with GPUs of compute capability 7.5 or higher, updating the driver to 580 also helps",
        )
    known = [one for one, since in _PYTHON_SINCE.items() if release(torch) >= release(since)]
    if known and release(python)[:2] > release(known[-1]):
        return f"Python {python} may be too new for torch {torch}", f"use Python {known[-1]}"
    return None


def index_of(build: str, mirror: str | None = None) -> str:
    """Return the URL of the package index of a build. TORCH_CPU_INDEX replaces that of the CPU build."""
    if build == "cpu" and not mirror and os.environ.get("TORCH_CPU_INDEX"):
        return os.environ["TORCH_CPU_INDEX"]
    return f"{(mirror or INDEX).rstrip('/')}/{build}"
