"""The words that a script gets for its flags, and what its sources say about ports and GPUs."""

import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import kuiper
from kuiper.cli.check import check
from kuiper.cluster.launchers.slurm import script as sbatch_script
from kuiper.cluster.prepare.compose import composed, spec_hash
from kuiper.config.compose import dump
from kuiper.config.load import load
from kuiper.results.corrections import StoredRun, faults_of
from kuiper.spec import source
from kuiper.spec.schema import InvalidSpec
from tests.support.cards import Smi
from tests.support.scripts import project, write_files

TYPED = ["1.10", "007", "0123", "1e5", "-0.00001", "1e-3", "0.1", "1e-05", "0x1F", "+5", ".5"]
ALL = f"[{','.join(TYPED)}]"
HEAD = "job_name: job\njob_conf:\n  script:\n    command: python main.py\n"
PARSER = "import argparse\nparser = argparse.ArgumentParser()\n{}\nprint(parser.parse_args().clip)\n"
SEEDS = {"grid": {"seed": [1, 2]}}


def arguments(spec):
    return [config["job"]["command_line"]["words"][2:] for _, config in composed(spec)]


def refusal(path):
    with pytest.raises(InvalidSpec) as caught:
        composed(load(path))
    [problem] = caught.value.problems
    return problem.key, f"{problem.message} {problem.remedy}"


@pytest.mark.parametrize(("files", "options"), [
    ({"conf.yml": f"{HEAD}    flags: {{x: {ALL}}}"}, {}),
    ({"conf.yml": f"{HEAD}  script.flags.x: {ALL}"}, {}),
    ({"conf.yml": f"{HEAD}study: {{methods: {{A: {{script.flags: {{x: {ALL}}}}}}}}}"}, {}),
    ({"conf.yml": f"{HEAD}study: {{grid: {{script.flags.x: {ALL}}}}}"}, {}),
    ({"conf.yml": f"{HEAD}study: {{together: [{{script.flags.x: {ALL}}}]}}"}, {}),
    ({"conf.yml": "defaults: [base, _self_]", "base.yml": f"{HEAD}    flags: {{x: {ALL}}}"}, {}),
    ({"conf.yml": "defaults: [{script: a}]\njob_name: job", "script/a.yml": f"command: python main.py\nflags: {{x: {ALL}}}"}, {}),
    ({"conf.yml": HEAD}, {"overrides": [f"script.flags.x={ALL}"]}),
    ({"conf.yml": HEAD}, {"overrides": [f"script.flags={{x: {ALL}}}"]}),
    ({"conf.yml": HEAD}, {"axes": [f"script.flags.x={ALL[1:-1]}"]}),
    ({"conf.yml": HEAD}, {"arguments": [f"script.flags.x={ALL}"]}),
    ({"conf.yml": HEAD}, {"arguments": [f"script.flags.x={ALL[1:-1]}"], "multirun": True}),
], ids=["spec", "dotted", "method", "grid", "together", "inherited", "folder", "option", "mapping", "set", "argument", "multirun"])
def test_numbers_arrive_as_typed(tmp_path, files, options):
    write_files(tmp_path, files | {"main.py": ""})
    spec = load(tmp_path / "conf.yml", **options)
    assert [word for words in arguments(spec) for word in words if word != "--x"] == TYPED
    (tmp_path / "stored.yml").write_text(source.dump(spec.document.data))  # as in an artifact
    assert arguments(load(tmp_path / "stored.yml")) == arguments(spec)


def test_a_typed_number_is_recorded_and_labelled_as_a_number_unless_it_is_padded(tmp_path):
    write_files(tmp_path, {"main.py": "", "conf.yml": HEAD + "study: {grid: {script.flags.x: [1e-3, 1.1, 1.10]}}"})
    configs = [source.parse(dump(config), "config").data for config in kuiper.check(tmp_path / "conf.yml")]
    assert [config["conf"]["script"]["flags"]["x"] for config in configs] == [0.001, 1.1, "1.10"]
    assert [config["job"]["cell"]["script.flags.x"] for config in configs] == ["0.001", "1.1", "1.10"]


