"""CPU time of a step and memory of gossip on sparse graphs, up to 10,000 nodes: both grow with the edges.

    python -m evals.speed.graphs [--nodes 1000 3000 10000]

Softmax on tables of 64 features (d = 650), batch 10. Each simulation has a process of its own. CPU time counts, so that
other work on the machine matters little. Prints the table and writes it to scaling.md.
"""

import argparse
import json
import statistics
import subprocess
import sys
import tempfile
import time
from itertools import pairwise
from pathlib import Path
from typing import Any

from evals.machine import measured_with
from evals.pages import SCALING, publish

CASES = (("d_psgd", "ring", 2), ("d_psgd", "torus", 4), ("d_psgd", "random_regular", 4), ("robust_gossip", "ring", 2))
"""Algorithm, graph, and neighbours of a node."""
RULE = {"aggregator": "gts", "f": 1}
STEPS, WARM_UP = 5, 1


def simulate(method: str, graph: str, nodes: int) -> dict[str, float]:
    """Run a simulation in this process; return CPU seconds to the first step and of a step, and the most bytes held."""
    import kuiper
    from kuiper.runtime.process import Process

    conf = {
        "algorithm": {method: {"evaluated_peers": 10}}, "topology": graph, "num_workers": nodes, "steps": STEPS,
        "dataset": {"synthetic": {"samples": 100_000, "test_samples": 100, "features": 64}}, "model": "softmax",
        "batch_size": 10, "eval_interval": 1_000_000, **(RULE if method == "robust_gossip" else {}),
    }  # fmt: skip
    with tempfile.TemporaryDirectory() as folder:
        (Path(folder) / "ps").mkdir()
        spec = {"job_name": "graphs", "log_path": folder, "job_conf": conf}
        process, times = Process(kuiper.check(spec, simulate=True)[0], Path(folder), rank=0), []
        record = process.recorder.step

        def step(*args: Any, **values: Any) -> None:
            if not times:
                Path("/proc/self/clear_refs").write_text("5")  # forget the peak that making the dataset was
            times.append(time.process_time())
            record(*args, **values)

        process.recorder.step = step  # type: ignore[method-assign]
        process.run()
    [peak] = [line for line in Path("/proc/self/status").read_text().splitlines() if line.startswith("VmHWM")]
    seconds = [after - before for before, after in pairwise(times[WARM_UP:])]
    return {"start": times[0], "step": statistics.median(seconds), "memory": 1024 * int(peak.split()[1])}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, nargs="+", default=[1000, 3000, 10_000])
    parser.add_argument("--one", nargs=2, help=argparse.SUPPRESS)  # method and graph, in a process of its own
    arguments = parser.parse_args()
    if arguments.one:
        print(json.dumps(simulate(*arguments.one, arguments.nodes[0])))
        return
    lines = [
        "| algorithm | graph | nodes | edges | ms per step | µs per edge | s to the first step | peak MB |",
        "|---|---|---|---|---|---|---|---|",
    ]
    print("\n".join(lines))
    for method, graph, degree in CASES:
        for nodes in arguments.nodes:
            words = ["-m", "evals.speed.graphs", "--one", method, graph, "--nodes", str(nodes)]
            done = subprocess.run([sys.executable, *words], check=True, stdout=subprocess.PIPE, text=True)
            found = json.loads(done.stdout.splitlines()[-1])
            lines.append(
                f"| `{method}` | `{graph}` | {nodes:,} | {nodes * degree:,} | {1e3 * found['step']:.1f} | "
                f"{1e6 * found['step'] / nodes / degree:.1f} | {found['start']:.1f} | {found['memory'] / 1e6:.0f} |"
            )
            print(lines[-1], flush=True)
    publish(SCALING, "graphs", *lines, "", measured_with())


if __name__ == "__main__":
    main()
