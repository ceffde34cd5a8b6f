"""The allocator's threshold during an evaluation."""

import os
import platform
import subprocess
import sys

import pytest

PROGRAM = """
import ctypes, os
from kuiper._base.memory.allocator import reusing_large_blocks

libc = ctypes.CDLL(None)
libc.malloc.restype = libc.sbrk.restype = ctypes.c_void_p
os.environ["MALLOC_MMAP_THRESHOLD_"] = str(16 << 20)  # too late for glibc, as in a notebook
with reusing_large_blocks():
    print(libc.malloc(40 << 20) < libc.sbrk(ctypes.c_long(0)))
print(libc.malloc(40 << 20) < libc.sbrk(ctypes.c_long(0)))
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc" or platform.libc_ver()[1] < "2.35", reason="older ones allow 32 MiB at most")
@pytest.mark.parametrize("is_fixed", [True, False])
def test_large_blocks_are_on_the_heap_only_within_the_block_and_only_in_a_jobs_process(is_fixed: bool) -> None:
    variables = {name: value for name, value in os.environ.items() if not name.startswith("MALLOC_")}
    variables |= {"MALLOC_MMAP_THRESHOLD_": str(16 << 20)} if is_fixed else {}
    printed = subprocess.run([sys.executable, "-c", PROGRAM], env=variables, capture_output=True, text=True, check=True).stdout
    assert printed.split() == [str(is_fixed), "False"]
