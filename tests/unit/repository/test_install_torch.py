"""`make install` chooses the build of torch, with a stand-in for nvidia-smi and small wheels on a local index."""

import os
import re
import shutil
import subprocess
import sys
import venv
from collections.abc import Iterator
from pathlib import Path

import pip
import pytest

from tests.cluster.wheelhouse import Index, only_this, publish, served

ROOT = Path(__file__).parents[3]
PINNED = dict(re.findall(r"^(torch|torchvision)==(\S+)", (ROOT / "constraints.txt").read_text(), re.MULTILINE))
TORCH, VISION = PINNED["torch"], PINNED["torchvision"]
pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux has several builds"),
    pytest.mark.skipif(os.path.exists("/proc/driver/nvidia"), reason="a real driver would be found"),
]


@pytest.fixture(scope="module")
def index(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Index]:
    """PyPI in `simple`, whose torch is cu132 under a plain version, and PyTorch's index in `whl`."""
    folder = tmp_path_factory.mktemp("index")
    for build, where, local in (("cu132", "simple", ""), ("cpu", "whl/cpu", "+cpu"), ("cu126", "whl/cu126", "+cu126")):
        needs = [] if build == "cpu" else [f"cuda-toolkit-{build}[cudnn]==1"]
        publish(folder / where, "torch", TORCH + local, {"torch/version.py": f"__version__ = '{TORCH}+{build}'\n"}, needs)
        publish(folder / where, "torchvision", VISION + local)
        publish(folder / "simple", f"cuda-toolkit-{build}", "1", requires=[f"nvidia-cudnn-{build}"])
        publish(folder / "simple", f"nvidia-cudnn-{build}", "1", {"nvidia/libcudnn.so": build})
    with served(folder) as serving:
        yield serving


class Clone:
    """A folder with our Makefile, and an environment that has only pip."""

    def __init__(self, folder: Path, index: Index) -> None:
        self.folder = folder
        for name in ("Makefile", "scripts", "setup.cfg", "setup.py", "pyproject.toml", "constraints.txt"):
            (folder / name).symlink_to(ROOT / name)
        venv.create(folder / ".venv", symlinks=True)
        [self.packages] = folder.glob(".venv/lib/*/site-packages")
        (self.packages / "pip").symlink_to(Path(pip.__file__).parent)
        (folder / "bin").mkdir()
        self.variables = {"PATH": str(folder / "bin"), "TORCH_INDEX": f"{index.url}/whl", **only_this(index)}

    def driver(self, answer: str) -> None:
        (self.folder / "bin/nvidia-smi").write_text(f"#!/bin/sh\necho '{answer}'\n")
        (self.folder / "bin/nvidia-smi").chmod(0o755)

    def run(self, *words: str, **variables: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(words, cwd=self.folder, env=self.variables | variables, capture_output=True, text=True)

    def script(self, *words: str, **variables: str) -> subprocess.CompletedProcess[str]:
        return self.run(".venv/bin/python", "scripts/install_torch.py", *words, **variables)

    def installed(self) -> list[str]:
        return sorted(path.stem for path in self.packages.glob("*.dist-info"))

    def pretend(self, build: str) -> None:
        """Leave what pip would of a build."""
        about = self.packages / f"torch-{TORCH}+{build}.dist-info"
        about.mkdir()
        (about / "METADATA").write_text(f"Name: torch\nVersion: {TORCH}+{build}\n")


@pytest.fixture
def clone(tmp_path: Path, index: Index) -> Clone:
    return Clone(tmp_path, index)


@pytest.mark.parametrize(("driver", "cpu_index", "expected"), [
    ("", "cpu", [f"torch-{TORCH}+cpu", f"torchvision-{VISION}+cpu"]),
    ("", "missing", [f"torch-{TORCH}"]),
    ("580.65.06, 9.0", "cpu", [f"torch-{TORCH}"]),
    ("580.65.06, 7.0", "cpu", [f"torch-{TORCH}+cu126", f"torchvision-{VISION}+cu126"]),
])
def test_a_new_environment_gets_the_build_for_its_driver(clone, index, driver, cpu_index, expected) -> None:
    if driver:
        clone.driver(driver)
    else:
        clone.variables |= {"TORCH_INDEX": "", "TORCH_CPU_INDEX": f"{index.url}/whl/{cpu_index}"}
    done = clone.script()
    assert done.returncode == 0 and clone.installed() == expected, done.stderr
    assert clone.script("--check").returncode == 0


@pytest.mark.parametrize(("build", "driver"), [("cpu", ""), ("cu126", ""), ("cu126", "580.65, 9.0"), ("cu140", "600.1, 9.0")])
def test_a_build_that_is_not_known_to_be_wrong_stays(clone, index, build, driver) -> None:
    clone.pretend(build)
    clone.driver(driver)
    requests = len(index.requests)
    assert clone.script("--check").returncode == clone.script().returncode == 0 and len(index.requests) == requests


@pytest.mark.parametrize(("driver", "choice", "message"), [
    ("", "cuda", "TORCH is 'cuda': choose one of auto, cpu, default, cu130"),
    ("", "cu118", "could not be installed as cu118"),
    ("418.39, 7.0", "auto", "driver 418.39 with GPUs of compute capability 7.0: update the driver, or repeat with TORCH=cpu"),
])
def test_a_failure_leaves_the_environment_as_it_is(clone, driver, choice, message) -> None:
    clone.pretend("cpu")
    clone.driver(driver)
    done = clone.script(TORCH=choice)
    assert done.returncode == 1 and message in done.stderr
    assert clone.installed() == [f"torch-{TORCH}+cpu"] and not (clone.folder / ".venv/torch-choice").exists()


@pytest.mark.skipif(shutil.which("make") is None, reason="needs make")
def test_make_replaces_a_wrong_build_with_its_libraries_and_remembers_a_choice(clone) -> None:
    for tool in ("make", "rm", "touch", "true"):
        (clone.folder / "bin" / tool).symlink_to(shutil.which(tool))

    def make(*words: str) -> int:
        done = clone.run("make", "install", "PYTHON=true", "PIP_INSTALL=python -m pip install -q torch #", *words)
        assert done.returncode < 2, done.stderr
        return done.returncode

    clone.driver("580.65.06, 7.0")
    assert make() == make("--question") == 0
    assert (clone.packages / "nvidia/libcudnn.so").read_text() == "cu126"
    assert make("--question", "TORCH=cpu") == 1

    clone.driver("580.65.06, 12.0")
    assert make() == 0
    assert clone.installed() == ["cuda_toolkit_cu132-1", "nvidia_cudnn_cu132-1", f"torch-{TORCH}"]
    assert (clone.packages / "nvidia/libcudnn.so").read_text() == "cu132"

    assert make("TORCH=cpu") == make("--question") == 0
    assert clone.installed() == [f"torch-{TORCH}+cpu", f"torchvision-{VISION}+cpu"]
    assert make("--question", "TORCH=auto") == 1
