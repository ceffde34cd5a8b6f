"""The blocks of README.md and docs/ that need no hosts run as pasted, in order, in a scratch copy, without a warning."""

import json
import os
import re
import shutil
import subprocess
import sys
import venv
from collections.abc import Iterator
from pathlib import Path

import pytest

from kuiper.cli.app import VERBS
from kuiper.registry import table
from kuiper.spec.schema import FOLDERS
from tests.support import fork_server
from tests.support.copies import copy_repository
from tests.support.jobs import ROOT, events
from tests.support.pages import blocks
from tests.support.warned import warnings_of_runs

CLONE = re.compile(r"^git clone .*\n", re.MULTILINE)
PRINTED: list[str] = []
SHOWN = ("quickstart-average: diverged", "quickstart-average: step", *(f"aggregator=average,seed={seed}: diverged" for seed in (1, 2, 3)))
"""The beginnings of the warnings that a page exists to show: plain averaging diverges under attack."""
OF_SMALL_SEARCH = re.compile("A better value may lie (beyond the edge of the range|in a wide gap)|no candidate learned")
"""The warnings that two tests cause by cutting a page's search down to two candidates and a few steps."""
SMALL_DEFENCE = "-o steps=4 -o study.search.trials=2 --set seed=1 --set num_byzantine=0,6 --set attack=optimal_ipm,label_flip"


