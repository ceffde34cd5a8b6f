"""Run simulations in a fresh process of a given checkout, and measure their time and memory (Linux only)."""

from __future__ import annotations

import hashlib
import json
import os
import platform
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]


def measure(confs: list[dict[str, Any]], checkout: Path = ROOT, **variables: str) -> list[dict[str, Any]]:
    """Run jobs one after the other in one new process.

    Returns:
        for each job `first_step` (seconds since the process was started), `seconds` and `cpu` (of the job, without
        imports), `digest` (of losses, scores and final weights), and `megabytes`, the process's peak private memory.
    """
    environment = os.environ | {"PYTHONPATH": str(checkout), "OMP_NUM_THREADS": "1", "CUDA_VISIBLE_DEVICES": ""}
    command = [sys.executable, "-P", __file__, json.dumps(confs), str(time.time()), str(checkout)]
    with tempfile.TemporaryFile("w+") as output, tempfile.TemporaryFile("w+") as log:
        process, peak = subprocess.Popen(command, env=environment | variables, stdout=output, stderr=log), 0
        while process.poll() is None:
            status = Path(f"/proc/{process.pid}/status").read_text()
            peak = max(peak, sum(map(int, re.findall(r"(?:RssAnon|RssShmem|VmSwap):\s+(\d+)", status))))
            time.sleep(0.01)
        output.seek(0)
        log.seek(0)
        if process.returncode or not peak:
            raise SystemExit(log.read()[-3000:] if process.returncode else "/proc does not report RssAnon")
        return [json.loads(line) | {"megabytes": peak * 1024 / 1e6} for line in output]


def write_results(script: str, lines: list[str]) -> None:
    """Print a Markdown table, and save it beside a script together with a description of the machine."""
    from importlib.metadata import version

    from kuiper import __version__

    name = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    machine = f"{name[1] if name else platform.machine()}, {len(os.sched_getaffinity(0))} cores"
    text = "\n".join(
        [*lines, "", f"Measured on {machine}, with kuiper {__version__} and torch {version('torch')}.", ""]
    )
    Path(script).with_suffix(".md").write_text(text)
    print(text)


def _run(conf: dict[str, Any], folder: Path, started: float) -> dict[str, Any]:
    import yaml
    from kuiper.process import Process  # the path that every release has
    from safetensors.numpy import load_file

    from kuiper.config.compose import compose
    from kuiper.config.load import load
    from kuiper.data import kept

    if conf["dataset"] == "digits":
        kept.keep()  # so that no release parses the table again in the timed runs
    (folder / "conf.yml").write_text(yaml.safe_dump({"job_name": "data", "mode": "simulate", "job_conf": conf}))
    config = compose(load(folder / "conf.yml", [], simulate=True), simulate=True)
    config["job"].setdefault("run_id", "benchmark")
    own = folder / config["processes"][0]["name"]
    own.mkdir()
    process = Process(config, folder, 0)
    wall, cpu = time.perf_counter(), time.process_time()
    with process.recorder:
        process.run()
    times = {"seconds": time.perf_counter() - wall, "cpu": time.process_time() - cpu}
    events = [json.loads(line) for line in (own / "metrics.jsonl").read_text().splitlines()]
    digest = hashlib.sha256(repr([(one["loss"], one.get("top_1")) for one in events if "loss" in one]).encode())
    for _, weights in sorted(load_file(next(own.rglob("*.safetensors"))).items()):
        digest.update(weights.tobytes())
    first = next(one for one in events if one["event"] == "step")
    return times | {"first_step": first["time"] - started, "digest": digest.hexdigest()}


if __name__ == "__main__":
    import kuiper

    if Path(kuiper.__file__).resolve().parents[1] != Path(sys.argv[3]).resolve():
        raise SystemExit(f"imported {kuiper.__file__} instead of the checkout {sys.argv[3]}")
    for each in json.loads(sys.argv[1]):
        with tempfile.TemporaryDirectory(prefix="kuiper-benchmark-") as temporary:
            print(json.dumps(_run(each, Path(temporary), float(sys.argv[2]))))
