"""The memory of a process whose nodes replace their states, against the size of those states."""

import os
import platform
import subprocess
import sys

import pytest

from kuiper.kinds.training import KEEP_MEMORY

NODES, MEGABYTES = 60, 8
PROGRAM = f"""
import psutil, torch
from kuiper.record.state_store import StateStore

store, versions, others = StateStore(), {{}}, []
model = torch.ones({MEGABYTES} * 250_000)
before, peak = psutil.Process().memory_info().rss, 0
for step in range(4):
    for node in range({NODES}):
        gradient = model.clone()
        old, versions[node] = versions.get(node), store.add([model, bytes(100)])
        others.append([torch.zeros(size) for size in (1, 10, 100)])
        del gradient
        store.discard(old)
        peak = max(peak, psutil.Process().memory_info().rss)
print((peak - before) / 1e6)
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="the holes are those of glibc's heap")
def test_replaced_states_do_not_stay_in_memory() -> None:
    variables = os.environ | KEEP_MEMORY | {"THP_MEM_ALLOC_ENABLE": "1"}
    printed = subprocess.run([sys.executable, "-c", PROGRAM], env=variables, capture_output=True, text=True, check=True)
    assert float(printed.stdout) < NODES * MEGABYTES + 400  # The heap is trimmed every 268 MB.
