"""Install the pinned PyTorch into this interpreter's environment, as the CPU build where there is no GPU.

On Linux, pip's default build brings several gigabytes of CUDA libraries. Environment variables:

    TORCH            auto (default), cpu (fail without the CPU build) or default (whatever pip chooses)
    TORCH_CPU_INDEX  the package index with the CPU builds; default: PyTorch's own

Only torch and torchvision come from that index. Their dependencies are left to the installation of kuiper.
Arguments are passed on to pip.
"""

from __future__ import annotations

import os
import re
import runpy
import shutil
import subprocess
import sys
from importlib import metadata
from pathlib import Path

ROOT = Path(__file__).parents[1]
CPU_INDEX = runpy.run_path(str(ROOT / "kuiper/cluster/prepare/torch_builds.py"))["index_of"]("cpu")
CONSTRAINTS = ROOT / "constraints.txt"
PINNED = dict(re.findall(r"^(torch|torchvision)==(\S+)", CONSTRAINTS.read_text(), re.MULTILINE))
INSTALL = [sys.executable, "-m", "pip", "install", "-q", "--disable-pip-version-check", "--no-deps", *sys.argv[1:]]


def has_gpu() -> bool:
    """Tell if the NVIDIA driver lists a GPU."""
    tool = shutil.which("nvidia-smi") or shutil.which("nvidia-smi", path="/usr/lib/wsl/lib")
    return tool is not None and subprocess.run([tool, "-L"], capture_output=True).stdout.startswith(b"GPU ")


def install_cpu_build() -> bool:
    """Install the CPU build from pip's configured sources, or else from `CPU_INDEX`; return False if neither has it."""
    torch, torchvision = (f"{name}=={PINNED[name]}+cpu" for name in ("torch", "torchvision"))
    for source in ([], ["--index-url", CPU_INDEX, "--retries", "1", "--timeout", "15"]):
        if subprocess.run([*INSTALL, *source, torch], capture_output=True).returncode == 0:
            # This may fail: kuiper also works with torchvision's default build.
            subprocess.run([*INSTALL, *source, torchvision], capture_output=True)
            return True
    return False


def main() -> int | str:
    """Install torch; return an exit code or an error message."""
    build = os.environ.get("TORCH") or "auto"
    if build not in ("auto", "cpu", "default"):
        return f"TORCH is {build!r}: choose auto, cpu or default"
    installed = {found.version.partition("+")[0] for found in metadata.distributions(name="torch")}
    if build == "auto" and PINNED["torch"] in installed:
        return 0
    if sys.platform == "linux" and (build == "cpu" or (build == "auto" and not has_gpu())):
        if install_cpu_build():
            print("installed the CPU build of PyTorch; for GPUs, run `make clean` and repeat with TORCH=default")
            return 0
        problem = f"the CPU build of PyTorch could not be installed from {CPU_INDEX} (set TORCH_CPU_INDEX for a mirror)"
        if build == "cpu":
            return problem
        print(f"{problem}; installing the default build, which takes several GB", flush=True)
    return subprocess.run([*INSTALL, f"torch=={PINNED['torch']}"]).returncode


if __name__ == "__main__":
    sys.exit(main())
