"""What exists, checked and measured on a GPU in at most twelve minutes; writes results.md beside this file.

python -m evals.gpu.run [--device cuda|cpu] [--small] [--out results.md] [--minutes 12]
"""

from __future__ import annotations

import argparse
import platform
import signal
import sys
import tempfile
import time
from pathlib import Path

import torch

from evals.gpu import beside, federated, rows, shared, training
from evals.gpu.session import Session


def heading(session: Session) -> list[str]:
    """The card, or the CPU, and the versions."""
    if session.device == "cpu":
        return ["# On a CPU", "", f"{platform.processor() or platform.machine()}, torch {torch.__version__}."]
    about = torch.cuda.get_device_properties(0)
    return [
        f"# On {about.name}",
        "",
        f"{about.total_memory / 1e9:.0f} GB, compute capability {about.major}.{about.minor}, "
        f"torch {torch.__version__}, CUDA {torch.version.cuda}, Python {platform.python_version()}. "
        f"float32 convolutions {'may' if torch.backends.cudnn.allow_tf32 else 'do not'} use TF32, float32 products "
        f"{'may' if torch.backends.cuda.matmul.allow_tf32 else 'do not'}.",
    ]


def main(words: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--device", choices=("cuda", "cpu"), default="cuda")
    parser.add_argument("--small", action="store_true", help="sizes that a CPU computes in seconds")
    parser.add_argument("--out", type=Path, default=Path(__file__).with_name("results.md"))
    parser.add_argument(
        "--minutes", type=float, default=12.0, help="after which no part is begun that would not end in time"
    )
    asked = parser.parse_args(words)
    if asked.device == "cuda" and not torch.cuda.is_available():
        print(f"torch {torch.__version__} finds no GPU; --device cpu --small tries the script itself", file=sys.stderr)
        return 1
    session = Session(asked.device, asked.small, time.monotonic() + 60 * asked.minutes - 10, asked.out)
    session.show(*heading(session), "")
    session.save()
    if not session.small:
        session.interrupt()
    try:
        with tempfile.TemporaryDirectory(prefix="kuiper-gpu-", ignore_cleanup_errors=True) as folder:
            for name, measure in (
                ("three processes", shared.measure),
                ("NCCL on one GPU", shared.refusal),
                ("training", training.measure),
                ("federated rounds", federated.measure),
            ):
                with session.part(name):
                    measure(session, Path(folder))
        with session.part("rules and attacks"):
            session.show("")
            rows.measure(session)
        with session.part("beside ByzFL"):
            beside.measure(session)
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        session.save()
        print("\n".join(f"skipped {line}" for line in session.skipped))
    return 1 if session.failures else 0


if __name__ == "__main__":
    sys.exit(main())