def test_the_bounds_of_a_search_are_numbers_and_argparse_can_read_what_it_draws(tmp_path):
    search = "study: {search: {space: {script.flags.x: {uniform: [-0.000020, -0.000010]}}, trials: 2}}"
    write_files(tmp_path, {"main.py": "", "conf.yml": f"{HEAD}    scores: ['{{validation_top_1}} {{top_1}}']\n{search}"})
    assert all(value.startswith("-0.0000") for _, value in arguments(load(tmp_path / "conf.yml")))


def test_a_number_from_python_arrives_as_python_prints_it(tmp_path, monkeypatch):
    monkeypatch.chdir(project(tmp_path).parent)
    [config] = kuiper.check({"job_name": "a", "job_conf": {"script": {"command": "python main.py", "flags": {"x": [1e-5, 0.5]}}}})
    assert config["job"]["command_line"]["words"][2:] == ["--x", "1e-05", "0.5"]


def test_an_override_takes_any_name_of_a_flag(tmp_path):
    spec = load(project(tmp_path), ["script.flags.batch-size=8", "script.flags.-n=2"])
    assert arguments(spec) == [["--batch-size", "8", "-n", "2"]]


@pytest.mark.parametrize("declaration", [
    'parser.add_argument("--clip", action=argparse.BooleanOptionalAction, default=True)',
    'parser.add_argument("-c", "--clip", action="store_true")',
    'parser.add_argument("--clip", action="store_true", default=True)\nparser.add_argument("--no-clip", dest="clip", action="store_false")',
    'parser.add_argument("--clip", action="store_true")\nparser.add_argument("--no_clip", dest="clip", action="store_false")\nparser.set_defaults(clip=True)',
    'parser.add_argument("--clip", action="store_true")\nparser.add_argument("--keep", dest="clip", action="store_false")\nparser.set_defaults(clip=True)',
    'parser.add_argument("--clip", type=lambda text: text.lower() == "true", default=True)',
    'parser.add_argument("--clip", type=eval, nargs="?", const=True)',
    'parser.add_argument("--clip", type=bool, default=True)',
])
def test_true_and_false_reach_the_script(tmp_path, declaration):
    spec = load(project(tmp_path, PARSER.format(declaration), study={"grid": {"script.flags.clip": [True, False]}}))
    printed = [subprocess.check_output([sys.executable, "-S", "main.py", *words], cwd=tmp_path, text=True) for words in arguments(spec)]
    assert printed == ["True\n", "False\n"]


@pytest.mark.parametrize(("declaration", "expected"), [
    ('parser.add_argument("--clip", type=int)', ["--clip 1 --n 2", "--n 2 --clip 0"]),
    ('click.option("--clip", type=bool)', ["--clip True --n 2", "--n 2 --clip False"]),
    ('flags.DEFINE_boolean("clip", True, "")', ["--clip --n 2", "--n 2 --noclip"]),
])
def test_true_and_false_are_spelled_for_the_declaration(tmp_path, declaration, expected):
    spec = project(tmp_path, declaration, {"flags": {"clip": True, "n": 2}}, study={"grid": {"script.flags.clip": [True, False]}})
    assert arguments(load(spec)) == list(map(shlex.split, expected))


@pytest.mark.parametrize("kind", ["list", "spaceseplist", "multi_string"])
def test_absl_gets_every_item_of_a_list(tmp_path, kind):
    main = f"""from absl import app, flags
flags.DEFINE_{kind}("widths", ["8"], ""), flags.DEFINE_integer("n", 0, "")
app.run(lambda rest: print(flags.FLAGS.widths, flags.FLAGS.n, rest))"""
    [words] = arguments(load(project(tmp_path, main, {"flags": {"widths": [64, 32], "n": 2}})))
    assert subprocess.check_output([sys.executable, "main.py", *words], cwd=tmp_path, text=True) == "['64', '32'] 2 ['main.py']\n"


