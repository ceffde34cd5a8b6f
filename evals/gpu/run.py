"""Check that kuiper works on the GPUs of a spec's hosts, or of this machine, and write a table for a bug report.

python -m evals.gpu.run [CONF.YML]
"""

import argparse
import platform
import signal
import sys
import tempfile
import time
from pathlib import Path

import torch

import kuiper
from evals.gpu import jobs
from evals.gpu.hosts import Hosts, private_texts, read_spec
from evals.gpu.session import Session
from kuiper.errors import KuiperError

OPTIONAL = "batchnorm-aggregate", "batchnorm-reestimate", "batched", "server-update", "step-time", "nccl", "pretrained"


def parse(words: list[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("spec", nargs="?", type=Path, help="a job spec; only its hosts and their setup are used")
    parser.add_argument("--device", choices=("cuda", "cpu"), default="cuda")
    parser.add_argument("--small", action="store_true", help="sizes that a CPU computes in seconds")
    parser.add_argument("--skip", action="append", choices=OPTIONAL, default=[], help="leave out a part; repeatable")
    parser.add_argument("--out", type=Path, default=Path(__file__).with_name("results.md"))
    parser.add_argument("--minutes", type=float, help="time limit; by default 20, or 60 with a spec")
    return parser.parse_args(words)


def main(words: list[str] | None = None) -> int:
    asked = parse(words)
    try:
        spec = read_spec(asked.spec) if asked.spec else None
    except KuiperError as error:
        print(f"error: {error}", file=sys.stderr)
        return 2
    if spec is None and asked.device == "cuda" and not torch.cuda.is_available():
        remedy = "give a spec with hosts that have one; --device cpu --small tries the script itself"
        print(f"torch {torch.__version__} finds no GPU: {remedy}", file=sys.stderr)
        return 1
    deadline = time.monotonic() + 60 * (asked.minutes or (60 if spec else 20)) - 10
    session = Session(asked.device, asked.small, deadline, asked.out, private=private_texts(spec))
    where = next(iter(spec.launcher), "the hosts of a spec") if spec else "this machine"
    versions = f"kuiper {kuiper.__version__}, torch {torch.__version__}, Python {platform.python_version()}"
    session.show("# GPU checks", "", f"Submitted with {versions}, on {platform.system()}, to {where}.", "")
    session.save()
    if not session.small:
        session.interrupt()
    try:
        with tempfile.TemporaryDirectory(prefix="kuiper-gpu-", ignore_cleanup_errors=True) as name:
            folder = Path(name)
            with session.part("jobs"):
                jobs.Jobs(session, Hosts(session, folder, spec), folder).measure(asked.skip)
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        session.save()
        print(*(f"skipped {line}" for line in session.skipped), f"wrote {asked.out}", sep="\n")
    return 1 if session.failures else 0


if __name__ == "__main__":
    sys.exit(main())
