"""Install the pinned PyTorch into this interpreter's environment, in the build that suits the NVIDIA driver and GPUs.

Without a driver that is the CPU build, because pip's default on Linux brings several gigabytes of CUDA libraries.
Environment variables:

    TORCH            auto, cpu, a CUDA build such as cu132, or default (whatever pip chooses). The environment
                     remembers it; a new one starts with auto.
    TORCH_INDEX      a mirror of PyTorch's package index, with one folder per build
    TORCH_CPU_INDEX  the package index with the CPU builds, if TORCH_INDEX is not set

Only torch and torchvision come from these. Their dependencies are left to the installation of kuiper.
`--check` changes nothing, and exits with 1 if the build or the choice has to change. Other arguments go to pip.
"""

import os
import platform
import re
import subprocess
import sys
from importlib import metadata
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
sys.path.insert(0, str(ROOT))

# kuiper's dependencies are not installed yet. These two modules need only the standard library.
from kuiper.agent.survey import nvidia_driver  # noqa: E402
from kuiper.cluster.prepare.torch_builds import (  # noqa: E402
    CUDA_BUILDS,
    OF_TORCH_BUILD,
    cuda_builds,
    dropped_in,
    index_of,
    why_no_wheel,
)

PINNED = dict(re.findall(r"^(torch|torchvision)==(\S+)", (ROOT / "constraints.txt").read_text(), re.MULTILINE))
PYPI_BUILD = "cu132"
"""The build of the pinned torch that PyPI has for Linux, under a version without a local part."""
CHOICE = Path(sys.prefix, "torch-choice")
PIP = [sys.executable, "-m", "pip", "-q", "--disable-pip-version-check"]


def installed(name: str) -> metadata.Distribution | None:
    """Return an installed package, or None."""
    return next(iter(metadata.distributions(name=name)), None)


def installed_build() -> str:
    """Return the installed build of torch, such as "cu132"; "" if there is none. PyPI's metadata does not name it."""
    torch = installed("torch")
    if torch is None:
        return ""
    source = Path(str(torch.locate_file("torch/version.py")))
    found = re.search(r"^__version__ = .*\+([\w.]+)", source.read_text() if source.is_file() else "", re.MULTILINE)
    return found[1] if found else torch.version.partition("+")[2]


def acceptable_builds(choice: str) -> list[str]:
    """Return the builds that a choice allows here, the preferred one first; [] if any will do."""
    if choice == "default" or sys.platform != "linux":
        return []
    if choice != "auto":
        return [choice]
    if (found := nvidia_driver()) is None:  # the environment may be shared with hosts that have GPUs
        return []
    return cuda_builds(found["driver"], found["capabilities"]) or sys.exit(
        f"no build of PyTorch supports the NVIDIA driver {found['driver']} with GPUs of compute capability "
        f"{', '.join(map(str, found['capabilities'])) or 'unknown'}: update the driver, or repeat with TORCH=cpu"
    )


def is_wrong(choice: str, builds: list[str]) -> bool:
    """Tell if the installed build has to go. `auto` leaves one that the table does not know, such as a user's own."""
    build = installed_build()
    return bool(builds) and build not in builds and (choice != "auto" or build in ("cpu", *CUDA_BUILDS))


def libraries_of(name: str, found: set[str]) -> set[str]:
    """Add the installed CUDA libraries that a package requires, directly or not, to `found` and return it."""
    package = installed(name)
    for requirement in (package.requires or ()) if package else ():
        library = re.split(r"[^\w.-]", requirement)[0]
        if library.startswith(OF_TORCH_BUILD) and library not in found and installed(library):
            found.add(library)
            libraries_of(library, found)
    return found


def pip_install(*words: str, quiet: bool = True) -> bool:
    """Install a package without its dependencies, in place of the installed one; return False if that fails."""
    command = [*PIP, "install", "--no-deps", "--force-reinstall", *sys.argv[1:], *words]
    return subprocess.run(command, capture_output=quiet).returncode == 0


