"""What is shared has no text from the environment, is as private as its original, and reruns what was run."""

import json
import os
import shutil
import struct
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
import yaml

import kuiper
from tests.support.artifacts import contents, says, traces, unpacked, written
from tests.support.jobs import events, share_code
from tests.support.scripts import git, write_files

needs_git = pytest.mark.skipif(not shutil.which("git"), reason="needs git")
CONF = {"algorithm": "parameter_server", "model": "softmax", "dataset": "iris", "num_workers": 2, "steps": 2, "batch_size": 8}
SCRIPT = {"command": "python main.py", "scores": ["acc {top_1}"]}
MODEL = "import torch\n\ndef net(shape, classes, name, copy):\n    return torch.nn.Linear(4, 3)\n"


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    before = os.umask(0o022)
    share_code(tmp_path / "project/logs")
    write_files(tmp_path / "project", {"main.py": "print('acc 50')\n", "mine.py": MODEL})
    monkeypatch.chdir(tmp_path / "project")
    yield tmp_path / "project"
    os.umask(before)


def submitted(name, conf, *options, mode=0o644, code=0, **keys):
    Path(f"{name}.yml").write_text(yaml.safe_dump({"job_name": name, "mode": "simulate", "job_conf": conf, **keys}))
    Path(f"{name}.yml").chmod(mode)
    says("submit", f"{name}.yml", "--follow", *options, code=code)


def as_0_12_stored_them():
    """Remove what later releases add, so that only the stored spec tells which values came from variables."""
    for path in Path("logs").rglob("*/config.yaml"):
        config = yaml.safe_load(path.read_text())
        config["job"] = {key: value for key, value in config["job"].items() if key not in ("references", "command_values")}
        config["job"]["rules"] = "0.12.0"
        path.write_text(yaml.safe_dump(config, sort_keys=False))


@pytest.mark.parametrize("job", ["script", "training"])
def test_runs_of_0_12_are_shared_without_the_values(job, tmp_path, monkeypatch):
    for name in ("FIRST", "SECOND", "THIRD"):
        monkeypatch.setenv(name, f"made-up-{name.lower()}")
    if job == "script":
        flags = {"copy": "${script.flags.name}-x", "spelled": {"seed": {"1": ["${oc.env:THIRD}", "b"]}}}
        conf, axis = {"script": SCRIPT | {"flags": flags}}, "script.flags.name"
    else:
        write_files(Path(), {"groups/model/own.yaml": "_target_: mine.net\n_engine_: sequential\nname: a\ncopy: ${oc.env:THIRD}/${model.name}\n"})
        conf, axis = CONF | {"model": "own", "save_model": "last", "checkpoint_interval": 1}, "model.name"
    submitted("old", conf, allow=["mine"], study={"grid": {axis: ["${oc.env:FIRST}", "${oc.env:SECOND}", "plain"], "seed": [1]}})
    as_0_12_stored_them()
    assert all(b"made-up" in path.read_bytes() for path in Path("logs/old").rglob("config.yaml"))
    settings = [run.config["conf"]["script"]["flags"] if job == "script" else run.config["conf"]["model"] for run in kuiper.load("old")]
    assert sorted(each["name"] for each in settings) == ["${oc.env:FIRST}", "${oc.env:SECOND}", "plain"]
    says("report", "old", "-o", "report.html")
    written("old", tmp_path / "old.zip", "--checkpoints")
    assert b"made-up" not in Path("report.html").read_bytes() and not traces(tmp_path / "old.zip", ["made-up"])


SEND = """
import pathlib, sys, yaml
from kuiper.record.trackers import wandb

run_dir = pathlib.Path(sys.argv[1])
wandb.start(run_dir / "ps", yaml.safe_load((run_dir / "config.yaml").read_text())).close(failed=False)
"""


def test_a_run_of_0_12_is_sent_to_wandb_without_the_values(monkeypatch):
    for name, value in {"HOOK": "made-up-hook", "WANDB_MODE": "offline", "WANDB_ERROR_REPORTING": "false"}.items():
        monkeypatch.setenv(name, value)
    submitted("old", {"script": SCRIPT | {"flags": {"hook": "${oc.env:HOOK}"}}})
    as_0_12_stored_them()
    [run_dir] = Path("logs/old").absolute().glob("*/")
    subprocess.run([sys.executable, "-c", SEND, run_dir], check=True)
    [sent] = {path.read_bytes() for path in run_dir.rglob("*.wandb")}
    assert b"${oc.env:HOOK}" in sent and b"made-up" not in sent


