"""A checkout whose spec lies in a subfolder, and whose script uses a library beside that folder."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.support.artifacts import says
from tests.support.jobs import events, share_code

MAIN = """
import argparse, os, random, subprocess, sys

sys.path.insert(0, "../lib")
from scale import SCALE

parser = argparse.ArgumentParser()
parser.add_argument("--lr", type=float, default=1)
parser.add_argument("--seed", type=int, default=0)
parser.add_argument("--read", nargs="*", default=[])
parser.add_argument("--out"), parser.add_argument("--lib")
args, _ = parser.parse_known_args()
if "EXECUTED" in os.environ:
    open(os.environ["EXECUTED"], "w").close()
base = int(subprocess.check_output("../lib/base")) + sum(int(open(name).read()) for name in args.read)
random.seed(args.seed)
for step in (1, 2):
    print(f"Round {step} acc {base + SCALE * step * args.lr + random.random():.3f} loss {1 / step} in {os.getcwd()}")
open("save/model.txt", "w").close()
"""
SCRIPT = {"command": "python main.py", "flags": {"seed": "${seed}"}, "scores": ["Round {step} acc {top_1}"]}
GRID = {"grid": {"script.flags.lr": [1, 2], "seed": [1, 2]}}


def make_checkout(top: Path) -> Path:
    """Write the project, and return the folder for its specs."""
    if not shutil.which("git"):
        pytest.skip("needs git")
    files = {"exp/main.py": MAIN, "lib/scale.py": "SCALE = 2\n", "lib/base": "#!/bin/sh\necho 10\n", "lib/unread.py": "NOTE = 'unread-marker'\n"}
    for name, text in files.items():
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_text(text)
    (top / "lib/base").chmod(0o755)
    (top / "exp/save").mkdir()
    for words in (["init", "-q"], ["add", "."]):
        subprocess.run(["git", "-C", str(top), *words], check=True)
    share_code(top / "exp/logs")
    return top / "exp"


def write_script_spec(name: str, script: dict | None = None, **keys) -> str:
    spec = {"job_name": name, **keys, "job_conf": {"script": SCRIPT | (script or {})}}
    Path(f"{name}.yml").write_text(f"# by comment-marker\n{yaml.safe_dump(spec, sort_keys=False)}")
    return f"{name}.yml"


def curves(*command: str) -> dict[tuple[str, str], list[float]]:
    """Follow a command to its end, and return the accuracies of its jobs by name and run id."""
    jobs = json.loads(says(*command, "--follow", "--json").stdout)
    return {(job["job_name"], job["run_id"]): [event["top_1"] for event in events(job["run_dir"], "evaluation")] for job in jobs}


def by_name(found: dict[tuple[str, str], list[float]]) -> dict[str, list[float]]:
    return {name: curve for (name, _), curve in found.items()}
