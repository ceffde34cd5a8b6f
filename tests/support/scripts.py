"""Projects with a script and a spec, for the tests of script jobs."""

import json
import subprocess
import sys
import textwrap
from pathlib import Path

import yaml

from kuiper.record.perf import load_perf, scores_by_name
from tests.support.jobs import manager, share_code

TRAIN = """
import argparse, random

parser = argparse.ArgumentParser()
parser.add_argument("--lr", type=float, default=0.1)
parser.add_argument("--seed", type=int, default=0)
parser.add_argument("--rounds", type=int, default=3)
args = parser.parse_args()
random.seed(args.seed)
for step in range(args.rounds):
    print(f"Round {step}")
    print(f"train loss {1 / (1 + step):.3f}")
    print(f"Test accuracy: {0.5 + args.lr * step + random.random() / 100:.4f}")
"""
SCORES = ["Round {step+1}", "Test accuracy: {top_1*100}"]
WAITS = """
import os, time
def wait_for(path):
    while not os.path.exists(path):
        time.sleep(0.02)
"""
RANKS = """
import argparse, os, socket, time

parser = argparse.ArgumentParser()
parser.add_argument("--rank", type=int)
parser.add_argument("--master")
args = parser.parse_args()
host, port = args.master.rsplit(":", 1)
print("local", os.environ["LOCAL_RANK"], "of", os.environ["LOCAL_WORLD_SIZE"], "on machine", os.environ["GROUP_RANK"])
assert os.environ["TORCHELASTIC_RUN_ID"]
if args.rank == 0:
    with socket.create_server(("", int(port))) as server:
        print("sum", sum(int(server.accept()[0].recv(8)) for _ in range(int(os.environ["WORLD_SIZE"]) - 1)))
else:
    while (connection := socket.socket()).connect_ex((host, int(port))):
        time.sleep(0.02)
    connection.sendall(b"%d" % args.rank)
"""
"""Rank 0 prints the sum of the other ranks."""
RANKS_SCRIPT = {"command": "python main.py --rank $RANK --master $MASTER_ADDR:$MASTER_PORT", "scores": ["sum {total}"]}
DDP = """
import os
import torch
import torch.distributed as dist

dist.init_process_group("gloo")
torch.manual_seed(0)
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(3, 1))
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
inputs = torch.randn(dist.get_world_size(), 8, 3)[dist.get_rank()]
for step in range(1, 4):
    optimizer.zero_grad()
    (loss := (model(inputs) - inputs.sum(1, keepdim=True)).square().mean()).backward()
    optimizer.step()
    print(f"step {step} loss {loss.item():.6f}", flush=True)
dist.barrier()
os._exit(0)  # Gloo's threads can abort an interpreter that shuts down.
"""


def write_files(folder: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(textwrap.dedent(text))


def project(folder: Path, source: str = TRAIN, script=None, job_conf=None, **keys) -> Path:
    """Write main.py and conf.yml into a folder, and return the spec."""
    script = {"command": "python main.py", "scores": SCORES} | (script or {})
    spec = {"job_name": "job", "log_path": str(folder / "logs"), **keys, "job_conf": {"script": script, **(job_conf or {})}}
    write_files(folder, {"main.py": source, "conf.yml": yaml.safe_dump(spec, sort_keys=False)})
    if not Path(spec["log_path"]).exists():
        share_code(Path(spec["log_path"]))
    return folder / "conf.yml"


def git(folder: Path, *tracked: str) -> None:
    """Make a folder a checkout that tracks some files."""
    subprocess.run(["git", "init", "-q", str(folder)], check=True)
    subprocess.run(["git", "-C", str(folder), "add", "-f", *tracked], check=True)


def install_editable(environment: Path, folder: Path, mapped: list[str]) -> None:
    """Make an environment with the files of `pip install -e`: a path to a folder, or a finder for some of its modules."""
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", environment], check=True)
    [packages] = environment.glob("lib/*/site-packages")
    if not mapped:
        write_files(packages, {"own.pth": str(folder)})
        return
    # In this process, another test may have imported distutils, after which setuptools refuses to load.
    mapping = {name: str(folder / name) for name in mapped}
    code = f"from setuptools.command.editable_wheel import _finder_template as t; print(t('own', {mapping}, {{}}))"
    finder = subprocess.check_output([sys.executable, "-c", code], text=True)
    write_files(packages, {"__editable___own_finder.py": finder, "own.pth": "import __editable___own_finder as f; f.install()"})


def submitted(spec: Path, *arguments: str, code: int = 0) -> list[dict]:
    """Submit, follow, and return what --json says of each job."""
    done = manager("submit", str(spec), "--follow", "--json", *arguments)
    assert done.returncode == code, done.stdout + done.stderr
    return json.loads(done.stdout)


def output(*words: str, code: int = 0) -> str:
    done = manager(*map(str, words))
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def curve(job: dict, name: str = "top_1") -> dict[int, float]:
    perf = scores_by_name(load_perf(Path(job["run_dir"], "ps", "training_perf")))
    return {step: each[name] for step, each in perf.items()}


def log_of(job: dict, process: str = "ps") -> str:
    return Path(job["run_dir"], process, "log").read_text(errors="replace")