def test_another_spelling_of_a_declared_option_is_refused(tmp_path):
    key, text = refusal(project(tmp_path, 'parser.add_argument("--local_epochs")', {"flags": {"local-epochs": 5}}))
    assert key == "job_conf.script.flags.local-epochs" and "--local_epochs" in text


def test_false_follows_the_options_of_the_script_that_runs(tmp_path):
    main = "import options"
    write_files(tmp_path, {"a/main.py": main, "a/options.py": 'click.option("--clip/--keep")', "b/main.py": main,
                           "b/options.py": 'click.option("--clip", is_flag=True)'})
    study = {"grid": {"script.command": ["python a/main.py", "python b/main.py"]}}
    assert arguments(load(project(tmp_path, "", {"flags": {"clip": False}}, study=study))) == [["--keep"], []]


@pytest.mark.parametrize(("declaration", "command", "values", "said"), [
    ("", "python main.py", [True, False], '"False"'),
    ('parser.add_argument("--clip", action="store_true", default=True)', "python main.py", [True, False], "false"),
    ('parser.add_argument("--clip", action="store_false")', "python main.py", [True, False], "false"),
    ('parser.add_argument("--clip", dest="clip", action="store_false")', "python main.py", [True, False], "false"),
    ('parser.add_argument("--clip", action="store_true")\nparser.set_defaults(clip=True)', "python main.py", [True, False], "false"),
    ('parser.add_argument("--clip", type=bool, default=True)', "python main.py", [True, 0], "write false"),
    ('flags.DEFINE_bool("clip", True, "")', "python main.py", [True, "False"], "write false"),
    ('click.option("--clip", is_flag=True, default=DEFAULTS["clip"])', "python main.py", [True, False], "false"),
    ('parser.add_argument("--clip", nargs="?")', "python main.py", [True, "x"], '"True"'),
    ('click.option("--clip")', "python main.py", [True, "x"], '"True"'),
    ('flags.DEFINE_string("clip", "", "")', "python main.py", [True, "x"], '"True"'),
    ('flags.DEFINE_integer("clip", 1, "")', "python main.py", [[1, 2], 3], "2 values"),
    ('parser.add_argument("--clip", default="norm")', "python main.py", [None, "value"], "'norm'"),
    ('parser.add_argument("--clip")', "python main.py --out runs/c${script.flags.clip}", [1, 2], "--clip ${script.flags.clip}"),
    ('parser.add_argument("--clip")', "python main.py --out runs/c=${script.flags.clip}", [1, 2], "--clip ${script.flags.clip}"),
    ('parser.add_argument("--clip")', "bash run.sh", [1, 2], '"$@"'),
])
def test_a_value_that_would_not_reach_the_script_is_refused(tmp_path, declaration, command, values, said):
    write_files(tmp_path, {"run.sh": "python main.py"})
    key, text = refusal(project(tmp_path, PARSER.format(declaration), {"command": command}, study={"grid": {"script.flags.clip": values}}))
    assert key == "job_conf.script.flags.clip" and said in text


@pytest.mark.parametrize(("command", "values", "expected"), [
    ("python main.py", [None, 1], ["", "--clip 1"]),
    ("python main.py", [[], [1, 2]], ["--clip", "--clip 1 2"]),
    ("python main.py --clip=${script.flags.clip} c${script.flags.clip}", [1], ["--clip=1 c1"]),
    ("python main.py -c ${script.flags.clip}", [1], ["-c 1"]),
    ("bash run.sh", [1], ["--clip 1"]),
])
def test_a_value_that_reaches_the_script_is_accepted(tmp_path, command, values, expected):
    write_files(tmp_path, {"run.sh": 'python main.py "$@"'})
    spec = project(tmp_path, PARSER.format('parser.add_argument("--clip", nargs="*")'), {"command": command}, study={"grid": {"script.flags.clip": values}})
    assert arguments(load(spec)) == list(map(shlex.split, expected))


