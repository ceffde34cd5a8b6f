"""What `kuiper.compile_ahead` compiles is what submitted jobs load."""

import os
import subprocess
import sys
from pathlib import Path

from tests.support.jobs import ROOT


def test_the_first_job_after_it_compiles_no_kernel(tmp_path: Path) -> None:
    env = {**os.environ, "NUMBA_CACHE_DIR": str(tmp_path / "cache"), "XDG_STATE_HOME": str(tmp_path / "state")}

    def kernels_after(*words: str) -> dict[Path, int]:
        subprocess.run([sys.executable, *words], cwd=ROOT, env=env, check=True)
        return {path: path.stat().st_mtime_ns for path in (tmp_path / "cache").rglob("*.nbc")}

    ahead = kernels_after("-m", "kuiper.compile_ahead")
    job = ["configs/quickstart.yml", "-o", f"log_path={tmp_path / 'logs'}", "--smoke", "--follow"]
    assert ahead and kernels_after("manager.py", "submit", *job) == ahead