@pytest.mark.parametrize("script", [{"flags": {"split": "${oc.env:SPLIT}"}}, {"command": "python main.py ${oc.env:SPLIT}"}], ids=["flag", "command"])
def test_runs_with_other_values_get_ordinals_and_are_not_averaged(script, tmp_path, monkeypatch):
    for seed, value in enumerate(["made-up-a", "made-up-b", "made-up-a"]):
        monkeypatch.setenv("SPLIT", value)
        submitted(f"run{seed}", {"script": SCRIPT | script, "seed": seed})
    says("collect", "run0", "run1", "run2", "--artifact", str(tmp_path / "all.zip"))
    assert not traces(tmp_path / "all.zip", ["made-up"])

    def shown():
        runs = sorted(kuiper.load("run0", "run1", "run2"), key=lambda run: run.seed)
        return [str(run.config["conf"]["script"]).partition("${oc.env:SPLIT} ")[2][:2] for run in runs], str(kuiper.table(kuiper.load("run0", "run1", "run2")))

    ordinals, table = shown()
    assert ordinals[0] == ordinals[2] and {*ordinals} == {"#1", "#2"} and "#1" in table and "#2" in table
    unpacked(tmp_path / "all.zip", tmp_path / "reviewer", monkeypatch)
    assert shown()[0] == ordinals


def test_a_readers_run_with_another_value_is_not_averaged_with_the_authors(tmp_path, monkeypatch):
    Path("main.py").write_text("import sys\nprint('acc', len(sys.argv[2]) * 10 + int(sys.argv[4]))\n")
    monkeypatch.setenv("WORD", "abc")
    flags = {"first": "${oc.env:WORD}", "seed": "${seed}"}
    submitted("both", {"script": SCRIPT | {"flags": flags}}, study={"grid": {"seed": [1, 2, 3]}})
    written("both", tmp_path / "both.zip")
    unpacked(tmp_path / "both.zip", tmp_path / "reviewer", monkeypatch)
    monkeypatch.setenv("WORD", "abcdefg")
    says("retry", "both/seed=1", "--follow", "--allow", "script")
    assert sorted(entry.mean for entry in kuiper.table(kuiper.load("both")).cells.values()) == [32.5, 71]


@pytest.mark.quick
def test_only_booleans_choices_and_numbers_of_own_keys_and_axes_keep_their_values(monkeypatch):
    for name, value in {"N": "3", "YES": "true", "DEVICE": "cpu", "RULE": "median", "MISSING": "mean", "TEXT": "y"}.items():
        monkeypatch.setenv(name, value)
    Path("t.csv").write_text("x,y\n" + "".join(f"{row},{row % 2}\n" for row in range(40)))
    number = "${oc.decode:${oc.env:N}}"
    table = {"train": "t.csv", "test": "t.csv", "label": "${oc.env:TEXT}", "missing": "${oc.env:MISSING}"}
    conf = CONF | {"steps": number, "num_workers": 4, "device": "${oc.env:DEVICE}", "dataset": {"table": table}}
    conf |= {"model": {"mlp": {"hidden": [number]}}, "aggregator": {"ctma": {"base": "${oc.env:RULE}"}}}
    [config] = kuiper.check({"job_name": "a", "mode": "simulate", "job_conf": conf})
    assert config["job"]["references"] == {"dataset.label": "${oc.env:TEXT}"}
    flags = {"pin": "${oc.env:N}", "pins": [1, "${oc.env:N}"], "fast": "${oc.env:YES}", "seed": "${seed}"}
    study = {"grid": {"script.flags.lr": ["${oc.env:N}"]}}
    [config] = kuiper.check({"job_name": "a", "study": study, "job_conf": {"script": SCRIPT | {"flags": flags}}})
    assert config["job"]["references"] == {"script.flags.pin": "${oc.env:N}", "script.flags.pins.1": "${oc.env:N}"}


