"""The commands, options and keys that messages offer do what the messages say."""

import ast
import json
import re
import shlex
from pathlib import Path

import pytest
from typer.testing import CliRunner

import kuiper
from kuiper.cli.app import app, command

PACKAGE = Path(kuiper.__file__).parent
MIGRATING = Path(__file__).parents[3] / "docs" / "migrating.md"
OURS = "job_name: j\nmode: simulate\njob_conf: {algorithm: parameter_server, num_workers: 8, dataset: iris, model: softmax, steps: 10%s}"
THEIRS = "mode: simulate\njob_conf: [job_name: j, data_set: digits, model: mlp, num_workers: 4, epochs: 40]"


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def check(text, arguments=""):
    Path("conf.yml").write_text(text)
    return json.loads(CliRunner().invoke(app, ["check", "conf.yml", "--json", *shlex.split(arguments)]).stdout)


def texts_of(path):
    """Yield the strings of a source file, with X for each formatted value."""
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.JoinedStr):
            yield "".join(part.value if isinstance(part, ast.Constant) else "X" for part in node.values)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            yield node.value


def test_every_offered_command_has_the_options_that_it_is_offered_with():
    files = [path for path in PACKAGE.rglob("*.py") if "`kuiper " in path.read_text()]
    offered = {found for path in files for text in texts_of(path) for found in re.findall(r"`kuiper ([a-z]+)\b([^`]*)`", text)}
    assert len(offered) > 40
    for name, rest in offered:
        known = {"--help", *(option for each in command().commands[name].params for option in each.opts)}
        assert set(re.findall(r"(?<= )--?[a-z][a-z-]*", rest)) <= known, f"kuiper {name}{rest}"


@pytest.mark.parametrize("text, arguments, length", [
    (OURS % "", "algorithm=fedavg", ("rounds", 10)),
    (OURS % ", epochs: 7", "", ("steps", 10)),
    (OURS % ", aggregator: median", "algorithm=d_psgd", ("steps", 10)),
    (THEIRS, "algorithm=parameter_server", ("steps", 40)),
], ids=range(4))
def test_the_offered_options_solve_the_problems(text, arguments, length):
    Path("conf.yml").write_text(text)
    said = CliRunner().invoke(app, ["check", "conf.yml", *shlex.split(arguments)]).stderr
    offered = " ".join(re.findall(r"(?<=-o )\S+", said.rpartition("These options")[2]))
    result = check(text, " ".join([arguments, *(f"-o {each}" for each in offered.split())]))
    assert offered and result["ok"], result.get("error")
    assert result["config"]["conf"][length[0]] == length[1]


@pytest.mark.parametrize("text, typed, instead", [(OURS % "", "rounds", "steps"), (THEIRS, "steps", "rounds")], ids=range(2))
def test_no_option_is_offered_that_only_cancels_an_override(text, typed, instead):
    Path("conf.yml").write_text(text)
    said = CliRunner().invoke(app, ["check", "conf.yml", f"{typed}=7"]).stderr
    assert "=null" not in said and f"`{instead}: ...`" in said
    assert check(text, f"{instead}=7")["config"]["conf"][instead] == 7


@pytest.mark.parametrize("mistake, key, value", [
    ("lr=0.5", "optimizer.lr", 0.5), ("iterations=3", "steps", 3), ("batchsize=3", "batch_size", 3),
    ("optimizer.sgd.learning_rate=0.5", "optimizer.lr", 0.5), ("wd=0.5", "optimizer.weight_decay", 0.5),
])
def test_the_offered_key_takes_the_value(mistake, key, value):
    [problem] = check(OURS % "", mistake)["problems"]
    offered = re.search(r"-o ([\w.]+)=|did you mean '(\w+)'", problem["remedy"])
    name = offered[1] or mistake.partition("=")[0].rpartition(".")[0] + "." * ("." in mistake) + offered[2]
    found = check(OURS % "", f"{name}={value}")["config"]["conf"]
    for part in key.split("."):
        found = found[part]
    assert found == value


def test_the_offered_value_is_the_one_that_was_meant():
    [problem] = check(OURS % "", "sample_device=gpu")["problems"]
    assert "did you mean 'model'" in problem["remedy"]


def test_a_flag_of_the_migration_guide_gets_its_answer():
    rows = re.findall(r"^\| (`--.*?) \| (.*?) \|", MIGRATING.read_text(), re.MULTILINE)
    answers = {flag: answer for flags, answer in rows for flag in re.findall(r"`--([\w-]+)", flags)}
    problems = check(OURS % "".join(f", {flag}: 1" for flag in answers))["problems"]
    unknown = {each["key"].removeprefix("job_conf."): each["remedy"] for each in problems if "not a key" in each["message"]}
    assert len(unknown) > 40
    for flag, remedy in unknown.items():
        keys = {part for key in re.findall(r"`([a-z_.]+)", answers[flag]) for part in key.split(".")}
        assert len(remedy) < 200 and "lists all" not in remedy, flag
        assert keys & set(re.findall(r"\w+", remedy)) or remedy.startswith("leave it out"), (flag, remedy)


def test_an_unknown_key_gets_a_link_to_a_heading_of_the_manual():
    [problem] = check(OURS % ", qqq: 1")["problems"]
    page, heading = re.search(r"docs/(\S+)#(\w+)", problem["remedy"]).groups()
    assert f"\n## {heading}\n" in MIGRATING.with_name(page).read_text() and len(problem["remedy"]) < 80
