"""Builds of PyTorch, and the drivers and GPUs that each supports.

scripts/install_torch.py imports this file before kuiper's dependencies exist, so it uses only the standard library.
"""

from __future__ import annotations

import math
import os
from collections.abc import Sequence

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


def cuda_builds(driver: str, capabilities: Sequence[float]) -> list[str]:
    """Return the builds that run on a driver, such as "550.54.15", and on all its GPUs; the preferred one first."""
    return [
        build
        for build, (oldest, low, high) in CUDA_BUILDS.items()
        if int(driver.partition(".")[0]) >= oldest and all(low <= one <= high for one in capabilities)
    ]


def index_of(build: str, mirror: str | None = None) -> str:
    """Return the URL of the package index of a build. TORCH_CPU_INDEX replaces that of the CPU build."""
    if build == "cpu" and not mirror and os.environ.get("TORCH_CPU_INDEX"):
        return os.environ["TORCH_CPU_INDEX"]
    return f"{(mirror or INDEX).rstrip('/')}/{build}"
