"""Run the agent from its path up to release 0.4.0, which the scripts of Slurm jobs that wait during an upgrade name."""

import os
import sys
from pathlib import Path

os.execv(sys.executable, [sys.executable, "-I", str(Path(__file__).resolve().parents[2] / "agent"), *sys.argv[1:]])