def test_a_report_has_the_reference_where_an_error_quotes_the_value(monkeypatch):
    monkeypatch.setenv("HOOK", "made-up-hook")
    Path("main.py").write_text("import sys\nprint('acc 50')\nif sys.argv[1] == '2':\n    raise ValueError(sys.argv[-1])\n")
    script = SCRIPT | {"command": "python main.py ${seed}", "flags": {"hook": "${oc.env:HOOK}"}}
    submitted("job", {"script": script, "seed": [1, 2]}, code=100)
    says("report", "job", "-o", "report.html")
    assert "ValueError: ${oc.env:HOOK}" in Path("report.html").read_text() and "made-up" not in Path("report.html").read_text()


def test_a_report_has_the_reference_where_an_error_quotes_a_secret(monkeypatch):
    monkeypatch.setenv("HF_TOKEN", "made-up-token")
    Path("main.py").write_text("import sys\nprint('acc 50')\nif sys.argv[1] == '2':\n    raise ValueError('key%3D' + sys.argv[-1])\n")
    script = SCRIPT | {"command": "python main.py ${seed}", "flags": {"token": "${oc.env:HF_TOKEN}"}}
    submitted("job", {"script": script, "seed": [1, 2]}, code=100)
    says("report", "job", "-o", "report.html")
    assert "key%3D${oc.env:HF_TOKEN}" in Path("report.html").read_text() and "made-up" not in Path("report.html").read_text()


def test_a_failed_call_shows_its_own_error_and_records_no_secret(monkeypatch):
    monkeypatch.setenv("HF_TOKEN", "made-up-token")
    Path("mine.py").write_text("def step(model, batch, token):\n    open('absent.txt')\n")
    step = {"_target_": "mine.step", "token": "${oc.env:HF_TOKEN}"}
    submitted("job", CONF | {"train_step": step, "task": "classification", "seed": [1, 2]}, allow=["mine"], code=100)
    assert [json.loads(path.read_text())["type"] for path in Path("logs/job").rglob("error.json")] == ["FileNotFoundError"] * 2
    assert [path for path in Path("logs/job").rglob("*") if path.is_file() and b"made-up" in path.read_bytes()] == []


@pytest.mark.quick
def test_a_job_in_this_process_records_the_reference_of_a_secret(monkeypatch):
    monkeypatch.setenv("HF_TOKEN", "made-up-token")
    Path("refusing.py").write_text("def net(token):\n    raise LookupError(token)\n")
    conf = CONF | {"model": {"_target_": "refusing.net", "token": "${oc.env:HF_TOKEN}"}}
    with pytest.raises(LookupError, match="made-up-token"):
        kuiper.simulate({"job_name": "job", "allow": ["refusing"], "job_conf": conf}, in_process=True)
    [ended] = Path("logs/job").rglob("exit.json")
    assert "LookupError: ${oc.env:HF_TOKEN}" in ended.read_text() and "made-up" not in ended.read_text()


def readable_by_others(top):
    """Return the files below a folder that another user can read."""
    files = [path for path in top.rglob("*") if path.is_file() and path.stat().st_mode & 0o044]
    return [path for path in files if all(folder.stat().st_mode & 0o011 for folder in path.parents if top in folder.parents)]


@pytest.mark.parametrize("private", ["job.yml", "base.yml", "groups/model/own.yaml"])
def test_no_copy_of_a_private_setting_is_more_readable(private, project):
    files = {"base.yml": "job_conf: {model.name: made-up-text}", "groups/model/own.yaml": "_target_: mine.net\n_engine_: sequential\nname: a\ncopy: made-up-text\n"}
    files = {name: text if name == private else text.replace("made-up", "open") for name, text in files.items()}
    write_files(project, files)
    if private in files:
        Path(private).chmod(0o600)
    conf = CONF | {"model": "own", "checkpoint_interval": 1} | ({"model.copy": "made-up-text"} if private == "job.yml" else {})
    keys = {"allow": ["mine"], "defaults": ["base"], "study": {"methods": {"ours": {"batch_size": 4}}}}
    submitted("job", conf, mode=0o600 if private == "job.yml" else 0o644, **keys)
    says("fork", "job", "--from-step", "1", "--follow")
    says("report", "job", "-o", "report.html")
    written("job", "paper.zip")
    assert b"made-up-text" in next(project.glob("logs/job-fork/*/config.yaml")).read_bytes()
    assert [path for path in readable_by_others(project) if b"made-up" in path.read_bytes() or path.suffix == ".zip"] == []


