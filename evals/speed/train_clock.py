"""Check that `train_clock` does not depend on evaluations, checkpoints or rollbacks.

    python -m evals.speed.train_clock [ALGORITHM...]

Runs one job of each family on real processes, prints a table, and fails if a time changes by 10% or more.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from evals.machine import measured_with
from kuiper.record.perf import load_perf

STEPS, TOLERANCE = 20, 0.1
MODEL = {"_target_": "sleeping.Net", "batch": 0.18, "evaluation": 0.6, "write": 0.3}
"""Seconds of sleep. They are long beside the 10 to 40 ms that a step itself takes, depending on the machine's load."""
FAMILIES: dict[str, dict[str, Any]] = {
    "parameter_server": {"worker_momentum": 0.9},  # so that workers write checkpoints too
    "all_reduce": {},
    "diloco": {"algorithm": {"diloco": {"local_steps": 2, "delay": 1}}},
    "fedavg": {"algorithm": {"fedavg": {"clients_per_round": 2, "local_steps": 1}}},
    "d_psgd": {"algorithm": {"d_psgd": {"evaluated_peers": 1}}},
    "byzsgd": {"num_servers": 2, "aggregator": "average", "model": MODEL | {"evaluation": 0.2}},  # 3 models each time
}
OTHERS: dict[str, dict[str, Any]] = {
    "fedbuff": {"algorithm": {"fedbuff": {"buffer": 1, "concurrency": 2, "local_steps": 2}}},
    "learn": {"aggregator": "average"},
}
VARIANTS: dict[str, dict[str, Any]] = {
    "plain": {},
    "5x evaluations": {"eval_interval": 2},
    "checkpoints": {"checkpoint_interval": 4},
    "kill and rollback": {"checkpoint_interval": 4},
}


def last_evaluation(name: str, variant: str, folder: Path) -> dict[str, Any]:
    """Run a job with two worker processes, and return its last entry in training_perf."""
    conf = {"algorithm": name, "num_workers": 2, "dataset": "digits", "model": MODEL, "clock": "wall"}
    conf |= {"rounds" if name.startswith("fed") else "steps": STEPS, "eval_interval": 10, "eval_batch_size": 512}
    conf |= (FAMILIES | OTHERS)[name] | VARIANTS[variant]
    spec = {"job_name": "job", "worker_ips": ["localhost:2"], "allow": ["sleeping"], "job_conf": conf}
    spec["ps_ip"] = f"localhost:{conf.get('num_servers', 1)}"
    if kills := variant == "kill and rollback":
        spec["on_failure"], conf["model"] = {"retry": 1}, conf["model"] | {"kill_at": 12}
    (folder / "conf.yml").write_text(json.dumps(spec))
    command = [sys.executable, "-m", "kuiper.cli", "submit", "conf.yml", "--follow"]
    environment = os.environ | {"XDG_STATE_HOME": str(folder)}
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True)
    if done.returncode:
        sys.exit(done.stdout + done.stderr)
    perf = load_perf(max(folder.glob("logs/job/2*/ps/training_perf")))
    assert perf.get("disturbances") == ([{"kind": "rollback", "step": 8}] if kills else None), perf.get("disturbances")
    return perf["perf"][STEPS]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("algorithms", nargs="*", default=list(FAMILIES), help=", ".join(FAMILIES | OTHERS))
    names, worst = parser.parse_args().algorithms, 0.0
    print(f"| `train_clock` (`clock`), in seconds | {' | '.join(VARIANTS)} | largest change |\n{'|---' * 6}|")
    with tempfile.TemporaryDirectory() as folder:
        shutil.copy(Path(__file__).with_name("sleeping.py"), folder)
        for name in names:
            ends = [last_evaluation(name, variant, Path(folder)) for variant in VARIANTS]
            change = max(abs(end["train_clock"] / ends[0]["train_clock"] - 1) for end in ends)
            cells = " | ".join(f"{end['train_clock']:.2f} ({end['clock']:.2f})" for end in ends)
            print(f"| `{name}` | {cells} | {change:.1%} |", flush=True)
            worst = max(worst, change)
    print(f"\n{measured_with()}")
    sys.exit(worst >= TOLERANCE)


if __name__ == "__main__":
    main()
