"""Generated histories of a project. Its results equal those of fresh runs, or it says what is stale or missing."""

import os
import random
import shutil
import warnings
from dataclasses import dataclass, field, replace
from functools import cache
from pathlib import Path

import pytest

import kuiper
from kuiper.files.messages import warnings_to
from tests.support.jobs import manager
from tests.support.projects import files_in, method, new_project, says

ACTIONS = ["submit", "edit", "revert", "comment", "add_seed", "move", "copy", "switch", "forget", "lose_run", "clean"]


@dataclass
class Copy:
    """The expected state of one copy. `runs` has the folder of submission by (factor, seed), the oldest first."""

    folder: Path
    factor: int = 1
    submitted: int = 1
    seeds: int = 2
    runs: dict[tuple[int, int], Path] = field(default_factory=dict)


class Life:
    def __init__(self, root: Path) -> None:
        self.root, self.count = root, 0
        self.now, self.others = Copy(new_project(self.new_folder())), []
        self.fresh = cache(self.run_fresh)
        os.chdir(self.now.folder)

    def new_folder(self) -> Path:
        self.count += 1
        return self.root / f"paper {self.count}"

    def run_fresh(self, factor: int, seed: int) -> tuple[float, ...]:
        folder = new_project(self.root / "fresh", job_name="fresh", log_path=str(self.root / "fresh/logs"))
        (folder / "mine.py").write_text(method(factor))
        [job] = says(f"submit ../fresh/conf.yml --follow -o seed={seed}")
        return kuiper.load(job["run_dir"])[0].loss

    def submit(self) -> None:
        now, seeds = self.now, range(1, self.now.seeds + 1)
        says(f"submit conf.yml --follow --set seed={','.join(map(str, seeds))}")
        now.submitted, now.runs = now.factor, now.runs | {(now.factor, seed): now.folder for seed in seeds if (now.factor, seed) not in now.runs}
        assert len(list(Path("logs").glob("s/*/*/job.json"))) == len(now.runs), "only new experiments run"

    def edit(self, factor: int = 0) -> None:
        self.now.factor = factor or self.now.factor % 3 + 1
        Path("mine.py").write_text(method(self.now.factor))

    def revert(self) -> None:
        self.edit(1)

    def comment(self) -> None:
        Path("mine.py").write_text("# a comment\n\n" + Path("mine.py").read_text())
        Path("figures.py").write_text(f"open('figure.pdf', 'w'), {self.count}")
        Path("figure.pdf").write_text(Path("mine.py").read_text())

    def add_seed(self) -> None:
        self.now.seeds += 1
        self.submit()

    def move(self) -> None:
        self.now.folder = self.now.folder.rename(self.new_folder())

    def copy(self) -> None:
        """Copy as `cp -r` does, without file times."""
        folder = shutil.copytree(self.now.folder, self.new_folder(), symlinks=True, copy_function=shutil.copy)
        self.others.insert(0, (replace(self.now, folder=folder), files_in(folder)))
        self.switch()

    def switch(self) -> None:
        self.others.append((self.now, files_in(self.now.folder)))
        self.now, _ = self.others.pop(0)
        os.chdir(self.now.folder)

    def forget(self) -> None:
        shutil.rmtree(os.environ["XDG_STATE_HOME"], ignore_errors=True)

    def lose_run(self) -> None:
        if (self.now.submitted, 1) in self.now.runs:
            shutil.rmtree(says("status s")[0]["run_dir"])
            self.now.runs = {run: folder for run, folder in self.now.runs.items() if run != (self.now.submitted, 1)}

    def clean(self) -> None:
        says("clean --older-than 0s --yes")
        newest = {(run[1], folder): run for run, folder in self.now.runs.items()}.values()  # The folder is part of a job.
        self.now.runs = {run: folder for run, folder in self.now.runs.items() if run[0] == self.now.submitted or run in newest}

    def check(self) -> None:
        now, said = self.now, []
        seeds = [seed for seed in range(1, now.seeds + 1) if (now.submitted, seed) in now.runs]
        if seeds:
            with warnings_to(said.append), warnings.catch_warnings(action="ignore"):
                runs = kuiper.load("s")
                by_name = kuiper.load(*(f"s/seed={seed}" for seed in seeds))
            assert all(run.folder.is_relative_to(now.folder) for run in runs)
            assert [run.folder for run in by_name] == [run.folder for run in runs]
            assert [run.loss for run in runs] == [self.fresh(now.submitted, seed) for seed in seeds]
            assert [f"1 of {now.seeds} runs is missing" in line for line in said] == [True] * (now.seeds - len(seeds))
            assert ("mine.py" in str(kuiper.table(runs))) == (now.factor != now.submitted)
        else:
            answer = manager("status", "s").stderr
            assert "no job is called" in answer or "this is the job of" in answer
        for other, files in self.others:
            assert files_in(other.folder) == files


@pytest.mark.parametrize(("seed", "repeats"), [(0, 1), *((seed, 2) for seed in range(1, 9))])
def test_results_stay_true_through_the_life_of_a_project(seed: int, repeats: int, tmp_path: Path) -> None:
    life, actions = Life(tmp_path), ACTIONS * repeats
    random.Random(seed).shuffle(actions)
    if repeats == 1:  # An early `clean` would leave the other actions nothing to disturb.
        actions.sort(key="clean".__eq__)
    for action in ["submit", "edit", "submit", "revert", "submit", *actions]:
        print(action)
        getattr(life, action)()
        life.check()
