"""Every pair of features of a script job gives the scores that the script prints by hand."""

import itertools
import random
import re
import subprocess
import sys

import pytest

from kuiper.spec.job_conf import SCRIPT, SCRIPT_VALUES
from tests.support.jobs import manager, only
from tests.support.scripts import curve, output, project, submitted

SOURCE = """
import argparse, os, random, sys

parser = argparse.ArgumentParser()
parser.add_argument("--seed", type=int, default=0)
parser.add_argument("--gain", type=float, default=0.01)
parser.add_argument("--to", default="stdout")
parser.add_argument("--crash", type=int)
parser.add_argument("--start", type=int, default=0)
args = parser.parse_args()
random.seed(args.seed)
out = getattr(sys, args.to) if args.to.startswith("std") else open(args.to, "w")
for step, held_out in enumerate([50, 60, 70, 65, 64, 63]):
    accuracy = 0.2 + 0.1 * step + args.gain + random.random() / 100
    if step == args.crash and not args.start and os.getenv("RANK", "0") == "0":
        out.flush()
        os.kill(os.getpid(), 9)
    if step < args.start:
        continue
    print(f"round {step} loss {2 - step / 4} accuracy {accuracy:.4f} validation {held_out} error {100 - held_out}", file=out)
"""
LINE = "loss {loss} accuracy {top_1*100} validation {validation_top_1} error {validation_loss}"
FEATURES = {
    "command": ["python main.py", "A='b c' python -u ./main.py --gain ${script.flags.gain}", "sh -c 'python main.py \"$@\"' sh"],
    "flags": [{"gain": 0.02}, {"gain": "${seed}e-2"}],
    "scores": [[LINE], ["round {step+1} " + LINE], ["round {step+1}", *re.findall(r"\w+ \S+", LINE)]],
    "files": ["stdout", "stderr", "scores.log"],
    "resume": [None, "--start 2"],
    "rounds": [None, 6],
    "gpus": [None, 1],
    "seed": [1, 3],
    "threads": [None, 2],
    "device": [None, "cpu"],
    "primary_metric": [None, "top_1", {"loss": "min"}],
    "stop_at": [None, {"top_1": 50}],
    "patience": [None, 2],
    "tracker": [None, "tensorboard"],
    "ports": [None, "20000-60000"],
    "join_timeout": [None, 120],
    "shape": ["job", "study", "processes", "run"],
}
"""`files` is where the script prints, and `shape` is how the job is started. With `resume`, it crashes once."""


def pairs_of(row):
    return set(itertools.combinations(enumerate(row), 2))


def covering_rows():
    """Return indices of the values of each feature. Each row is the one of some random rows that adds most pairs."""
    sizes, draw, rows = [len(values) for values in FEATURES.values()], random.Random(0), []
    choices = [(feature, value) for feature, size in enumerate(sizes) for value in range(size)]
    missing = {(one, other) for one, other in itertools.combinations(choices, 2) if one[0] != other[0]}
    while missing:
        rows.append(max(([draw.randrange(size) for size in sizes] for _ in range(50)), key=lambda row: len(pairs_of(row) & missing)))
        missing -= pairs_of(rows[-1])
    return rows


def by_hand(folder, chosen):
    """Return the accuracies up to the round that ends the run."""
    gain = str(chosen["flags"]["gain"]).replace("${seed}", str(chosen["seed"]))
    command = [sys.executable, "main.py", "--seed", str(chosen["seed"]), "--gain", gain]
    printed = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=True).stdout
    accuracies = [100 * float(text) for text in re.findall(r"accuracy (\S+)", printed)]
    rounds = 4 if chosen["stop_at"] else 5 if chosen["patience"] else 6
    return dict(enumerate(accuracies[:rounds], 1))


def test_every_key_of_a_script_job_is_a_feature():
    assert FEATURES.keys() == {*SCRIPT, *SCRIPT_VALUES, "tracker", "shape"}


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("row", covering_rows(), ids=lambda row: "".join(map(str, row)))
def test_the_scores_are_those_printed_by_hand(tmp_path, row):
    chosen = {name: values[index] for (name, values), index in zip(FEATURES.items(), row, strict=True)}
    script = {name: chosen[name] for name in SCRIPT} | {"files": ["*.log"] * (chosen["files"] == "scores.log")}
    script["flags"] = chosen["flags"] | {"seed": "${seed}", "to": chosen["files"]}
    conf = {name: value for name, value in chosen.items() if name not in (*SCRIPT, "shape") and value is not None}
    shapes = {"study": {"study": {"grid": {"seed": [chosen["seed"]]}}}, "processes": {"ps_ip": "localhost", "worker_ips": ["localhost"]}}
    if chosen["shape"] == "study":
        del conf["seed"]
    keys = shapes.get(chosen["shape"], {})
    if chosen["resume"]:
        script["scores"] = ["round {step+1} " + LINE] if script["scores"] == [LINE] else script["scores"]
        script["flags"]["crash"], keys["recover"] = 3, True
    spec = project(tmp_path / "project", SOURCE, script, conf, **keys)
    if chosen["shape"] == "run":
        output("run", spec)
        job = only(manager("status", next(spec.parent.glob("logs/job/*/job.json")).parent.name, "--json"))
    else:
        [job] = submitted(spec)
    assert curve(job) == pytest.approx(by_hand(spec.parent, chosen))
    assert not job["caveats"]