@pytest.mark.parametrize("values", [[False, None], [True, []], [[1], 1]])
def test_two_values_that_give_one_command_line_are_refused(tmp_path, values):
    declaration = 'parser.add_argument("--clip", action="store_true")'
    key, text = refusal(project(tmp_path, PARSER.format(declaration), study={"grid": {"script.flags.clip": values}}))
    assert key == "study" and "two jobs" in text


@pytest.mark.parametrize(("action", "is_affected"), [('"store_true"', False), ("argparse.BooleanOptionalAction", True)])
def test_a_stored_run_whose_false_flag_was_dropped_is_marked_and_not_reused(tmp_path, action, is_affected):
    main = PARSER.format(f'parser.add_argument("--clip", action={action})')
    [(spec, config)] = composed(load(project(tmp_path / "project", main, {"flags": {"clip": False}})))
    line = {"variables": {}, "words": ["python", "main.py"], "shown": "python main.py"}
    stored = config | {"job": config["job"] | {"rules": "0.11.0", "command_line": line}}
    write_files(tmp_path, {"job/run/config.yaml": dump(stored), "job/run/code.json": '{"digest": "abc"}', ".code/abc/spec/main.py": main})
    assert bool(faults_of(StoredRun(tmp_path / "job/run"))) == (spec_hash(spec, stored) != spec_hash(spec, config)) == is_affected


@pytest.mark.parametrize(("command", "text", "place"), [
    ("python main.py", 'socket.create_server(("127.0.0.1", 18777))', "main.py:2"),
    ("python main.py", 'server.bind((HOST, 5000))', "main.py:2"),
    ("python main.py", 'init_process_group("gloo", init_method="tcp://node1:23456")', "main.py:2"),
    ("python main.py", 'os.environ["MASTER_PORT"] = "29500"', "main.py:2"),
    ("python main.py", 'parser.add_argument("--port", type=int,\n    default=8080)', "main.py:3"),
    ("python main.py", "import flwr as fl", "main.py:2"),
    ("python main.py", 'load("net.yaml")', "net.yaml:1"),
    ("python main.py --address localhost:8080", "", "script.command"),
    ("python -m torch.distributed.run main.py", "", "script.command"),
    ("torchrun --standalone --master_port 29511 main.py", "", "script.command"),
    ("bash run.sh", "", "run.sh:1"),
    ("torchrun --standalone main.py", "", ""),
    ("python main.py --rounds 5000", 'report(5000), support(x=8080), dict([("steps", 5000)]), min(clip, 1000)\nPORTION = 1000\n# port = 8080', ""),
    ("python main.py", 'socket.create_server(("localhost", 0))', ""),
    ("python main.py", 'def f():\n    """A port of McMahan et al., 2017.\n\nimport flwr\n"""  # port 8080\nx = 1  # a port of 2017', ""),
    ("python main.py", 'def f():\n    """Two\n    lines."""\nserve("#", (\n"localhost:8080"\n))', "main.py:6"),
    ("bash quiet.sh", "", ""),
])
def test_check_says_why_jobs_run_one_at_a_time(tmp_path, capsys, command, text, place):
    write_files(tmp_path, {"net.yaml": "port: 8080", "run.sh": "torchrun main.py", "quiet.sh": "python main.py  # not torchrun, nor port 8080"})
    assert check(project(tmp_path, f"import os\n{text}", {"command": command}, study=SEEDS)) == 0
    notes = " ".join(capsys.readouterr().err.split())
    assert f"one at a time, since {place} " in notes if place else not notes


