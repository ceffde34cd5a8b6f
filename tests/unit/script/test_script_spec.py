"""The spec of a script job: its command line, its identity, and what is refused."""

import os
import shlex
import shutil
import subprocess
from pathlib import Path
from string import Template

import pytest

import kuiper
from kuiper.cli.check import check
from kuiper.cluster.prepare.compose import composed, spec_hash
from kuiper.config.load import load
from kuiper.identity.configuration import configuration_key
from kuiper.kinds import project as projects
from kuiper.spec.schema import VALUES, InvalidSpec
from tests.support.scripts import git, project, write_files

needs_git = pytest.mark.skipif(not shutil.which("git"), reason="needs git")


def words_of(tmp_path, command="python main.py", flags=None, overrides=()):
    [(_, config)] = composed(load(project(tmp_path, script={"command": command, "flags": flags or {}}), overrides))
    line = config["job"]["command_line"]
    return [Template(word).substitute({**os.environ, "RANK": "3"}) for word in line["words"]], line


def problems_of(spec, *overrides):
    with pytest.raises(InvalidSpec) as caught:
        composed(load(spec, overrides))
    return caught.value.problems


@pytest.mark.parametrize("arguments", [
    """a 'b c' "d e" f\\ g '' x"y"'z' """,
    """'$HOME' "$HOME/a b" $HOME ${HOME}x \\$HOME "\\$HOME" ~/data '~' a~b""",
    """'a && b' "c | d" \\> 'it'\\''s' "say \\"hi\\"" a#b # a comment""",
    """--a 1 \\\n  --b "c\\d" é=[1,2]""",
])
def test_a_command_is_split_as_the_shell_splits_it(tmp_path, arguments):
    words, line = words_of(tmp_path, f"echo {arguments}")
    for text in (arguments, line["shown"].removeprefix("echo ")):
        printed = subprocess.run(["sh", "-c", f"printf '%s\\0' {text}"], capture_output=True, text=True, check=True).stdout
        assert words[1:] == printed.split("\0")[:-1]


def test_flags_are_appended_by_their_type(tmp_path):
    flags = {"lr": 0.5, "on": True, "none": None, "sizes": [1, 2], "-n": 3, "text": "False",
             "opt.name": "sgd", "out": "run_${seed}_${script.flags.-n}", "rank": "$RANK"}
    assert words_of(tmp_path, flags=flags, overrides=["script.flags.new=7", "seed=4"])[0] == shlex.split(
        "python main.py --lr 0.5 --on --sizes 1 2 -n 3 --text False --opt.name sgd --out run_4_3 --rank 3 --new 7")


@pytest.mark.parametrize("value", ["a b", "$(touch x); `y` && z > w", "'\"", "$HOME $$ ${HOME}", "*", "", "a\nb", "~"])
def test_a_value_stays_one_word(tmp_path, value):
    words, _ = words_of(tmp_path, "python main.py x=${script.flags.a}", {"a": value, "b": value})
    assert words[2:] == [f"x={value}", "--b", value]


def test_a_flag_that_the_command_refers_to_is_written_as_hydra_reads_it(tmp_path, monkeypatch):
    monkeypatch.setenv("GREETING", "a b")
    command = "A=1 B='x y' python main.py a=${script.flags.a} b=${script.flags.b} c=${script.flags.c} ${oc.env:GREETING}"
    words, line = words_of(tmp_path, command, {"a": None, "b": [1, 2], "c": False})
    assert words[2:] == ["a=null", "b=[1,2]", "c=false", "a b"] and line["variables"] == {"A": "1", "B": "x y"}


