"""The peak memory that `plan` estimates, against the peak (VmHWM) of each process in real runs.

    python -m evals.speed.memory [--only TEXT ...]

Jobs run one at a time, and need at most 6 GB. A full run writes the table in scaling.md.
"""

import argparse
import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import psutil
import yaml

from evals.machine import measured_with
from evals.pages import SCALING, publish

HERE = Path(__file__).parent
MANAGER = (sys.executable, str(HERE.parents[1] / "manager.py"))
PATIENCE, TOLERANCE = 240.0, 0.25
COMMON = {"batch_size": 32, "optimizer": {"sgd": {"lr": 0.001, "momentum": 0.9}}, "device": "cpu"}
BLOBS, IMAGES = {"synthetic": {"features": 2000, "test_samples": 100}}, {"dataset": "noise"}
NOISE = {"_target_": "noise.noise", "shape": [3, 32, 32], "test_samples": 100, "_beside_": ["test_samples"]}
NOISE |= {"_shape_": NOISE["shape"], "_classes_": 10, "_samples_": {"plus": 2000}}
"""The group file of the images, with the sizes that built-in datasets declare."""
MODELS: dict[str, dict[str, Any]] = {
    "MLP, 25M": {"model": {"mlp": {"hidden": [4096, 4096]}}, "dataset": BLOBS},
    "MLP, 8M": {"model": {"mlp": {"hidden": [2048, 2048]}}, "dataset": BLOBS},
    "MLP, 6k": {"model": "mlp", "dataset": "synthetic"},
    "ResNet-18": {"model": "resnet18", **IMAGES},
    "transformer": {
        "model": {"transformer": {"width": 256, "layers": 4}},
        "dataset": {"synthetic_text": {"tokens": 2000, "test_samples": 100}},
    },
    "MobileNetV2": {"model": {"torchvision": {"name": "mobilenet_v2"}}, **IMAGES},
}
SERVER, RING = {"algorithm": "parameter_server"}, {"algorithm": "d_psgd", "topology": "ring"}
ROUND = {"clients_per_round": 4, "local_steps": 2}


class Case(NamedTuple):
    """A job; a simulation if it has no worker `processes`. With `measure`, its plan includes a trial build."""

    name: str
    model: str
    nodes: int
    conf: Mapping[str, Any]
    processes: int = 0
    measure: bool = False


CASES = (
    Case("all_reduce, collective", "MLP, 25M", 2, {"algorithm": "all_reduce", "transport": "collective"}, 2),
    Case("all_reduce, mesh", "MLP, 25M", 2, {"algorithm": "all_reduce"}, 2),
    Case("parameter_server", "MLP, 25M", 8, SERVER),
    Case("parameter_server, median", "MLP, 25M", 12, SERVER | {"aggregator": "median", "f": 2}),
    Case("fedavg", "MLP, 25M", 8, {"algorithm": {"fedavg": ROUND | {"clients_per_round": 8, "local_steps": 1}}}),
    Case("d_psgd", "MLP, 25M", 8, RING),
    Case("d_psgd", "ResNet-18", 4, RING),
    Case("parameter_server", "transformer", 4, SERVER),
    Case("parameter_server, Adam", "MLP, 25M", 4, SERVER | {"optimizer": "adam"}, 2),
    Case("parameter_server, top_k", "MLP, 8M", 4, SERVER | {"compressor": "top_k"}),
    Case("byzsgd", "MLP, 8M", 5, {"algorithm": "byzsgd", "aggregator": "median", "f": 1, "num_servers": 3}),
    Case("gradient_tracking", "MLP, 8M", 4, RING | {"algorithm": "gradient_tracking", "eval_interval": 1}, 2),
    Case("scaffold", "MLP, 8M", 12, {"algorithm": {"scaffold": ROUND}}),
    Case("fedavg", "MLP, 8M", 8, {"algorithm": {"fedavg": ROUND}}, 2),
    Case("parameter_server, pool", "MLP, 8M", 4, SERVER | {"pool": 2}),
    Case("parameter_server", "MLP, 6k", 8, SERVER),
    Case("parameter_server, --measure", "MobileNetV2", 2, SERVER, measure=True),
)


