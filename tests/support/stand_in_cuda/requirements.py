"""Exit with 1, and say why, if this machine cannot use the stand-in in the environment that the argument names."""

import platform
import shutil
import sys
from pathlib import Path

GIGABYTES = 10


def obstacle(environment):
    if (sys.platform, platform.machine()) != ("linux", "x86_64"):
        return "it needs Linux on x86-64"
    if missing := [program for program in ("gcc", "nm") if not shutil.which(program)]:
        return f"it needs {' and '.join(missing)}"
    free = shutil.disk_usage(environment.parent).free / 1e9
    if free < GIGABYTES and not (environment / "installed").exists():
        return f"it needs {GIGABYTES} GB of free disk for the CUDA build of torch, and {free:.1f} GB are free"
    return ""


if __name__ == "__main__" and (reason := obstacle(Path(sys.argv[1]))):
    sys.exit(f"test-cuda is skipped: {reason}")
