"""The cost of running a script as a job: a study against xargs and Hydra, and large outputs against a plain file.

python -m evals.speed.scripts [--only study|output] [--turns 3]
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path
from statistics import median

from evals.machine import measured_with

JOBS, CORES = 24, 2
WORK = """
import time

def train(seed):
    for step in range(1, 11):
        while time.process_time() < start + 0.2 * step:
            sum(range(10_000))
        print(f"Round {step}, accuracy {50 + step + seed / 100}")
"""
PLAIN = WORK + "\nimport sys\nstart = time.process_time()\ntrain(int(sys.argv[-1]))\n"
HYDRA = f"""{WORK}
import hydra

@hydra.main(version_base=None)
def main(config):
    global start
    start = time.process_time()
    train(config.seed)

if __name__ == "__main__":
    main()
"""
LINES = """
for step in range({count}):
    print(f"step {{step}}: training loss {{1 / (1 + step):.6f}}, learning rate 0.01, 1234 samples per second")
    if step % {every} == 0:
        print(f"Round {{step}}, accuracy 50.5")
"""
OUTPUTS = {
    "100,000 lines": LINES.format(count=100_000, every=1000),
    "1,000,000 lines": LINES.format(count=1_000_000, every=1000),
    "1,000,000 lines, and as many scores": LINES.format(count=1_000_000, every=1),
    "1 GB of progress bars": "for step in range(4_000_000):\n    sys.stderr.write(f'\\r{step:8}|' + '#' * 240)",
    "200 MB without a line end": "for _ in range(200_000):\n    sys.stdout.write('x' * 1000)",
    "200 MB of random bytes": "import os\nfor _ in range(200_000):\n    os.write(1, os.urandom(1000))",
}
TIMED = """
import sys, time
began = time.perf_counter()
{body}
print("\\nRound 2000000, accuracy 99")
open({clock!r}, "w").write(str(time.perf_counter() - began))
"""
KUIPER = [sys.executable, "-m", "kuiper.cli"]


def write_project(folder: Path, source: str, **keys: object) -> None:
    script = {"command": "python main.py", "flags": {"seed": "${seed}"}, "scores": ["Round {step}, accuracy {top_1}"]}
    (folder / "main.py").write_text(source)
    (folder / "conf.yml").write_text(json.dumps({"job_name": "job", **keys, "job_conf": {"script": script}}))


def timed(command: list[str] | str, folder: Path) -> float:
    began = time.perf_counter()
    words = ["sh", "-c", command] if isinstance(command, str) else command
    subprocess.run(words, cwd=folder, check=True, capture_output=True)
    return time.perf_counter() - began


def study(turns: int) -> None:
    """Print the time of 24 scripts that compute for two seconds, from the command to its return."""
    hydra = [sys.executable, "app.py", "--multirun", f"+seed=range({JOBS})"]
    contenders: dict[str, list[str] | str] = {
        f"`xargs -P{CORES}`": f"seq {JOBS} | xargs -n1 -P{CORES} {sys.executable} main.py",
        "`kuiper submit --follow`": [*KUIPER, "submit", "conf.yml", "--follow"],
        "Hydra's multirun": hydra,
    }
    if find_spec("hydra_plugins") and find_spec("hydra_plugins.hydra_joblib_launcher"):
        parallel = ["hydra/launcher=joblib", f"hydra.launcher.n_jobs={CORES}"]
        contenders["Hydra's multirun with joblib"] = [*hydra, *parallel]
    times: dict[str, list[float]] = {name: [] for name in contenders}
    for _ in range(turns):
        for name, command in contenders.items():
            with tempfile.TemporaryDirectory() as folder:
                write_project(Path(folder), PLAIN, study={"grid": {"seed": list(range(JOBS))}})
                Path(folder, "app.py").write_text(HYDRA)
                times[name].append(timed(command, Path(folder)))
    base = median(next(iter(times.values())))
    print("| Launcher | Seconds | Ratio |\n|---|--:|--:|")
    for name, each in times.items():
        print(f"| {name} | {median(each):.1f} | {median(each) / base:.2f} |")


def as_job(folder: Path) -> float:
    """Run the project's job, and return the peak memory in MB of the process beside its script."""
    submitted = subprocess.run([*KUIPER, "submit", "conf.yml", "--json"], cwd=folder, check=True, capture_output=True)
    own, peak = Path(json.loads(submitted.stdout)[0]["run_dir"], "ps"), 0
    pid = json.loads((own / "proc.json").read_text())["pid"]
    while not (own / "exit.json").exists():
        with suppress(OSError):
            peak = max([peak, *map(int, re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text()))])
        time.sleep(0.02)
    events = [json.loads(line) for line in (own / "metrics.jsonl").read_text().splitlines()]
    assert [event["top_1"] for event in events if event["event"] == "evaluation"][-1] == 99, "the last score is lost"
    return peak * 1024 / 1e6


def output(turns: int) -> None:
    """Print how much longer a script that only prints takes as a job than with its output in a file."""
    print("| Output | Into a file (s) | As a job (s) | Ratio | Memory (MB) |\n|---|--:|--:|--:|--:|")
    for name, body in OUTPUTS.items():
        alone, beside, memory = [], [], []
        for _ in range(turns):
            with tempfile.TemporaryDirectory() as made:
                folder, clock = Path(made), Path(made, ".seconds")
                write_project(folder, TIMED.format(body=body, clock=str(clock)))
                timed(f"{sys.executable} -u main.py > .output 2>&1", folder)
                alone.append(float(clock.read_text()))
                (folder / ".output").unlink()
                memory.append(as_job(folder))
                beside.append(float(clock.read_text()))
        first, second = median(alone), median(beside)
        print(f"| {name} | {first:.2f} | {second:.2f} | {second / first:.2f} | {max(memory):.0f} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=("study", "output"))
    parser.add_argument("--turns", type=int, default=3)
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as state:
        os.environ["XDG_STATE_HOME"] = state
        for part in (study, output):
            if args.only in (None, part.__name__):
                part(args.turns)
                print()
    print(measured_with("hydra-core"))


if __name__ == "__main__":
    main()