def manager(*words: str) -> Any:
    return json.loads(subprocess.check_output([*MANAGER, *words, "--json", "-q"], timeout=PATIENCE))


def write_spec(case: Case, folder: Path) -> Path:
    (folder / "noise.py").symlink_to(HERE / "large" / "noise.py")
    (folder / "groups" / "dataset").mkdir(parents=True)
    (folder / "groups" / "dataset" / "noise.yaml").write_text(yaml.safe_dump(NOISE))
    conf = {"pool": None, **COMMON, **MODELS[case.model], **case.conf, "num_workers": case.nodes}
    conf["rounds" if isinstance(conf["algorithm"], dict) else "steps"] = 3
    hosts = {"ps_ip": "localhost", "worker_ips": [f"localhost:{case.processes}"]}
    spec = {"job_name": folder.name, "log_path": str(folder / "logs"), "allow": ["noise"], "job_conf": conf}
    file = folder / "conf.yml"
    file.write_text(yaml.safe_dump(spec | (hosts if case.processes else {"mode": "simulate"})))
    return file


def measured_peaks(file: Path, names: list[str]) -> dict[str, int]:
    """Run a job, and return the peak bytes of each process by name. The processes of a pool are `pool_1`, ..."""
    [job] = manager("submit", str(file))
    run_dir, peaks, deadline = Path(job["run_dir"]), dict[str, int](), time.monotonic() + PATIENCE
    started = [name for name in names if (run_dir / name).is_dir()]
    pids = {name: json.loads((run_dir / name / "proc.json").read_text())["pid"] for name in started}
    try:
        while not all((run_dir / name / "exit.json").exists() for name in started):
            if time.monotonic() > deadline:
                raise TimeoutError(f"{file} did not end within {PATIENCE:g} s")
            with suppress(psutil.Error):
                if len(pids) < len(names):
                    children = enumerate(psutil.Process(pids["ps"]).children(), 1)
                    pids |= {f"pool_{number}": child.pid for number, child in children}
            for name, pid in pids.items():
                with suppress(OSError, IndexError):
                    peaks[name] = 1024 * int(Path(f"/proc/{pid}/status").read_text().split("VmHWM:")[1].split()[0])
            time.sleep(0.02)
        subprocess.run([*MANAGER, "wait", job["run_id"]], check=True, capture_output=True, timeout=PATIENCE)
    except BaseException:
        for command in ("logs", "stop"):
            subprocess.run([*MANAGER, command, job["run_id"]], check=False, timeout=PATIENCE)
        raise
    return peaks


def compare(case: Case) -> Iterator[str]:
    """Yield a line of the table for the largest process of each kind."""
    with tempfile.TemporaryDirectory(prefix="memory-") as folder:
        file = write_spec(case, Path(folder))
        [plan] = manager("plan", str(file), *["--measure"] * case.measure)
        estimates = {each["name"]: each["bytes"] for each in plan["memory"]["processes"]}
        peaks = measured_peaks(file, list(estimates))
    for kind in dict.fromkeys(name.partition("_")[0] for name in estimates):
        name = max((name for name in estimates if name.startswith(kind)), key=peaks.__getitem__)
        ratio = estimates[name] / peaks[name]
        yield (
            f"| {case.name} | {case.model} | {case.nodes} | {kind if len(estimates) > 1 else 'simulation'} "
            f"| {estimates[name] / 1e9:.2f} | {peaks[name] / 1e9:.2f} "
            f"| {ratio:.2f}{' (miss)' if abs(ratio - 1) > TOLERANCE else ''} |"
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", default=[], help="run the cases whose name or model has one of the texts")
    only = parser.parse_args().only
    lines = [
        "| Job | Model | Nodes | Process | Estimate (GB) | Measured (GB) | Ratio |",
        "|---|---|---|---|---|---|---|",
    ]
    for case in CASES:
        if not only or any(text in f"{case.name} {case.model}" for text in only):
            found = list(compare(case))
            print(*found, sep="\n", flush=True)
            lines += found
    if not only:
        publish(SCALING, "memory", *lines, "", measured_with())


if __name__ == "__main__":
    main()