@pytest.fixture(scope="module")
def clone(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """What `git clone` and `make install` leave, without a download.

    `.venv` is a new environment which finds the packages of the one that
    runs the tests, but not its kuiper; with the file that `make` makes last, `make` takes all for installed.
    """
    folder = copy_repository(tmp_path_factory.mktemp("clone") / "kuiper")
    venv.create(folder / ".venv", symlinks=True)
    [packages] = (folder / ".venv").glob("lib/python*/site-packages")
    found = [path for path in sys.path if path.endswith(("site-packages", "dist-packages"))]
    (packages / "packages.pth").write_text("\n".join(found))
    (folder / ".venv" / "installed").touch()
    return folder


@pytest.fixture(autouse=True)
def no_warning(request: pytest.FixtureRequest) -> Iterator[None]:
    """Fail a test whose commands print a warning, or whose runs log one or get a caveat."""
    if "clone" not in request.fixturenames:
        yield
        return
    folder = request.getfixturevalue("clone")
    earlier = set(warnings_of_runs(folder))
    PRINTED.clear()
    yield
    printed = re.findall(r"(?m)^ *(?:warning(?! of )\b|.*CaveatWarning).*", "\n".join(PRINTED))  # The logs have those of processes.
    if re.search("robustness|tutorial", request.node.name):
        printed = [line for line in printed if not OF_SMALL_SEARCH.search(line)]
    logged = [f"{run.parent.name}: {text}" for run, text in set(warnings_of_runs(folder)) - earlier]
    assert not (unexpected := [line for line in (*printed, *logged) if not line.startswith(SHOWN)]), "\n".join(unexpected)


def paste(folder: Path, language: str, text: str) -> str:
    """Run a block, up to its first error; what it printed."""
    forked = f"import sys; sys.executable = {str(folder / '.venv' / 'bin' / 'python')!r}\n"  # as in fork_from_now_on
    words = {"bash": ["bash", "-ec", text], "python": ["python", "-c", forked + text]}[language]
    path = f"{folder / '.venv' / 'bin'}{os.pathsep}{os.environ['PATH']}"
    done = subprocess.run(words, cwd=folder, capture_output=True, text=True, timeout=900,
                          env={**os.environ, "PATH": path, "WANDB_MODE": "offline", "COLUMNS": "160",
                               "XDG_STATE_HOME": str(folder.parent / "state")})
    assert done.returncode == 0, f"{text}\n{done.stdout}{done.stderr}"
    PRINTED.append(done.stdout + done.stderr)
    return PRINTED[-1]


@pytest.mark.docs
@pytest.mark.timeout(1200)
@pytest.mark.skipif(shutil.which("make") is None, reason="needs make")
def test_the_readme_and_the_pages_on_results_run_as_pasted_and_in_order(clone: Path) -> None:
    (language, install), *readme = blocks("README.md")
    paste(clone, language, CLONE.sub("", install).replace("make test", "make --dry-run test"))  # the copy is the clone
    fork_from_now_on(clone)
    local = [(language, text) for language, text in readme if "manager.py trust" not in text]
    assert "SUCCEEDED" in follow(clone, local)  # test_readme_job.py runs the commands that need hosts
    for name, count in {"demo": 1, "original": 4, "mine": 2}.items():
        records = list((clone / "logs" / name).glob("**/ps/metrics.jsonl"))
        assert len(records) == count, name
        assert max(events(record.parents[1], "evaluation")[-1]["top_1"] for record in records) > 80, name
    printed = follow(clone, blocks("docs/results.md"))
    assert re.search(r"quickstart seconds to 90%: \d", printed) and "quickstart-average seconds to 90%: None" in printed
    assert "offline-run-" in printed
    assert "SUCCEEDED" in follow(clone, blocks("docs/saving.md"))
    paste(clone, "python", "\n".join(text for _, text in blocks("docs/python.md")))
    for name in ("logs/quickstart.png", "from-pickles.png", "my-plot.png"):
        assert (clone / name).is_file(), name


@pytest.mark.docs
@pytest.mark.timeout(1200)
def test_the_tutorial_ports_its_script_and_ends_in_a_study(clone):
    fork_from_now_on(clone)
    small = "submit study.yml -o rounds=1 --set seed=1,2 --set local_update.lr=0.1,0.5"
    steps = [(language, re.sub(r"(?m)^kuiper ", "python manager.py ", text.replace("submit study.yml", small)))
             for language, text in blocks("docs/tutorial.md")]
    follow(clone, steps)
    original, ported = (events(next((clone / "logs" / name).glob("2*")), "evaluation")[-1]["top_1"] for name in ("unchanged", "port"))
    assert ported == pytest.approx(87, abs=1.5) and original == pytest.approx(ported, abs=5)  # The script sets no seed.
    assert all(word in (clone / "scores.md").read_text() for word in ("average", "median", "±"))
    assert all((clone / name).is_file() for name in ("setup.md", "both.png", "study.png", "paper/method.py"))


@pytest.mark.docs
@pytest.mark.parametrize("page", ["simulation", "robustness", "federated", "gossip", "communication", "training-step", "server-step", "exchanges", "scripts"])
def test_a_guide_runs_as_pasted(page, clone):
    fork_from_now_on(clone)
    steps = [(language, text.replace("submit defence.yml", f"submit defence.yml {SMALL_DEFENCE}")) for language, text in blocks(f"docs/{page}.md")]
    assert "SUCCEEDED" in follow(clone, steps)


def follow(folder: Path, steps: list[tuple[str, str]]) -> str:
    """Save the named files and run the code among these blocks; return the output."""
    printed = ""
    for language, text in steps:
        if named := re.match(r"# ([\w/]+\.(py|ya?ml))\n", text):
            (folder / named[1]).parent.mkdir(parents=True, exist_ok=True)
            (folder / named[1]).write_text(text)
        elif language in ("bash", "python"):
            printed += paste(folder, language, text)
    return printed


@pytest.mark.docs
@pytest.mark.timeout(1200)
def test_the_notebook_runs_and_shows_what_it_gave(clone: Path) -> None:
    cells = [cell for cell in json.loads((ROOT / "docs/example.ipynb").read_text())["cells"] if cell["cell_type"] == "code"]
    assert all(cell["outputs"] for cell in cells)
    assert not any(output["output_type"] in ("error", "stream") for cell in cells for output in cell["outputs"])
    fork_from_now_on(clone)
    paste(clone, "python", "\n".join(["import matplotlib", "matplotlib.use('agg')", *("".join(cell["source"]) for cell in cells)]))


def fork_from_now_on(clone: Path) -> None:
    """Have `python manager.py` and its jobs forked; `make quickstart` is run by the clone itself."""
    fork_server.python()
    python = clone / ".venv" / "bin" / "python"
    if python.is_symlink():
        python.unlink()
        fork_server.script(python, python.with_name("python3"))


def test_the_readme_links_pages_that_exist_and_suggests_only_choices_that_exist() -> None:
    text = (ROOT / "README.md").read_text()
    linked = set(re.findall(r"\(docs/([\w-]+\.md)[#)]", text))
    assert {"index.md", "tutorial.md", "limits.md"} <= linked <= {page.name for page in ROOT.glob("docs/*.md")}
    suggested = re.findall(r"^  (\w+): .*# or (.*), \.\.\.$", text, re.MULTILINE)
    assert suggested
    for group, names in suggested:
        assert set(names.split(", ")) <= set(table(group))


@pytest.mark.parametrize("system", ["AggregaThor", "ByzSGD", "elastic gossip", "CTMA", "Oort"])
def test_the_readme_links_a_spec_of_each_system(system):
    [path] = re.findall(rf"\[{system}\]\((\S+\.yml)\)", (ROOT / "README.md").read_text())
    assert system in (ROOT / path).read_text()


def test_the_reference_has_every_command_and_every_choice() -> None:
    assert set(VERBS) <= set(re.findall(r"^#+ (\w+)$", (ROOT / "docs/commands.md").read_text(), re.MULTILINE))
    choices = (ROOT / "docs/choices.md").read_text()
    for group in FOLDERS:
        section = choices.partition(f"\n## {group}\n")[2].partition("\n## ")[0]
        assert re.findall(r"^\| `(\w+)`", section, re.MULTILINE) == list(table(group))


@pytest.mark.docs
@pytest.mark.timeout(1200)
def test_the_examples_of_extending_are_checked_and_trained_with(clone: Path) -> None:
    fork_from_now_on(clone)
    for language, text in blocks("docs/extending.md"):
        if language == "bash":
            paste(clone, language, text)
        elif named := re.match(r"# (own/\S+)\n", text):  # the first line names the file
            (clone / named[1]).parent.mkdir(parents=True, exist_ok=True)
            (clone / named[1]).write_text(text)
    run = min((clone / "logs" / "own").glob("2*"))
    assert events(run, "evaluation")[-1]["top_1"] > 80
