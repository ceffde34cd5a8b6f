"""The files that a job gets, those that count as its code, and the jobs that are refused for missing some."""

import os
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from kuiper.cluster.prepare.code import selected_files, snapshot_of
from kuiper.config.load import load
from kuiper.errors import SpecError
from kuiper.kinds import project as projects
from tests.support.scripts import project

CODE = {
    "mine.py": "from pathlib import Path\nTABLE = Path(__file__).with_name('table.json'), 'weights/start.npz'\n"
               "RESULTS = '/somewhere/results.csv', '~/status.json', 'see notes.txt'\n",
    "helper.py": "", "deep/er/still.py": "", "groups/aggregator/mine.yaml": "_target_: mine.mine",
    "package/__init__.py": "", "package/words.txt": "a b", "package/below/grid.csv": "1,2",
    "table.json": "[1]", "weights/start.npz": "", "compiled.so": "", "namespace/one.py": "",
}  # fmt: skip
OTHER = {
    "second.yaml": "job_name: b", "both.png": "", "results.csv": "1", "notes.txt": "todo",
    "data/x.npz": "", "logs/job/20260101-000000-0000/job.json": "{}", "logs/job/20260101-000000-0000/table.json": "",
    "logs/study/study.json": "", "logs/study/table.json": "", "elsewhere/.code/a/spec/mine.py": "",
    "elsewhere/a/20260101-000000-0000/job.json": "{}", "elsewhere/a/20260101-000000-0000/ps/table.json": "",
    "env/pyvenv.cfg": "", "env/lib/python3.11/site-packages/six.py": "", ".hidden/mine.py": "", ".swp.py": "",
    "__pycache__/mine.cpython-311.pyc": "", "status.json": "{}",
}  # fmt: skip


def fill(folder: Path, files: dict[str, str]) -> Path:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return folder


def training(folder: Path, allow: list[str], *overrides: str):
    conf = "{algorithm: parameter_server, num_workers: 2, dataset: digits, model: mlp, steps: 1}"
    hosts = "ps_ip: localhost\nworker_ips: [localhost]"
    fill(folder, {"conf.yml": f"job_name: a\nlog_path: {folder}/logs\nallow: {allow}\n{hosts}\njob_conf: {conf}"})
    return load(folder / "conf.yml", overrides)


def code_of(folder: Path, allow: list[str]) -> set[str]:
    return selected_files(training(folder, allow)).code


def git(folder: Path) -> None:
    if shutil.which("git") is None:
        pytest.skip("needs git")
    subprocess.run(["git", "init", "-q", str(folder)], check=True)


def no_git(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "/nonexistent")


@pytest.mark.parametrize("repository", [lambda *_: None, lambda folder, _: git(folder), no_git],
                         ids=["no repository", "a repository", "no git"])