@pytest.mark.parametrize(("script", "job_conf", "key", "said"), [
    ({"command": "python a.py && python b.py"}, {}, "script.command", "bash run.sh"),
    ({"command": "python main.py | tee log"}, {}, "script.command", "`|`"),
    ({"command": "python main.py > log"}, {}, "script.command", "`>`"),
    ({"command": "python main.py\npython main.py"}, {}, "script.command", "several lines"),
    ({"command": "python main.py 'a"}, {}, "script.command", "not closed"),
    ({"command": "python main.py ${script.flags.lr}"}, {}, "script.command", "script.flags.lr"),
    ({"command": "python mian.py"}, {}, "script.command", "main.py"),
    ({"command": "main.py"}, {}, "script.command", "python main.py"),
    ({"command": "./main.py"}, {}, "script.command", "chmod +x"),
    ({"command": "no-such-program"}, {}, "script.command", "no-such-program"),
    ({"command": None}, {}, "script.command", "missing"),
    ({"flags": {"a": {"b": 1}}}, {}, "script.flags.a", "quotes"),
    ({"flags": {"a": "${script.flags.a}"}}, {}, "script.flags.a", "itself"),
    ({"scores": [{"Test accuracy": {"top_1": None}}]}, {}, "script.scores", '"Test accuracy: {top_1}"'),
    ({"scores": ["accuracy"]}, {}, "script.scores", "{top_1}"),
    ({"scores": ["Round {round}"]}, {}, "script.scores", "{step}"),
    ({"files": ["/tmp/log.txt"]}, {}, "script.files", "relative"),
    ({"score": "a"}, {}, "script.score", "scores"),
    ({}, {"lr": 0.1}, "lr", "script.flags.lr"),
    ({}, {"model": "mlp"}, "model", "script.flags.model"),
    ({}, {"stop_at": {"loss": 1}}, "stop_at", "{loss}"),
    ({}, {"stop_at": {"top_1": 0.9}}, "stop_at", "percent"),
    ({}, {"patience": 2}, "patience", "{validation_top_1}"),
    ({}, {"primary_metric": "f1"}, "primary_metric", "{f1}"),
    ({"scores": ["train {train_loss} test {test_acc}"]}, {}, "primary_metric", "train_loss, test_acc"),
    ({"scores": ["a\nb\nacc {top_1}"]}, {}, "script.scores", "two lines"),
    ({"scores": [], "rounds": 3}, {}, "script.rounds", "script.scores"),
])
def test_a_wrong_script_is_refused_with_its_key_and_remedy(tmp_path, script, job_conf, key, said):
    [problem] = problems_of(project(tmp_path, script=script, job_conf=job_conf))
    assert problem.key == f"job_conf.{key}" and said in problem.message + problem.remedy
    assert problem.location.startswith(f"{tmp_path}/conf.yml:")


def test_every_key_of_job_conf_takes_effect_or_is_refused(tmp_path):
    spec = project(tmp_path)
    kept = kuiper.check(spec)[0]["conf"].keys()
    assert not {"algorithm", "model", "dataset", "num_workers"} & kept
    for name in VALUES.keys() - kept:
        assert [problem.key for problem in problems_of(spec, f"{name}=1")] == [f"job_conf.{name}"]


@pytest.mark.parametrize(("keys", "key"), [
    ({"on_failure": {"tolerate": 1}}, "on_failure.tolerate"),
    ({"worker_ips": ["node1"]}, "ps_ip"),
    ({"study": {"grid": {"script.flags.lr": [1, 2]}, "tune": {"over": "script.flags.lr"}}}, "study.tune.by"),
    ({"study": {"search": {"space": {"script.flags.lr": [1, 2, 3]}, "halving": {"factor": 2}}}}, "study.search.halving"),
    ({"data": ["split.json"]}, "data"),
])
def test_settings_around_a_script_are_checked(tmp_path, keys, key):
    assert key in [problem.key for problem in problems_of(project(tmp_path, **keys))]


@pytest.mark.parametrize("line", ["scores: [Round {step}]", "scores:\n    - Round {step}, acc: {top_1}%", "scores:\n    - {top_1}",
                                  "scores: acc: {top_1}"])
