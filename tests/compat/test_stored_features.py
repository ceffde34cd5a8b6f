"""Own steps, searches, forks, moves and the files that 0.4.0 introduced. test_stored_runs.py also covers these runs."""

import csv
import json
from collections import Counter
from pathlib import Path
from typing import Any

import pytest
import torch
from torch.nn.functional import cross_entropy

import kuiper
from kuiper.cluster.prepare.compose import composed
from kuiper.cluster.restart.stored_spec import host_spec, whole_spec
from kuiper.cluster.runs import ledger
from kuiper.compat.keys import comparable, fixed_pool
from kuiper.data.datasets.synthetic import synthetic
from kuiper.errors import RecordError
from kuiper.record.checkpoints import CheckpointManager
from kuiper.record.labels import read_labels
from kuiper.run import read_config
from kuiper.runtime.process import Process
from tests.compat.make_runs import FORK, releases_with
from tests.compat.stored import FORMER_HOST, VERSIONS, expected, lost_keys
from tests.support.releases import assert_released_result

each_release = pytest.mark.parametrize("version", releases_with("fork"))
with_halving = pytest.mark.parametrize("version", releases_with("search"))


def losses(version: str, name: str) -> list[float]:
    return expected(version)["evaluations"][name]["loss"]


def winner(version: str) -> str:
    """Return the only run of the search that the release continued past the rung."""
    runs = expected(version)["evaluations"]
    [name] = [name for name, run in runs.items() if name.startswith("search/") and run["round"][-1] == 8]
    return name


def rows_of(path: Path) -> list[dict[str, str]]:
    return list(csv.DictReader(path.read_text().splitlines()))


def train(config: dict[str, Any], run_dir: Path, resume: bool) -> None:
    process = Process(config, run_dir, 0, resume=resume)
    with process.recorder:
        process.run()


@each_release
def test_every_checkpoint_is_intact(version: str, home: Path) -> None:
    folders = list(home.glob("logs/**/checkpoint"))
    stopped = {name for name in ("moved", "fork", "local_update", "search") if version in releases_with(name)}
    assert stopped <= {folder.relative_to(home).parts[1] for folder in folders}
    for folder in folders:
        steps = sorted((int(path.stem) for path in folder.glob("*.checkpoint")), reverse=True)
        assert steps and CheckpointManager(folder).undamaged() == steps, folder


@each_release
def test_saved_preprocessing_and_model_give_the_recorded_loss(version: str, home: Path) -> None:
    [run], path = kuiper.load("categorical"), home / "tables/test_towns.csv"
    prepare = run.preprocessing()
    targets = torch.tensor([prepare.classes.index(row["owns"]) for row in rows_of(path)])
    loss = cross_entropy(run.model()(prepare(path)), targets)
    assert loss.item() == pytest.approx(losses(version, "categorical")[-1], rel=1e-5)


@each_release
def test_label_counts_add_up_to_those_of_the_table(home: Path) -> None:
    [path] = home.glob("logs/categorical/*/ps/labels.json")
    labels = read_labels(path)
    totals = dict(zip(labels["classes"], map(sum, zip(*labels["counts"], strict=True)), strict=True))
    assert totals == Counter(row["owns"] for row in rows_of(home / "tables/train_towns.csv"))
    assert labels["nodes"] == [0, 1, 2, 3]


@pytest.mark.parametrize("name", ["batchnorm_train_step", "batchnorm_local_update"])
@each_release
def test_a_model_with_batch_norm_opens_as_it_was_scored(version: str, name: str, home: Path, monkeypatch: Any) -> None:
    monkeypatch.syspath_prepend(home / "specs")
    model = kuiper.load(name).model(allow=["plain."])
    is_blank = (model[1].running_mean.tolist(), model[1].running_var.tolist()) == ([0] * 8, [1] * 8)
    assert is_blank == (version == "0.4.0")
    data = synthetic(1, samples=200, test_samples=50, features=4, classes=3)
    assert cross_entropy(model(data.test_x), data.test_y).item() == pytest.approx(losses(version, name)[-1], rel=1e-5)


@each_release
def test_the_stored_spec_gives_the_stored_configuration(version: str, home: Path) -> None:
    for name in ("train_step", "local_update", "fork", "moved"):
        [job] = ledger.find(name)
        config = read_config(job.run_dir)
        [(_, again)] = composed(whole_spec(job, config))
        has_auto_pool = VERSIONS.index(version) >= VERSIONS.index("0.7.0")
        assert comparable(again["conf"]) | ({} if has_auto_pool else {"pool": fixed_pool(again["conf"])}) == comparable(config["conf"]), name


@each_release
def test_a_moved_run_knows_its_present_and_former_hosts(home: Path) -> None:
    [job] = ledger.find("moved")
    assert (job.moves, [run.address.host for run in job.former]) == (1, [FORMER_HOST])
    assert [worker.host for worker in host_spec(job).worker_ips] == ["localhost"]
    before = json.loads(job.paths.job.read_text())
    job.save()
    assert before.items() <= json.loads(job.paths.job.read_text()).items()


@each_release
def test_the_current_code_starts_a_fork_from_its_copy_of_the_parent(version: str, home: Path, monkeypatch: Any) -> None:
    monkeypatch.syspath_prepend(home / "specs")
    [run_dir] = (home / "logs/fork").iterdir()
    (home / "again/ps").mkdir(parents=True)
    train(read_config(run_dir), home / "again", resume=False)
    assert_released_result(version, home / "again")


@with_halving
def test_the_current_code_continues_a_run_that_paused_at_a_rung(version: str, home: Path) -> None:
    with pytest.raises(RecordError, match="has not ended"):
        kuiper.load("search")
    [run] = kuiper.load(winner(version))
    assert (run.early_end["cause"], run.early_end["step"]) == ("pause", 4)
    config = read_config(run.folder)
    del config["job"]["pause_at"]
    train(config, run.folder, resume=True)
    assert_released_result(version, run.folder)


@with_halving
def test_a_paused_search_ends_with_the_released_winner(version: str, command: Any) -> None:
    assert not lost_keys(version, "wait search", command("wait search"))
    [run] = kuiper.load("search")
    assert run.config["job"]["job_name"] == winner(version)
    assert_released_result(version, run.folder)
    assert sorted(job["state"] for job in command("status search")) == ["STOPPED", "STOPPED", "SUCCEEDED"]


@each_release
def test_a_finished_run_is_forked_and_trained_longer(version: str, home: Path, command: Any) -> None:
    [stored] = (home / "logs/fork").iterdir()
    assert not lost_keys(version, "fork", command(FORK))
    command("resume parent -o steps=8")
    command("wait fork")
    command("wait parent")
    [new] = set((home / "logs/fork").iterdir()) - {stored}
    assert_released_result(version, new)
    [longer] = kuiper.load("parent")  # It differs from `finished` only in its length.
    assert list(longer.loss) == pytest.approx(losses(version, "finished"), rel=1e-5)
