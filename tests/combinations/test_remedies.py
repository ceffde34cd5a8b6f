"""The overrides that an error prints remove that error, wherever the wrong setting was written."""

import json
import random
import re
import shlex
from itertools import pairwise

import pytest
import yaml
from typer.testing import CliRunner

from kuiper.cli.app import app
from kuiper.config.compose import compose
from kuiper.config.load import load
from tests.combinations.features import choices
from tests.combinations.jobs import job_of
from tests.combinations.running import save_initial_weights

SPECS_PER_ROW = 8
SLIPS = [("steps", 7), ("epochs", 2), ("rounds", 3), ("num_workers", 3), ("algorithm.clients_per_round", 50),
         ("algorithm.local_steps", 3), ("algorithm.local_epochs", 2), ("loss", "mse"), ("num_byzantine", 2)]
PLACES = ("file", "file", "option", "argument")


def generated(draw, root, weights):
    """Return a spec with random choices, most of which do not fit together, and the words of its command line."""
    algorithm = draw.choice([each for each in choices().values() if each.key == "algorithm"])
    others = draw.sample([each for each in choices().values() if each.key != "algorithm"], 3)
    spec = job_of(each.id for each in (algorithm, *others)).spec(root, mode="simulate")
    if "init_from" in spec["job_conf"]:
        weights.touch()
        spec["job_conf"]["init_from"] = str(weights)
    words = []
    for key, value in [*spec["job_conf"].items(), *draw.sample(SLIPS, draw.randrange(3))]:
        place = draw.choice(PLACES)
        if place == "file":
            spec["job_conf"][key] = value
        elif place == "argument" and isinstance(value, str | int) and re.fullmatch(r"\w+", str(value)):
            words.append(f"{key}={value}")
        else:
            words += ["-o", f"{key}={json.dumps(value)}"]
    return spec, words


def check(path, words):
    """Return the problems that `check` prints, each as its fault and its remedy, and the overrides of its last line."""
    result = CliRunner().invoke(app, ["check", str(path), *words])
    assert result.exit_code in (0, 2, 3), result.exception
    problems = re.findall(r"^(.*)\n  -> (.*)$", result.stderr, re.MULTILINE)
    summary = re.search(r"solve (\w+) of these problems: (.*)", result.stderr)
    return [(without_place(fault), remedy) for fault, remedy in problems], summary


def fit_weights(path, words, weights):
    """Replace the empty file of `init_from`, which `check` reads once the job has no other problem."""
    options = [word for flag, word in pairwise(words) if flag == "-o"]
    arguments = [word for flag, word in pairwise(["", *words]) if "-o" not in (flag, word)]
    save_initial_weights(compose(load(path, options, arguments=[*arguments, "init_from=null"])), weights)


def without_place(fault):
    return fault.partition(": job_conf.")[2].removesuffix(" (after the other changes)") or fault


@pytest.mark.parametrize("seed", range(20))
def test_no_printed_override_leads_back_to_its_error(seed, root, tmp_path, monkeypatch):
    monkeypatch.setenv("COLUMNS", "10000")
    draw, path, applied = random.Random(seed), tmp_path / "conf.yml", 0
    weights = tmp_path / "initial.safetensors"
    for _ in range(SPECS_PER_ROW):
        spec, words = generated(draw, root, weights)
        path.write_text(yaml.safe_dump(spec, sort_keys=False))
        problems, summary = check(path, words)
        context = f"{spec['job_conf']} {shlex.join(words)}"
        for fault, remedy in problems:
            if offered := re.findall(r"(?<![\w-])(-o )?([\w.]+=\w[\w.]*)(?=[ `),]|$)", remedy):
                more = [word for option, override in offered for word in (*option.split(), override)]
                assert fault not in dict(check(path, [*words, *more])[0]), f"{fault} -> {remedy}\n{context}"
                applied += 1
        if summary:
            count, options = summary.groups()
            words += shlex.split(options)
            if count == "all" and "init_from" in spec["job_conf"]:
                fit_weights(path, words, weights)
            left = dict(check(path, words)[0])
            solved = [fault for fault, _ in problems if fault not in left]
            assert not left if count == "all" else len(solved) >= int(count), f"{summary[0]}\n{left}\n{context}"
            applied += 1
    assert applied