def test_an_unquoted_pattern_is_answered_with_quotes(tmp_path, capsys, line):
    write_files(tmp_path, {"main.py": ""})
    (tmp_path / "conf.yml").write_text(f"job_name: a\njob_conf:\n  script:\n    command: python main.py\n    {line}\n")
    assert check(tmp_path / "conf.yml") == 3
    assert "quote" in capsys.readouterr().err


@pytest.mark.parametrize("name", ["main.py", "top.yml"])
def test_a_program_in_place_of_a_spec_is_answered_with_a_spec_that_works(tmp_path, capsys, name):
    write_files(tmp_path, {"main.py": "def main():\n    pass\n", "top.yml": "job_name: a\ncommand: python main.py\njob_conf: {lr: 1}\n"})
    assert check(tmp_path / name) == 3
    write_files(tmp_path, {"conf.yml": "".join(capsys.readouterr().err.splitlines(keepends=True)[2:])})
    assert kuiper.check(tmp_path / "conf.yml")[0]["job"]["command_line"]["words"] == ["python", "main.py"]


def test_seeds_are_one_configuration_and_only_a_stop_ties_a_run_to_its_patterns(tmp_path):
    spec = project(tmp_path, script={"flags": {"seed": "${seed}", "out": "a_${seed}"}, "files": ["${seed}.log"]})

    def identity(*overrides):
        [(one, config)] = composed(load(spec, overrides))
        return spec_hash(one, config), configuration_key(config)

    other_scores = "script.scores=['acc {top_1}', 'loss {loss}']"
    assert identity() == identity(other_scores, "primary_metric=loss") == identity("script.rounds=3")
    assert identity("stop_at={top_1: 90}")[0] != identity("stop_at={top_1: 90}", other_scores)[0]
    assert identity("seed=2")[0] != identity()[0] and identity("seed=2")[1] == identity()[1]
    assert identity("script.flags.lr=1")[1] != identity()[1]


def test_check_prints_the_command(tmp_path, capsys):
    assert check(project(tmp_path, script={"flags": {"name": "a b"}})) == 0
    printed = capsys.readouterr()
    assert "python main.py --name 'a b'" in printed.out and "simulat" not in printed.out and not printed.err


def test_scores_cannot_be_read_from_a_folder_that_jobs_share(tmp_path):
    [problem] = problems_of(project(tmp_path, script={"files": ["./results/*.txt", "results2/*.txt"]}, data=["results"]))
    assert problem.key == "job_conf.script.files" and "remove results from `data`" in problem.remedy


@needs_git
def test_tracked_files_reach_other_hosts_through_a_link_too(tmp_path):
    write_files(tmp_path, {"lib/rule.cpp": "", "lib/token.txt": ""})
    (tmp_path / "linked").symlink_to("lib")
    spec = project(tmp_path, ps_ip="node1")
    git(tmp_path, "main.py", "lib/rule.cpp", "linked")
    assert set(projects.project_of(load(spec)).sizes) == {"main.py", "lib/rule.cpp", "linked/rule.cpp"}


@needs_git
@pytest.mark.parametrize(("folder", "others"), [(".", {"manager.py"}), ("mine", set())])
def test_a_clone_of_kuiper_is_not_part_of_the_project(tmp_path, folder, others):
    write_files(tmp_path, {"manager.py": "", "kuiper/__init__.py": "", "tests/test_a.py": ""})
    git(tmp_path, ".")
    assert set(projects.project_of(load(project(tmp_path / folder))).sizes) == {"main.py", "conf.yml", *others}


