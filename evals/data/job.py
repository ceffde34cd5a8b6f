"""Run a simulation in a new process, and measure its memory (Linux only)."""

import json
import os
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parents[2]


def peak_megabytes(conf: dict[str, Any], cache: str) -> float:
    """Return the peak private memory of a job that has this `job_conf` and this folder as its dataset cache."""
    environment = os.environ | {"KUIPER_CACHE": cache, "OMP_NUM_THREADS": "1", "CUDA_VISIBLE_DEVICES": ""}
    with tempfile.TemporaryDirectory() as folder:
        spec = Path(folder, "conf.yml")
        spec.write_text(json.dumps({"job_name": "data", "log_path": folder, "job_conf": conf}))
        command = [sys.executable, str(ROOT / "manager.py"), "run", str(spec)]
        process, peak = subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL), 0
        while process.poll() is None:
            status = Path(f"/proc/{process.pid}/status").read_text()
            peak = max(peak, sum(map(int, re.findall(r"(?:RssAnon|RssShmem|VmSwap):\s+(\d+)", status))))
            time.sleep(0.01)
    if process.returncode or not peak:
        raise SystemExit("the job failed" if process.returncode else "/proc does not report RssAnon")
    return peak * 1024 / 1e6
