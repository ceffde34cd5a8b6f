"""Run a command on emulated macOS."""

import os
import subprocess
from pathlib import Path

from tests.support.jobs import ROOT


def on_mac(python: str, *words: object) -> subprocess.CompletedProcess[str]:
    """Run a subcommand that must succeed."""
    done = subprocess.run([python, str(ROOT / "manager.py"), *map(str, words)], capture_output=True, text=True,
                          env={**os.environ, "PATH": str(Path(python).parent)}, timeout=300)
    assert done.returncode == 0, (words, done.stdout + done.stderr)
    return done
