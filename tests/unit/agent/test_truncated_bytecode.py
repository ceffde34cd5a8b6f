"""Python does not notice that a full disk has truncated the bytecode that it caches."""

import shutil
import subprocess
import sys
from pathlib import Path

import kuiper.agent


def test_the_agent_runs_with_truncated_bytecode(tmp_path):
    agent = shutil.copytree(Path(kuiper.agent.__file__).parent, tmp_path / "agent", ignore=shutil.ignore_patterns("__pycache__"))
    command = [sys.executable, "-I", str(agent), "runs", str(tmp_path)]
    expected = subprocess.run(command, capture_output=True, check=True).stdout
    [cached] = agent.glob("__pycache__/files.*.pyc")
    cached.write_bytes(cached.read_bytes()[:100])
    assert subprocess.run(command, capture_output=True, check=True).stdout == expected
