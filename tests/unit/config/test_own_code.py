"""`check` imports the code that a spec allows, and nothing else."""

import os
import subprocess
import sys

import pytest
import yaml

from kuiper.cli.check import check
from kuiper.config import own_code
from kuiper.config.artifact_manifest import FILE
from tests.support.scripts import write_files

RULE = "def rule(rows, f, scale): ...\n"
JOB = {"algorithm": "fedavg", "num_workers": 4, "algorithm.clients_per_round": 4, "rounds": 2, "dataset": "digits", "model": "mlp",
       "aggregator": {"_target_": "asked.rule", "scale": 2}}
ELSEWHERE = {"setup_commands": ["source activate other"]}


@pytest.fixture
def checked(tmp_path, capsys):
    def checked(source, files=None, conf=None, build=False, **keys):
        spec = {"job_name": "job", "mode": "simulate", "allow": ["asked"], **keys, "job_conf": JOB | (conf or {})}
        write_files(tmp_path / "project", {"asked.py": source, "conf.yml": yaml.safe_dump(spec), **(files or {})})
        return check(tmp_path / "project/conf.yml", build=build), " ".join(capsys.readouterr().err.split())

    return checked


@pytest.mark.parametrize("source", [
    "rule = lambda rows, f, {0}: ...",
    "def make():\n    def rule(rows, f, {0}): ...\n    return rule\nrule = make()",
    "if True:\n    def rule(rows, f, {0}): ...\nelse:\n    def rule(rows, f, other): ...",
    "import dataclasses\n@dataclasses.dataclass\nclass rule:\n    {0}: int\n    def __call__(self, rows, f): ...",
    "class Base:\n    def __init__(self, {0}): ...\n    def __call__(self, rows, f): ...\nclass rule(Base): ...",
], ids=["lambda", "closure", "branch", "dataclass", "inherited"])
def test_the_real_signature_decides(checked, source):
    assert checked(source.format("scale")) == (0, "")
    code, said = checked(source.format("scales"))
    assert code == 3 and "no parameter 'scale'" in said and "'scales'" in said


@pytest.mark.parametrize("first", [
    "import sys; sys.path.append({elsewhere!r}); import lives_elsewhere",
    "import sys; sys.modules['absent'] = sys; import absent",
    "import __main__",
    "try:\n    import absent\nexcept ImportError:\n    pass",
    "import argparse; argparse.ArgumentParser().parse_args()",
    "assert open('settings/a.txt').read() == open('data/b.txt').read()",
])
def test_a_module_that_can_be_imported_is_accepted(checked, tmp_path, first):
    write_files(tmp_path, {"other/lives_elsewhere.py": ""})
    source = f"{first.format(elsewhere=str(tmp_path / 'other'))}\n{RULE}"
    assert checked(source, {"settings/a.txt": "1", "data/b.txt": "1"}, data=["data"]) == (0, "")


@pytest.mark.parametrize("parent", ["'..'", "str(Path(__file__).parents[1])"])
def test_a_relative_path_that_leaves_the_copied_folder_is_refused(checked, tmp_path, parent):
    (tmp_path / "lives_above.py").touch()
    code, said = checked(f"import sys\nfrom pathlib import Path\nsys.path.append({parent})\nimport lives_above\n{RULE}")
    assert code == 3 and "asked.py:4 imports 'lives_above'" in said and "PYTHONPATH" in said


def test_a_module_that_an_installed_one_hides_draws_a_warning(checked, tmp_path):
    code, said = checked(f"import yaml, random, not_installed\n{RULE}", dict.fromkeys(["yaml.py", "random.py", "not_installed.py"], ""))
    assert code == 0 and said.count("warning") == 1 and f"{tmp_path}/project/yaml.py: is not used" in said


@pytest.mark.quick
def test_an_import_changes_neither_the_project_nor_this_process(checked, tmp_path):
    source = f"""import os, shutil
shutil.rmtree("save"), open(os.path.dirname(__file__) + "/model.pt", "w"), open("train.log", "w"), print("training")
os.environ["ASKED"] = "1"
{RULE}"""
    assert checked(source, {"save/best.pt": "best", "model.pt": "model"}) == (0, "")
    files = {path.name: path.read_text() for path in tmp_path.glob("project/**/*.*") if path.suffix not in (".py", ".yml")}
    assert files == {"best.pt": "best", "model.pt": "model"} and "ASKED" not in os.environ and "asked" not in sys.modules