@pytest.mark.parametrize(("key", "index"), [("data", 1), ("ignore", 3)])
def test_a_project_that_is_too_large_is_refused_with_lines_that_work(tmp_path, key, index):
    write_files(tmp_path, {f"data/images/{index % 2}/{index}.png": "" for index in range(projects.MAX_FILES)} | {"data/splits/a": ""})
    with open(tmp_path / "big file.npz", "wb") as file:
        file.truncate(projects.MAX_BYTES + 1)
    spec = project(tmp_path)
    [problem] = problems_of(spec)
    line = problem.remedy.split("`")[index]
    assert line == f"{key}: ['big file.npz', data/images]"
    spec.write_text(f"{line}\n{spec.read_text()}")
    assert set(projects.project_of(load(spec)).sizes) == {"main.py", "conf.yml", "data/splits/a"}


@needs_git
def test_other_hosts_get_only_tracked_and_named_files(tmp_path):
    write_files(tmp_path, {
        "README.md": "", ".project-root": "", ".env": "", "lib/__init__.py": "", "lib/net.py": "open('sizes.json')",
        "sizes.json": "", "token.json": "", "notes.py": "", "split.npy": "", "venv/pyvenv.cfg": "", "venv/lib/net.py": "",
        "data/loader.py": "", "data/train.npz": "", "lib/__pycache__/net.pyc": "",
    })
    spec = project(tmp_path / "run", "from lib import net\nfrom data import loader\nopen(f'../{name}.npy')", data=["../data"])
    git(tmp_path, "README.md", ".project-root", "data/loader.py")
    shared = {"README.md", ".project-root", "data/loader.py", "lib/__init__.py", "lib/net.py", "sizes.json", "run/main.py", "notes.py"}

    away = projects.project_of(load(spec, ["ps_ip=node1"]))
    assert set(away.sizes) == shared and "split.npy" in away.notes[0]
    here = projects.project_of(load(spec))
    assert set(here.sizes) - shared == set(here.private) == {"token.json", ".env", "split.npy", "run/conf.yml"}
    assert not here.notes


def test_a_file_that_only_its_owner_may_read_stays_private_although_the_script_names_it(tmp_path):
    spec = project(tmp_path, "open('keys.json'), open('settings.json')")
    write_files(tmp_path, {"keys.json": "", "settings.json": ""})
    for name, mode in {"keys.json": 0o600, "settings.json": 0o644, "main.py": 0o644, "conf.yml": 0o644}.items():
        (tmp_path / name).chmod(mode)
    assert "keys.json" in (private := projects.project_of(load(spec)).private) and "settings.json" not in private


@pytest.mark.parametrize("overrides", [[], ["script.flags={rounds: 4}"]])
def test_the_flags_of_a_method_or_an_override_join_the_shared_ones(tmp_path, overrides):
    study = {"methods": {"Plain": {}, "Prox": {"script.flags": {"mu": 2, "seed": 5}}}}
    spec = load(project(tmp_path, script={"flags": {"lr": 0.01, "seed": 1}}, study=study), overrides)
    shared = {"lr": 0.01, "seed": 1} | ({"rounds": 4} if overrides else {})
    assert [config["conf"]["script"]["flags"] for _, config in composed(spec)] == [shared, shared | {"mu": 2, "seed": 5}]


@needs_git
def test_other_hosts_get_no_file_that_git_ignores_or_that_only_its_owner_may_read(tmp_path):
    spec = project(tmp_path, "open(f'{folder}/ignored.json'), open('new.json')", ps_ip="node1")
    write_files(tmp_path, {"ignored.json": "", "new.json": "", ".gitignore": "ignored.json", ".env": ""})
    git(tmp_path, ".env")
    for path in filter(Path.is_file, tmp_path.iterdir()):
        path.chmod(0o600 if path.name == ".env" else 0o644)
    assert set(projects.project_of(load(spec)).sizes) == {"main.py", "new.json"}


def test_resume_needs_a_pattern_with_the_round(tmp_path):
    [problem] = problems_of(project(tmp_path, script={"resume": "--resume", "scores": ["acc {top_1}"]}))
    assert problem.key == "job_conf.script.resume" and "{step}" in problem.remedy
