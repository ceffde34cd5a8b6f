"""Fail if installing an extra of kuiper would replace the installed PyTorch: check_extras.py WHEEL.

Run it in an environment that has kuiper's requirements and none of its extras. pip resolves each extra as it would for
a user, without constraints, and installs nothing.
"""

import json
import subprocess
import sys
import zipfile
from concurrent.futures import ThreadPoolExecutor
from email import message_from_bytes
from importlib import metadata
from pathlib import Path

PROTECTED = ("torch", "torchvision")


def extras_of(wheel: Path) -> list[str]:
    """Return the names of the extras that a wheel declares."""
    with zipfile.ZipFile(wheel) as archive:
        [name] = [name for name in archive.namelist() if name.endswith(".dist-info/METADATA")]
        return message_from_bytes(archive.read(name)).get_all("Provides-Extra", [])


def problem_with(wheel: Path, extra: str) -> str:
    """Return what goes wrong when pip installs an extra, or "" if PyTorch stays as it is."""
    command = [sys.executable, "-m", "pip", "install", "-q", "--dry-run", "--report", "-", f"{wheel}[{extra}]"]
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode:
        return f"the extra {extra} cannot be installed:\n{done.stderr}"
    chosen = {each["metadata"]["name"]: each["metadata"]["version"] for each in json.loads(done.stdout)["install"]}
    replaced = [f"{name} {metadata.version(name)} with {chosen[name]}" for name in PROTECTED if name in chosen]
    return f"the extra {extra} would replace {' and '.join(replaced)}" if replaced else ""


def main(wheel: Path) -> int | str:
    """Check every extra; return 0 or an error message."""
    extras = extras_of(wheel)
    with ThreadPoolExecutor(2) as pool:
        problems = [problem for problem in pool.map(lambda extra: problem_with(wheel, extra), extras) if problem]
    if problems:
        return "\n".join([*problems, "exclude the release that causes this in setup.cfg"])
    print(f"these extras keep torch {metadata.version('torch')}: {', '.join(extras)}")
    return 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