def test_the_runs_of_a_readable_spec_stay_readable(project):
    submitted("job", {"script": SCRIPT})
    written("job", "paper.zip")
    assert {"config.yaml", "metrics.jsonl", "paper.zip"} <= {path.name for path in readable_by_others(project)}


@needs_git
@pytest.mark.parametrize("remedy", ["git add", ".gitignore", "delete"])
def test_an_untracked_program_is_published_only_once_it_is_added(remedy, project):
    write_files(project, {"main.py": "import my_keys\nprint('acc 50')\n", "my_keys.py": "KEY = 'made-up'\n"})
    git(project, "main.py")
    submitted("job", {"script": SCRIPT})
    refusal = says("collect", "job", "--artifact", "paper.zip", code=5).stderr
    assert "git add my_keys.py" in refusal and ".gitignore" in refusal and not Path("paper.zip").exists()
    if remedy == "git add":
        git(project, "my_keys.py")
    elif remedy == ".gitignore":
        Path(".gitignore").write_text("my_keys.py\n")
    else:
        Path("my_keys.py").unlink()
    assert written("job", "paper.zip")["left_out"] == ["my_keys.py"] * (remedy != "git add")
    assert bool(traces("paper.zip", ["made-up"])) == (remedy == "git add")


@needs_git
@pytest.mark.parametrize("job", ["script", "training"])
def test_used_code_travels_with_its_licence(job, project, tmp_path, monkeypatch):
    write_files(project, {
        "LICENSE": "Copyright Own Name", "license.txt": "made-up-key", "unused/LICENSE": "Copyright C", "unused/a.py": "",
        "theirs/LICENSE.md": "Copyright A", "theirs/deep/net.py": "", "main.py": "import theirs.deep.net\nprint('acc 50')\n",
        "mine.py": f"import theirs.deep.net, library\n{MODEL}",
    })
    write_files(tmp_path, {"clone/COPYING": "Copyright B", "clone/src/library/__init__.py": ""})
    git(project, "LICENSE", "license.txt", "unused", "theirs", "main.py", "mine.py")
    git(tmp_path / "clone", ".")
    subprocess.run(["git", "config", "user.name", "Own Name"], check=True)
    monkeypatch.syspath_prepend(tmp_path / "clone/src")
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join(filter(None, [str(tmp_path / "clone/src"), os.environ.get("PYTHONPATH")])))
    model = {"_target_": "mine.net", "name": "a", "copy": "b"}
    submitted("job", {"script": SCRIPT} if job == "script" else CONF | {"model": model}, allow=["mine"])
    written("job", "paper.zip")
    licences = {name: text.strip() for name, text in contents("paper.zip").items() if b"Copyright" in text or b"made-up" in text}
    assert licences == {"theirs/LICENSE.md": b"Copyright A"} | ({"library.COPYING": b"Copyright B"} if job == "training" else {})


def test_a_public_dataset_keeps_its_own_root(project, tmp_path, monkeypatch):
    (raw := project / "data/MNIST/raw").mkdir(parents=True)
    for part, count in (("train", 40), ("t10k", 20)):
        pixels = np.random.default_rng(count).integers(256, size=count * 784, dtype=np.uint8).tobytes()
        (raw / f"{part}-images-idx3-ubyte").write_bytes(struct.pack(">4I", 2051, count, 28, 28) + pixels)
        (raw / f"{part}-labels-idx1-ubyte").write_bytes(struct.pack(">2I", 2049, count) + bytes(row % 10 for row in range(count)))
    submitted("job", CONF | {"dataset": {"mnist": {"root": "data"}}}, data=["data"])
    recorded = events(kuiper.load("job")[0].folder, "evaluation")[-1]["digest"]
    assert written("job", tmp_path / "paper.zip")["left_out"] == ["data"]
    assert "kuiper download" not in (unpacked(tmp_path / "paper.zip", tmp_path / "reviewer", monkeypatch) / "README.md").read_text()
    shutil.copytree(project / "data", "data")
    assert says("run", "job", "--from-step", "0").stdout.startswith("all 2 digests equal")
    [job] = json.loads(says("submit", "job.yml", "--simulate", "-f", "--json").stdout)
    assert events(job["run_dir"], "evaluation")[-1]["digest"] == recorded
