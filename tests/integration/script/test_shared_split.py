"""A script gets the samples on which kuiper's own clients train, and the outputs of such a study say what is true."""

import json
from itertools import chain
from pathlib import Path

import pytest
import yaml

import kuiper
from kuiper.errors import SpecError
from tests.support.scored_scripts import output

MINE = """
import json, pathlib, torch

def data():
    x, y = torch.arange(80.0)[:, None].repeat(1, 2), torch.arange(80) % 4  # A sample is its own position.
    return torch.utils.data.TensorDataset(x, y), torch.utils.data.TensorDataset(x[:8], y[:8])

def update(model, batches, optimizer, local_data, node):
    for x, y in batches:
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(model(x / 80), y).backward()
        optimizer.step()
    return {"squares": sum(int(x[0]) ** 2 for x, _ in local_data) * (node + 1.0)}
"""
THEIRS = """
import json, sys
split = json.load(open(sys.argv[sys.argv.index("--split") + 1]))
print("round 1: accuracy 50 squares", sum(i * i * (node + 1) for node, own in enumerate(split["train"]) for i in own) / 3)
"""
SCRIPT = {"command": "python theirs.py", "flags": {"split": "${split}"}, "scores": ["round {step}: accuracy {top_1} squares {squares}"]}
CONF = {"algorithm": {"fedavg": {"local_steps": 1}}, "num_workers": 3, "dataset": {"_target_": "mine.data"}, "model": "softmax", "task": "classification",
        "validation": 0.1, "client_holdout": 0.2, "rounds": 1, "batch_size": 4}


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("mine.py").write_text(MINE)
    Path("theirs.py").write_text(THEIRS)


def write(conf=CONF, **study):
    methods = {"Theirs": {"script": SCRIPT}, "Mine": {"local_update": {"_target_": "mine.update"}}}
    spec = {"job_name": "s", "mode": "simulate", "allow": ["mine"], "study": {"methods": methods, **study}, "job_conf": conf}
    Path("s.yml").write_text(yaml.safe_dump(spec, sort_keys=False))


@pytest.mark.quick
def test_the_file_has_each_clients_samples_for_the_seed_and_the_partition():
    write(grid={"partition": ["iid", "dirichlet"], "seed": [1, 2]})
    assert "does not get" not in output("submit", "s.yml", "--follow")
    theirs, mine = kuiper.load("s/method=Theirs"), kuiper.load("s/method=Mine")
    printed = [run.evaluations[-1]["squares"] for run in theirs]
    assert printed == pytest.approx([*mine.summary()["train_squares"]]) and len({*printed}) == 4
    for run in theirs:
        split = json.loads((run.folder / "split.json").read_text())
        assert len(split["validation"]) == 8 and all(split["held_out"])
        assert sorted(chain(*split["train"], *split["held_out"], split["validation"])) == [*range(80)]
    assert "(Theirs: own model)" in " ".join(map(str, kuiper.load("s").notes))

    output("retry", "s/method=Theirs,partition=iid,seed=2", "--follow")
    assert kuiper.load("s/method=Theirs,partition=iid,seed=2")[0].evaluations[-1]["squares"] == printed[1]
    Path("mine.py").write_text(MINE.replace("% 4", "// 20"))  # The labels decide the split.
    assert {job["because"] for job in json.loads(output("plan", "s.yml", "--json")) if "Theirs" in job["job_name"]} == {"the split"}


def test_the_split_needs_a_study_with_a_dataset():
    with pytest.raises(SpecError, match=r"(?s)\$\{split\}.*study.methods"):
        kuiper.check({"job_name": "s", "job_conf": {"script": SCRIPT}})


def test_the_messages_of_a_search_name_and_count_the_right_runs():
    write(CONF | {"dataset": "digits", "client_holdout": 0}, grid={"seed": [1, 2]}, search={"space": {"optimizer.lr": [0.1, 0.3]}, "tune_on": {"seed": [1]}})
    Path("mine.py").write_text(MINE.replace("int(x[0])", "0"))
    assert "(chosen at seed 1): test accuracy" in output("submit", "s.yml", "--follow")
    assert "(Theirs: own model, not tuned)" in output("report", "s", "--table", "-o", "t.md")
    assert len(kuiper.load("s/lr=[0.1,0.3],seed=1")) == 2

    Path("mine.py").write_text(MINE.replace("int(x[0])", "1"))
    needs = [(job["job_name"].partition(",")[0], job["need"]) for job in json.loads(output("plan", "s.yml", "--json")) if job["share"]]
    assert needs == [("s/method=Theirs", "done")] * 2 + [("s/method=Mine", "again")] * 3
    with pytest.warns(UserWarning, match="since 3 of 5 runs"):  # A sixth was held, and has never begun.
        kuiper.load(*Path("logs/s").glob("*=*/*"))