def install(builds: list[str]) -> str:
    """Install the first build that pip's configured sources or its own index have; return it, or "" if none is there.

    No builds stand for pip's own choice, "default".
    """
    stale, torch = libraries_of("torch", set()) | {"torchvision"}, f"torch=={PINNED['torch']}"
    chosen = "default" if not builds and pip_install(torch, quiet=False) else ""
    for build in builds:
        if build == PYPI_BUILD and pip_install(torch.replace("==", "===")):  # `==` also matches 2.16.0+cpu
            chosen = build
            break
        sources = [], ["--index-url", index(build), "--retries", "1", "--timeout", "15"]
        if (source := next((each for each in sources if pip_install(*each, f"{torch}+{build}")), None)) is not None:
            chosen = build
            # This may fail: kuiper also works with torchvision's default build.
            if pip_install(*source, f"torchvision=={PINNED['torchvision']}+{build}"):
                stale.remove("torchvision")
            break
    # The libraries of CUDA 12 and 13 have different names and some of the same files, so they must not be mixed.
    if chosen and (stale := set(filter(installed, stale))):
        subprocess.run([*PIP, "uninstall", "-y", *sorted(stale)], check=True)
    return chosen


def index(build: str) -> str:
    """Return the URL of the package index of a build."""
    return index_of(build, os.environ.get("TORCH_INDEX"))


def unavailable(builds: list[str]) -> str:
    """Return the message for builds that no source has."""
    mirror = "TORCH_CPU_INDEX" if builds == ["cpu"] else "TORCH_INDEX"
    return (
        f"PyTorch {PINNED['torch']} could not be installed as {' or '.join(builds)}, from pip's sources "
        f"or from {index(builds[0])} (set {mirror} for a mirror)"
    )


def known_cause(builds: list[str]) -> str:
    """Return lines with the cause and the remedy if PyTorch has no wheel for this machine; else ""."""
    if first := dropped_in(PINNED["torch"], builds):
        return f"\nPyTorch has no such build from {first} on: update the driver, or see docs/gpus.md#the-pytorch-build"
    name, version = platform.libc_ver()
    libc = None if sys.platform != "linux" else f"{name} {version}" if name == "glibc" else ""
    known = why_no_wheel(PINNED["torch"], builds, platform.python_version(), libc)
    return f"\n{known[0]}: {known[1]}\nto change Python, run `make clean`, and repeat with PYTHON=..." if known else ""


def replace(choice: str, builds: list[str]) -> None:
    """Install torch for a choice. Exit with a message if that fails, which leaves the installed one as it is."""
    if builds:
        if not (build := install(builds)):
            sys.exit(unavailable(builds) + known_cause(builds))
        print(f"installed the {build} build of PyTorch")
        return
    if choice == "auto" and sys.platform == "linux":
        if install(["cpu"]):
            print("installed the CPU build of PyTorch; to use GPUs of other hosts, name a build: TORCH=cu132")
            return
        print(f"{unavailable(['cpu'])}; installing the default build, which takes several GB", flush=True)
    if not install([]):
        sys.exit(f"PyTorch {PINNED['torch']} could not be installed{known_cause([])}")


def main() -> int | str:
    """Install torch if needed; return an exit code or an error message."""
    remembered = CHOICE.read_text().strip() if CHOICE.exists() else "auto"
    choice, choices = os.environ.get("TORCH") or remembered, ("auto", "cpu", "default", *CUDA_BUILDS)
    if choice not in choices:
        return f"TORCH is {choice!r}: choose one of {', '.join(choices)}"
    builds = acceptable_builds(choice)
    if sys.argv[1:] == ["--check"]:
        return int(choice != remembered or is_wrong(choice, builds))
    version, _, local = (torch.version if (torch := installed("torch")) else "").partition("+")
    if version != PINNED["torch"] or is_wrong(choice, builds) or (local and choice == "default" != remembered):
        replace(choice, builds)
    if choice != remembered:
        CHOICE.write_text(f"{choice}\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