def test_code_and_what_lies_beside_it(
    repository: Callable[[Path, pytest.MonkeyPatch], None], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = fill(tmp_path / "job", {**CODE, **OTHER})
    repository(folder, monkeypatch)
    assert code_of(folder, ["mine."]) == set(CODE)


def test_what_git_ignores(tmp_path: Path) -> None:
    """It is no code, unless the spec names it; nor does a repository hide what is in another one inside it."""
    git(tmp_path)
    folder = fill(tmp_path / "job", {"mine.py": "", "scratch.py": "", "own/deep.py": "", "kept.py": ""})
    (tmp_path / ".gitignore").write_text("mine.py\nscratch.py\nown/\n")
    assert code_of(folder, ["mine.", "own.deep."]) == {"mine.py", "own/deep.py", "kept.py"}
    (tmp_path / ".gitignore").write_text("job/\n")
    assert code_of(folder, ["mine."]) == {"mine.py", "scratch.py", "own/deep.py", "kept.py"}
    (folder / ".gitignore").write_text("scratch.py\n")
    assert code_of(folder, ["mine."]) == {"mine.py", "own/deep.py", "kept.py"}
    (tmp_path / ".gitignore").write_text("")
    git(fill(folder / "library", {"inner.py": ""}))
    (folder / "linked").symlink_to(fill(tmp_path / "far", {"away.py": ""}))
    (tmp_path / "far" / "back").symlink_to(tmp_path / "far")  # a circle
    assert {"library/inner.py", "linked/away.py"} < code_of(folder, [])


def test_too_much_for_code_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Data that no module names is no matter, whatever its size; nothing is left out because of it."""
    monkeypatch.setattr(projects, "MAX_BYTES", 1 << 20)
    large = "x" * (2 << 20)
    folder = fill(tmp_path, {"mine.py": "", "data/huge.bin": large, "big.npz": large})
    assert code_of(folder, ["mine."]) == {"mine.py"}
    fill(tmp_path, {"mine.py": "load('big.npz')"})
    with pytest.raises(SpecError, match=r"2 MiB, and at most 1 .*largest files are big.npz \(2 MiB\), mine.py"):
        code_of(folder, ["mine."])


def test_the_data_of_a_package_that_is_not_imported_is_no_reason_to_refuse(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(projects, "MAX_BYTES", 1 << 20)
    folder = fill(tmp_path, {"mine.py": "", "other/pkg/__init__.py": "", "other/pkg/images": "x" * (2 << 20)})
    assert code_of(folder, ["mine."]) == {"mine.py", "other/pkg/__init__.py"}
    fill(tmp_path, {"mine.py": "import other.pkg"})
    with pytest.raises(SpecError, match="other/pkg/images"):
        code_of(folder, ["mine."])


def test_names_that_are_not_utf_8(tmp_path: Path) -> None:
    (tmp_path / os.fsdecode(b"m\xe9in.py")).write_text("")
    snapshot = snapshot_of(training(tmp_path, ["mine."]))
    assert "spec/" + os.fsdecode(b"m\xe9in.py") in snapshot.record["files"] and snapshot.archive(snapshot.contents)


REMOTE = "ps_ip=node1", "worker_ips=[node2]"


@pytest.mark.parametrize("is_script", [True, False])
@pytest.mark.parametrize(("source", "missing"), [
    ("import keys", "keys.py"), ("from lib import user", "lib/hidden_keys.py"), ("open('./splits/a.npy')", "splits/a.npy"),
    ("import lib.table", "lib/words.txt"), ("{}.keys(), model.eval()", None), ("open('a.npy', 'w')  # splits/a.npy", None),
    ("savefig('plot.png')", None), ("import lib.public", None),
])
def test_a_job_on_another_host_is_refused_if_it_would_miss_a_private_file(tmp_path, is_script, source, missing):
    git(tmp_path)
    fill(tmp_path, {
        ".gitignore": "*keys.py\nbuild\n", "keys.py": "", "lib/hidden_keys.py": "", "lib/user.py": "from . import hidden_keys",
        "splits/a.npy": "", "lib/table.py": "HERE / 'words.txt'", "lib/words.txt": "", "eval.py": "import keys", "plot.png": "",
        "lib/public.py": "", "build/lib/public.py": "", "main.py": source,
    })

    def selected(*overrides):
        return selected_files(load(project(tmp_path, source), overrides) if is_script else training(tmp_path, ["main"], *overrides))

    assert {"keys.py", "splits/a.npy"} <= selected().sizes.keys()
    if not missing:
        assert {"keys.py", "splits/a.npy"}.isdisjoint(selected(*REMOTE).sizes)
        return
    with pytest.raises(SpecError) as caught:
        selected(*REMOTE)
    [problem] = caught.value.problems
    assert problem.remedy.split("`")[1::2] == [f"data: [{missing}]", f"ignore: [{missing}]"]
    assert missing in selected(*REMOTE, f"data=[{missing}]").shared
    assert missing not in selected(*REMOTE, f"ignore=[{missing}]").sizes


@pytest.mark.parametrize("entry", [".", "../library"])
def test_a_private_module_on_pythonpath_stays_here_too(tmp_path, monkeypatch, entry):
    git(tmp_path)
    folder = fill(tmp_path / "job", {f"{entry}/on_path.py": "import keys", f"{entry}/keys.py": "", "../.gitignore": "keys.py"})
    monkeypatch.setenv("PYTHONPATH", str((folder / entry).resolve()))
    monkeypatch.syspath_prepend((folder / entry).resolve())
    assert "keys.py" in selected_files(training(folder, ["on_path"])).private
    with pytest.raises(SpecError, match=r"keys\.py \(git ignores it"):
        selected_files(training(folder, ["on_path"], *REMOTE))


def test_a_checkout_in_which_git_fails_is_refused(tmp_path):
    git(tmp_path)
    (tmp_path / ".git/index").write_text("damaged")
    with pytest.raises(SpecError, match="git fails.*index"):
        selected_files(load(project(tmp_path)))


@pytest.mark.parametrize("overrides", [[], ["data=[lib]"]])
def test_programs_do_not_count_towards_the_limits(tmp_path, overrides):
    modules = {f"lib/part{number}.py": "" for number in range(1200)}
    spec = project(fill(tmp_path, modules), "import lib.part1")
    assert modules.keys() <= selected_files(load(spec, overrides)).sizes.keys()


def test_a_folder_with_too_many_files_to_list_hides_no_code_beside_it(tmp_path, monkeypatch):
    monkeypatch.setattr(projects, "MAX_FILES", 2)
    monkeypatch.setattr(projects, "_COUNTED", 5)
    fill(tmp_path, {f"src/images/{number}": "" for number in range(9)} | {"src/images/z.py": "", "src/models/net.py": ""})
    selected = selected_files(training(tmp_path, ["mine"]))
    assert selected.sizes.keys() == {"src/images/z.py", "src/models/net.py"} and selected.left_out == ["src/images"]


def test_the_users_own_files_in_log_path_are_copied_and_environments_are_linked(tmp_path):
    spec = project(tmp_path)
    fill(tmp_path, {
        "logs/pretrain/best.txt": "", "logs/job/seed=1/run/job.json": "", "logs/.submits/a": "", ".venv/pyvenv.cfg": "",
        "envs/a/conda-meta/history": "", ".mypy_cache/CACHEDIR.TAG": "", ".env": "",
    })
    selected = selected_files(load(spec))
    assert selected.sizes.keys() == {"main.py", "conf.yml", "logs/pretrain/best.txt", ".env"}
    assert selected.environments == [".venv", "envs/a"]


@pytest.mark.parametrize("entry", [".", "..", "'*.pt'"])
def test_ignore_takes_no_wildcard_and_not_the_project_itself(tmp_path, entry):
    with pytest.raises(SpecError) as caught:
        selected_files(load(project(tmp_path), [f"ignore=[{entry}]"]))
    assert [problem.key for problem in caught.value.problems] == ["ignore"]


@pytest.mark.parametrize("entry, is_chosen", [
    ("optional local: default", True), ("optional local@_global_: default", True), ('local: "default"', True),
    ("local: [default]", True), ("local: ${machine}", True), ("local/default", True),
    ("optional local: null  # or default", False), ("local: other", False), ("model: default", False),
])
def test_a_private_config_that_hydra_would_choose_is_refused_for_other_hosts(tmp_path, entry, is_chosen):
    git(tmp_path)
    configs = {"configs/train.yaml": f"defaults:\n  - _self_\n  - {entry}", "configs/local/default.yaml": "bonus: 5"}
    fill(tmp_path, configs | {".gitignore": "configs/local/"})
    spec = load(project(tmp_path, "hydra.main(config_path='configs', config_name='train')", ps_ip="node1"))
    if not is_chosen:
        assert "configs/local/default.yaml" not in projects.project_of(spec).sizes
    else:
        with pytest.raises(SpecError, match=r"configs/local/default.yaml \(git ignores it"):
            projects.project_of(spec)
