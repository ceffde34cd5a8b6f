"""Memory, disk space and the time of `stop` for many clients with a large state each.

    python -m evals.speed.many_states [state class scaffold] [--clients 1000] [--megabytes 10]

A twentieth of the states fits `client_state_memory`. Once every client has trained, the job is stopped as a round ends.
It is then resumed, and compared with an undisturbed run. With `--every-tenth`, it writes a checkpoint whenever a tenth
of the clients has trained. The temporary folder needs up to three times the size of all states. Linux only.
"""

import argparse
import json
import shutil
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import yaml

from evals.machine import measured_with
from evals.speed.checkpoints import manager, steps_of
from kuiper.agent.look import newest_checkpoint
from kuiper.record.metrics import read_metrics

VARIANTS = "state", "class", "scaffold"
COHORT, FEATURES, CLASSES = 5, 1000, 10
CODE = f"""
import torch

def data(clients):
    return [torch.utils.data.TensorDataset(torch.randn(n, {FEATURES}), torch.arange(n) % {CLASSES})
            for n in (2 * clients, {CLASSES})]

def train(model, kept, node, values):
    kept = torch.arange(float(values)).add_(node) if kept is None else kept.mul_(0.5)
    next(model.parameters()).data.add_(kept.mean() / values)
    return kept

def in_state(model, batches, node, state, values):
    state["kept"] = train(model, state.get("kept"), node, values)

class OnSelf:
    def __init__(self, values):
        self.values, self.kept = values, None

    def __call__(self, model, batches, node):
        self.kept = train(model, self.kept, node, self.values)
"""


def job_conf(variant: str, clients: int, megabytes: float) -> dict[str, Any]:
    """Return a job in which every client trains twice. Only SCAFFOLD needs a model as large as the state."""
    values, rounds = int(megabytes * 1e6 / 4), 2 * clients // COHORT
    cohort = {"clients_per_round": COHORT, "local_steps": 1}
    conf = {
        "num_workers": clients, "selector": "round_robin", "rounds": rounds, "eval_interval": rounds, "batch_size": 2,
        "dataset": {"_target_": "keeping.data", "clients": clients}, "save_model": "none", "pool": None,
        "client_state_memory": 4 * values * clients // 20,
    }  # fmt: skip
    if variant == "scaffold":
        model = {"mlp": {"hidden": [values // (FEATURES + 1 + CLASSES)]}}
        return conf | {"algorithm": {"scaffold": cohort}, "model": model, "optimizer": {"sgd": {"lr": 0.001}}}
    update = {"_target_": "keeping.in_state" if variant == "state" else "keeping.OnSelf", "values": values}
    return conf | {"algorithm": {"fedavg": cohort}, "model": "softmax", "local_update": update}


class Job:
    """A submitted job, and the peak bytes of its process in `memory` and of its checkpoints and states on `disk`."""

    def __init__(self, folder: Path, conf: dict[str, Any], **keys: Any) -> None:
        spec = {"job_name": "many_states", "mode": "simulate", "log_path": str(folder / "logs"), "allow": ["keeping"]}
        (folder / "keeping.py").write_text(CODE)
        (folder / "conf.yml").write_text(yaml.safe_dump(spec | keys | {"job_conf": conf}))
        run_dir = Path(json.loads(manager("submit", str(folder / "conf.yml"), "--json"))[0]["run_dir"])
        self.id, self.process, self.memory, self.disk = run_dir.name, run_dir / "ps", 0, 0

    def watch(self, until: Callable[[], bool] = lambda: False) -> None:
        """Sample the peaks until a condition holds or the process ends."""
        while not (self.process / "exit.json").exists():
            with suppress(OSError, IndexError):  # The process starts or ends, or has just deleted a file.
                pid = json.loads((self.process / "proc.json").read_text())["pid"]
                status = Path(f"/proc/{pid}/status").read_text()
                self.memory = max(self.memory, 1024 * int(status.split("VmHWM:")[1].split()[0]))
                self.disk = max(self.disk, sum(each.stat().st_size for each in self.process.glob("checkpoint/*")))
            if (self.process / "metrics.jsonl").exists() and until():
                return
            time.sleep(0.2)

    def digest(self) -> str:
        """Wait for the end, free the disk, and return the digest of the last model."""
        self.watch()
        shutil.rmtree(self.process / "checkpoint", ignore_errors=True)
        if json.loads((self.process / "exit.json").read_text())["code"]:
            raise RuntimeError(manager("logs", self.id))
        return str([each for each in read_metrics(self.process / "metrics.jsonl") if "digest" in each][-1]["digest"])


def measure(variant: str, options: argparse.Namespace, folder: Path) -> str:
    """Run a variant with and without a stop, and return its row of the table."""
    conf, one_pass = job_conf(variant, options.clients, options.megabytes), options.clients // COHORT
    expected = Job(folder, conf, recover=False).digest()
    job = Job(folder, conf | ({"checkpoint_interval": one_pass // 10} if options.every_tenth else {}))
    job.watch(lambda: len(steps_of(job.process)) >= one_pass)
    with ThreadPoolExecutor() as threads:
        threads.submit(job.watch)
        began = time.monotonic()
        manager("stop", job.id)
        seconds = time.monotonic() - began
    if (reached := len(steps_of(job.process))) == conf["rounds"]:
        raise RuntimeError("the job ended before the stop; use more clients or larger states")
    lost, before, job.memory = reached - (newest_checkpoint(str(job.process)) or 0), job.memory, 0
    manager("resume", job.id, "-q")
    outcome = "equal" if job.digest() == expected else "DIFFERENT"
    disk = job.disk / (options.clients * options.megabytes * 1e6)
    cells = f"{before / 1e6:.0f} | {job.memory / 1e6:.0f} | {disk:.2f} | {seconds:.1f} | {lost}"
    return f"| `{variant}` | {cells} | {outcome} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("variants", nargs="*", default=VARIANTS, help=", ".join(VARIANTS))
    parser.add_argument("--clients", type=int, default=1000, help="a multiple of 50")
    parser.add_argument("--megabytes", type=float, default=10, help="of one client's state")
    parser.add_argument("--every-tenth", action="store_true", help="in place of the default checkpoints")
    options = parser.parse_args()
    if unknown := set(options.variants) - set(VARIANTS):
        parser.error(f"unknown variants: {', '.join(unknown)}")
    print("| variant | peak memory, MB | after `resume`, MB | peak disk / states | `stop`, s | rounds lost | digest |")
    print("|---|---|---|---|---|---|---|")
    for variant in options.variants:
        with tempfile.TemporaryDirectory() as folder:
            print(measure(variant, options, Path(folder)), flush=True)
    print(f"\n{options.clients:,} clients with {options.megabytes:g} MB each. {measured_with()}")


if __name__ == "__main__":
    main()