@pytest.mark.quick
@pytest.mark.parametrize(("files", "keys"), [({}, {"allow": ["other"]}), ({FILE: "{}"}, {})], ids=["not allowed", "artifact"])
def test_code_without_permission_is_not_imported(checked, tmp_path, files, keys):
    source = f"open({str(tmp_path / 'imported')!r}, 'w')\n{RULE}"
    assert checked(source, files, **keys)[0] == 3 and not (tmp_path / "imported").exists()


def test_packages_that_only_the_hosts_have_leave_the_code_unchecked(checked):
    code, said = checked(f"import only_there\n{RULE}", **ELSEWHERE)
    assert code == 0 and "note:" in said and "not checked" in said and "'only_there'" in said
    assert checked(f"import only_there\n{RULE}")[0] == checked(f"{RULE})", **ELSEWHERE)[0] == 3


@pytest.mark.parametrize(("first", "cause"), [
    ("open('/mounted/later')", "FileNotFoundError"), ("import os; os.kill(os.getpid(), 9)", "crashed"),
])
def test_an_import_that_may_work_in_the_job_draws_a_warning(checked, first, cause):
    code, said = checked(f"{first}\n{RULE}")
    assert code == 0 and "warning:" in said and "not checked" in said and cause in said


@pytest.mark.quick
def test_a_long_import_is_reported_and_finishes_the_file_that_it_writes(checked, tmp_path, monkeypatch):
    os.mkfifo(reported := tmp_path / "reported")
    monkeypatch.setattr(own_code, "SECONDS", 0)
    monkeypatch.setattr(own_code.log, "filters", [lambda record: not reported.write_text(record.getMessage())])
    source = f"with open('data/rows', 'w') as file:\n    file.write(open({str(reported)!r}).read())\n{RULE}"
    assert checked(source, {"data/raw": ""}, data=["data"]) == (0, "")
    assert "__main__" in (tmp_path / "project/data/rows").read_text()


def test_a_spec_without_own_code_is_checked_without_torch_in_any_process(tmp_path):
    conf = JOB | {"aggregator": "median", "optimizer": {"_target_": "torch.optim.SGD", "lr": 0.1, "momentun": 0.9}}
    write_files(tmp_path, {"conf.yml": yaml.safe_dump({"job_name": "job", "mode": "simulate", "job_conf": conf})})
    done = subprocess.run([sys.executable, "-X", "importtime", "-m", "kuiper.cli", "check", tmp_path / "conf.yml"], capture_output=True, text=True)
    assert done.returncode == 3 and "'momentum'" in done.stderr and " torch\n" not in done.stderr


@pytest.mark.parametrize("names", [["train", "validation", "test"], ["train", "test"]], ids=["with", "without"])
def test_only_the_build_calls_a_dataset_and_shows_its_validation_set(checked, tmp_path, names):
    source = f"""import torch
def splits():
    open({str(tmp_path / "called")!r}, "w")
    parts = (torch.randn(40, 4) for _ in range(3))
    return {{name: torch.utils.data.TensorDataset(x, (x[:, 0] > 0).long()) for name, x in zip({names}, parts)}}
def data():
    return splits()
"""
    conf = {"aggregator": "median", "batch_size": 5, "dataset": {"_target_": "asked.data"}}
    study = {"grid": {"optimizer.lr": [0.01, 0.1]}, "tune": {"over": "optimizer.lr"}}
    assert checked(source, conf=conf, study=study)[0] == 0 and not (tmp_path / "called").exists()
    code, said = checked(source, conf=conf, study=study, build=True)
    assert (code, "no validation set" in said) == ((0, False) if "validation" in names else (3, True))


def test_a_module_is_imported_again_only_after_an_edit_of_one_of_its_files(checked, tmp_path):
    counter = f"open({str(tmp_path / 'imports')!r}, 'a').write('x')\nfrom parts.rules import rule\n"
    assert checked(counter, {"parts/rules.py": RULE}, allow=["asked", "parts"])[0] == 0
    assert check(tmp_path / "project/conf.yml") == 0 and (tmp_path / "imports").read_text() == "x"
    (tmp_path / "project/parts/rules.py").write_text(RULE.replace("scale", "scales"))
    assert check(tmp_path / "project/conf.yml") == 3