@pytest.mark.parametrize(("text", "is_used"), [
    ('"""Train without a server."""', False),
    ('#!/usr/bin/env python\n# The server is not needed.\n\n"""No\nserver."""\n# server', False),
    ('"""Usage: main.py [--config FILE]  [default: net.yaml]"""', True),
    ('"""Train."""\nimport server\n"""More."""', True),
    ('USAGE = """\n"""\nimport server\nHELP = """\n"""', True),
])
def test_a_word_in_a_docstring_or_comment_is_not_a_use_of_a_file(tmp_path, capsys, text, is_used):
    write_files(tmp_path, {"server.py": "PORT = 8080", "net.yaml": "port: 8080"})
    assert check(project(tmp_path, text, study=SEEDS)) == 0
    assert ("one at a time" in capsys.readouterr().err) == is_used


def test_the_readmes_script_runs_in_parallel_in_a_checkout(tmp_path, capsys):
    for folder in ("examples", "evals"):
        shutil.copytree(Path(__file__).parents[3] / folder, tmp_path / folder, ignore=shutil.ignore_patterns("logs", "__pycache__"))
    assert check(project(tmp_path, "", {"command": "python examples/script/train.py --seed ${seed}"}, study=SEEDS)) == 0
    assert not capsys.readouterr().err


@pytest.fixture
def cards(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", Smi(tmp_path / ".bin", count=2).path)
    monkeypatch.setenv("KUIPER_TEST_DEVICE_ROOT", str(tmp_path))
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES")


FROM_FLAG = 'parser.add_argument("--gpu-id", default="0")\nos.environ["CUDA_VISIBLE_DEVICES"] = str(args.gpu_id)'


def test_a_mask_from_a_flag_is_refused_with_a_line_that_works(tmp_path, cards):
    _, text = refusal(project(tmp_path, FROM_FLAG, study=SEEDS))
    assert "main.py:2" in text
    flags = source.parse(text.split("`")[1], "remedy").data
    assert arguments(load(project(tmp_path, FROM_FLAG, flags, study=SEEDS))) == [["--gpu-id", "${CUDA_VISIBLE_DEVICES}"]] * 2


@pytest.mark.parametrize("keys", [{}, {"study": SEEDS, "job_conf": {"device": "cpu"}}], ids=["alone", "cpu"])
def test_a_mask_from_a_flag_is_accepted_if_kuiper_chooses_no_card(tmp_path, cards, keys):
    assert kuiper.check(project(tmp_path, FROM_FLAG, **keys))


def test_jobs_with_a_constant_mask_run_one_at_a_time(tmp_path, cards, capsys):
    assert check(project(tmp_path, 'import os\nos.environ["CUDA_VISIBLE_DEVICES"] = "0"', study=SEEDS)) == 0
    assert "one at a time, since main.py:2" in " ".join(capsys.readouterr().err.split())


def test_a_study_does_not_reuse_a_job_that_had_all_cards(tmp_path, cards):
    [alone] = composed(load(project(tmp_path, job_conf={"threads": 1})))
    [in_study] = composed(load(project(tmp_path, job_conf={"threads": 1}, study={"grid": {"seed": [1]}})))
    assert spec_hash(*alone) != spec_hash(*in_study)


@pytest.mark.parametrize(("options", "expected"), [({}, "2"), ({"gpus": 1}, "2"), ({"gpus": "a100:1"}, "a100:2")])
def test_slurm_is_asked_for_the_gpus_of_a_script(tmp_path, options, expected):
    [config] = kuiper.check(project(tmp_path, script={"gpus": 2}, launcher={"slurm": options}))
    assert f"#SBATCH --gpus-per-task={expected}\n" in sbatch_script(config, "python", "agent", ["/run/ps"])


def test_packed_jobs_must_need_equally_many_gpus(tmp_path):
    study = {"on_workers": True, "methods": {"One": {}, "Two": {"script": {"command": "python main.py", "gpus": 2}}}}
    key, text = refusal(project(tmp_path, study=study, launcher={"slurm": {"pack": 1}}))
    assert key == "launcher.slurm.pack" and "script.gpus" in text


def test_several_gpus_are_refused_for_several_ranks(tmp_path):
    assert refusal(project(tmp_path, script={"gpus": 2}, ps_ip="localhost", worker_ips=["localhost"]))[0] == "job_conf.script.gpus"
