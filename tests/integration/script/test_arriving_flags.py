"""A flag reaches the script's parser, or the job fails."""

import os
import subprocess
import sys

import pytest

from kuiper.cluster.prepare.compose import composed
from kuiper.config.load import load
from kuiper.script.arrivals import Arrivals
from kuiper.work.startup import sitecustomize
from tests.support.scripts import WAITS, curve, project, submitted

HEAD = 'import argparse\nDEFAULTS = {"on": True, "off": False}\np = argparse.ArgumentParser()\nadd = p.add_argument\n'


@pytest.mark.quick(rows=3)
@pytest.mark.parametrize(("source", "flags", "said"), [
    ('add("--local_epochs"); p.parse_known_args()', {"local-epochs": 5}, "does not know --local-epochs"),
    ('p.add_argument("--ema", action="store_true", default=DEFAULTS["on"]); p.parse_args()', {"ema": False}, "ema to True"),
    ('p.add_argument("--ema", action="store_true", default=DEFAULTS["off"]); p.parse_args()', {"ema": False}, ""),
    ('p.add_argument("--ema", action="store_true"); p.parse_args(); p.set_defaults(**{"ema": 1}); p.parse_args()', {"ema": False}, "ema to 1"),
    ('p.add_argument("--mix", type=lambda text: text == "true"); p.parse_args()', {"mix": True}, "mix to False"),
    ('p.add_argument("--mix", type=lambda text: text == "true"); p.parse_args()', {"mix": "true"}, ""),
    ('add("--cuda", action="store_false"); p.parse_args()', {"cuda": True}, "cuda to False"),
    ('add("--no-cuda", dest="cuda", action="store_false"); p.parse_args()', {"no-cuda": True}, ""),
    ('p.add_argument("--no-cuda", dest="cuda", action="store_false"); p.parse_args()', {"no-cuda": False}, ""),
    ('p.add_argument("--ema", action=argparse.BooleanOptionalAction, default=True); p.parse_args(); p.parse_args([])', {"ema": False}, ""),
    ('add("--iid", type=bool); p.parse_args()', {"iid": "False"}, "iid to True"),
    ('add("--iid", action="store_true"); p.parse_known_args()', {"iid": 0}, "takes 0 words"),
    ('add("--sizes"); p.parse_known_args()', {"sizes": [64, 32]}, "takes 1 words"),
    ('add("--sizes", nargs="+"); p.parse_intermixed_args()', {"sizes": [64, 32]}, ""),
    ('add("--lr"); p.parse_args([])', {"lr": 1}, "is not given --lr"),
    ('add("--epochs"); p.parse_known_args()', {"epoch": 1}, ""),
    ('p.parse_known_args(); add("--lr"); p.parse_args(); argparse.ArgumentParser().parse_known_args()', {"lr": 1}, ""),
    ('p.add_subparsers().add_parser("fit").add_argument("--lr"); import sys; p.parse_known_args(["fit", *sys.argv[1:]])', {"lr": 1}, ""),
    ('p.add_subparsers().add_parser("fit").add_argument("--lr"); import sys; p.parse_known_args(["fit", *sys.argv[1:]])', {"rate": 1}, "--rate"),
    ('import os, sys; rest = p.parse_known_args()[1]; os.execl(sys.executable, sys.executable, "-m", "json.tool", os.devnull, "--json-lines", *rest)', {"indent": 1}, ""),
    ("import sys; sys.argv[2]", {"lr": 1}, ""),
])
def test_the_parser_shows_whether_a_flag_has_arrived(tmp_path, source, flags, said):
    [(_, config)] = composed(load(project(tmp_path, HEAD + source, {"flags": flags})))
    arrivals = Arrivals(tmp_path, config["conf"]["script"])
    env = os.environ | arrivals.variables | {"PYTHONPATH": os.path.dirname(sitecustomize.__file__)}
    subprocess.run([sys.executable, *config["job"]["command_line"]["words"][1:]], cwd=tmp_path, env=env, check=True)
    failure = arrivals.failure()
    assert said in failure.message and f"script.flags.{next(iter(flags))} " in failure.message if said else failure is None


@pytest.mark.parametrize("end", ["", "wait_for('never')"], ids=["at its end", "at its first score"])
def test_a_job_with_a_lost_flag_fails_and_the_remedy_settles_it(tmp_path, end):
    source = f"{WAITS}{HEAD}rest = p.parse_known_args()[1]\nprint('level', rest[1])\n"
    script = {"flags": {"level": 80}, "scores": ["level {top_1}"]}
    [job] = submitted(project(tmp_path, source + end, script), code=100)
    assert job["state"] == "FAILED" and "script.flags.level is 80" in str(job)
    [job] = submitted(project(tmp_path, source, script | {"command": "python main.py --level ${script.flags.level}"}))
    assert curve(job) == {1: 80}
