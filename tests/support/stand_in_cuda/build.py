"""Compile the stand-in, and install it into this interpreter's environment, which has the CUDA 13 build of torch."""

import re
import shutil
import subprocess
import sysconfig
from pathlib import Path

SOURCE = Path(__file__).parent
PACKAGES = Path(sysconfig.get_path("purelib"))
TARGET = PACKAGES / SOURCE.name
HEADERS = PACKAGES / "nvidia/cu13/include", PACKAGES / "triton/backends/nvidia/include"
NEEDS_NO_GPU = re.compile("GetVersion|GetCudartVersion|GetProperty|ErrorString|StatusString")
ONLY_PREPARES = re.compile("Create|Destroy|Set|Get|Init|Derive")


def library_stubs():
    """Return a line of C for each function of cuBLAS and cuDNN that torch uses and runtime.c does not define."""
    symbols = subprocess.check_output(["nm", "-D", "--undefined-only", PACKAGES / "torch/lib/libtorch_cuda.so"], text=True)
    names = set(re.findall(r"\b(?:cublas|cudnn)[A-Z]\w+", symbols)) - set(re.findall(r"\w+", (SOURCE / "runtime.c").read_text()))
    return [f"{'SUCCEED' if ONLY_PREPARES.search(name) else 'LAUNCH'}({name})\n" for name in sorted(names) if not NEEDS_NO_GPU.search(name)]


def compile_library(source, name):
    includes = [f"-I{folder}" for folder in HEADERS]
    subprocess.run(["gcc", "-O1", "-shared", "-fPIC", f"-Wl,-soname,{name}", *includes, source, "-o", name, "-ldl", "-lpthread"], cwd=TARGET, check=True)


if __name__ == "__main__":
    shutil.rmtree(TARGET, ignore_errors=True)
    shutil.copytree(SOURCE, TARGET)
    (TARGET / "library_stubs.h").write_text("".join(library_stubs()))
    compile_library("runtime.c", "libcuda.so.1")
    compile_library("nvml.c", "libnvidia-ml.so.1")
    TARGET.with_suffix(".pth").write_text(f"import {TARGET.name}; {TARGET.name}.activate()\n")
