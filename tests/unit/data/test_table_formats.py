"""Real tables: every format gives the dataset that pandas and scikit-learn compute from the same frame."""

import itertools
import re
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
import yaml

from kuiper.data.digest import digests
from kuiper.data.table.files import table
from kuiper.data.tokens import split
from kuiper.errors import SpecError
from kuiper.files.table import read_table
from tests.pretrained.frames import WRITERS, assert_matches, random_frames
from tests.pretrained.jobs import builder


@pytest.fixture(autouse=True)
def own_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KUIPER_CACHE", str(tmp_path / "cache"))


def read(folder: Path, train: str, test: str | None = None, **options: Any) -> Any:
    (folder / "train.csv").write_text(train)
    (folder / "test.csv").write_text(test or train)
    return table(1, "train.csv", "test.csv", str(folder), **options)


def labelled(*labels: str) -> str:
    return "x,label\n" + "".join(f"{row},{label}\n" for row, label in enumerate(labels))


@pytest.mark.parametrize("seed", range(25))
def test_every_format_gives_the_dataset_of_the_frame(tmp_path, seed) -> None:
    train, test, options = random_frames(seed)
    found = []
    for kind, write in WRITERS.items():
        write(train, tmp_path / f"train.{kind}")
        write(test, tmp_path / f"test.{kind}")
        data = table(1, f"train.{kind}", f"test.{kind}", str(tmp_path), **options)
        assert_matches(data, train, test, options)
        found.append(digests(data))
    assert found == [found[0]] * len(WRITERS)


def test_a_named_index_can_be_asked_for_and_is_pointed_out_in_csv(tmp_path, caplog) -> None:
    frame = pd.DataFrame({"patient": range(100, 140), "a": np.arange(40) % 7, "label": [0, 1] * 20}).set_index("patient")
    frame.iloc[::-1].to_parquet(tmp_path / "t.parquet", index=True)
    assert table(1, "t.parquet", "t.parquet", str(tmp_path), client="patient").train_clients.tolist() == [*range(39, -1, -1)]
    assert not caplog.text
    with pytest.raises(SpecError, match="'patient' looks like a row id"):
        read(tmp_path, frame.to_csv())


@pytest.mark.parametrize("kind", WRITERS)
@pytest.mark.parametrize("columns", list(itertools.permutations(["id", "size: cm", "label"])), ids="-".join)
def test_a_row_id_is_refused_with_two_lines_that_both_work(tmp_path, kind, columns, caplog) -> None:
    rng = np.random.default_rng(0)
    frame = pd.DataFrame({"id": rng.permutation(60)[:40] + 1000, "size: cm": rng.normal(size=40), "label": [0, 1] * 20})
    WRITERS[kind](frame[list(columns)], tmp_path / f"t.{kind}")
    load = partial(table, 1, f"t.{kind}", f"t.{kind}", str(tmp_path))
    with pytest.raises(SpecError, match="'id' looks like a row id") as raised:
        load()
    without, every = map(yaml.safe_load, re.findall("`(features: .*?)`", raised.value.remedy))
    assert (without["features"], sorted(every["features"])) == (["size: cm"], ["id", "size: cm"])
    assert (load(**without).shape, load(**every).shape) == ((1,), (2,)) and not caplog.text


def test_a_row_id_is_refused_beside_categories_and_accepted_as_the_only_input(tmp_path) -> None:
    frame = pd.DataFrame({"id": range(40), "town": ["a", "b", "c", "d"] * 10, "label": [0, 1] * 20})
    assert read(tmp_path, frame[["id", "label"]].to_csv(index=False)).shape == (1,)
    with pytest.raises(SpecError, match=r'`features: \["town"\]`.*`features: \["id", "town"\]`'):
        read(tmp_path, frame.to_csv(index=False), categorical=["town"])
    assert read(tmp_path, frame.to_csv(index=False), categorical=["town"], features=["town"]).shape == (4,)


@pytest.mark.parametrize("marker", ["NA", "?", "#N/A", "nan", "NULL"])
def test_a_missing_label_is_no_class_unless_it_is_listed(tmp_path, marker) -> None:
    for zero, one in (("0", "1"), ("False", "True")):
        with pytest.raises(SpecError, match="data row 3 has the label .* marks a missing value"):
            read(tmp_path, labelled(zero, one, marker))
    assert read(tmp_path, labelled("0", "1", marker), classes=[marker, 0, 1]).train_y.tolist() == [1, 2, 0]
    assert read(tmp_path, labelled("EU", "AS", marker)).classes == 3


@pytest.mark.parametrize("labels, classes, names, numbers", [
    (["0", "1", "1.00", "+1", "1e0", "10", "2"], [], ["0", "1", "2", "10"], [0, 1, 1, 1, 1, 3, 2]),
    (["007", "7", "8"], [], ["007", "7", "8"], [0, 1, 2]),
    (["true", "false", "half-true"], [], ["false", "half-true", "true"], [2, 0, 1]),
    (["true", "FALSE"], [True, False], ["True", "False"], [0, 1]),
    (["02", "01"], [1, 2], ["1", "2"], [1, 0]),
    (["+1", "-1"], [1, -1], ["1", "-1"], [0, 1]),
    (["0.50", "1.10"], [1.1, 0.5], ["1.1", "0.5"], [1, 0]),
    (["1.1", "1.10"], ["1.10", "1.1"], ["1.10", "1.1"], [1, 0]),
])
def test_spellings_of_labels(tmp_path, labels, classes, names, numbers) -> None:
    data = read(tmp_path, labelled(*labels), classes=classes)
    assert list(data.names) == names and data.train_y.tolist() == data.test_y.tolist() == numbers


def test_refusals_name_the_options_that_help(tmp_path) -> None:
    rows = "age,sex,port,label\n30,f,,0\n?,m,S,1\n50,f,C,1\n"
    with pytest.raises(SpecError, match="train.csv:2: sex is 'f'") as refusal:
        read(tmp_path, rows)
    assert "['sex', 'port'] under `categorical`" in refusal.value.remedy
    with pytest.raises(SpecError, match=r"train.csv:3: age is '\?'") as refusal:
        read(tmp_path, rows, categorical=["sex", "port"])
    assert "`missing: mean`" in refusal.value.remedy
    with pytest.raises(SpecError, match="train.csv:3: age"):  # a target is never imputed
        read(tmp_path, rows, features=["label"], label="age", targets="numbers", missing="mean")
    assert read(tmp_path, rows, features=["sex"], categorical=["sex"]).train_x.tolist() == [[1, 0], [0, 1], [1, 0]]


def test_doubtful_categories_are_reported(tmp_path, caplog) -> None:
    rows = "port,name,label\n" + "".join(f"{['South', 'SOUTH'][row % 2]},n{row},{row % 2}\n" for row in range(30))
    data = read(tmp_path, rows, "port,name,label\nNorth,n0,0\n", categorical=["port", "name"])
    assert data.test_x[0, :3].tolist() == [0, 0, 1]
    for warning in ("both 'SOUTH' and 'South'", "name has 30 values in 30 rows", "1 rows have a value of port"):
        assert warning in caplog.text


@pytest.mark.parametrize("row", [0, 70])
@pytest.mark.parametrize("odd", ["a\tb", "a;b", "a|b", 'a,\t"b"', "a\nb\t"])
def test_a_single_column_may_hold_any_separator(tmp_path, odd, row) -> None:
    texts = [f"line {number}" for number in range(70)]
    texts.insert(row, odd)
    pd.DataFrame({"text": texts}).to_csv(tmp_path / "t.csv", index=False)
    assert read_table(tmp_path / "t.csv", ["text"]).texts("text") == texts


@pytest.mark.parametrize("text, words", [
    ("अच्छी किताब।", ["अच्छी", "किताब", "।"]),
    ("这本book很好。", ["这", "本", "book", "很", "好", "。"]),
    ("ดีมาก です", ["ดี", "ม", "า", "ก", "で", "す"]),
    ("كِتَاب 좋은 책", ["كِتَاب", "좋은", "책"]),
    ("Café's № 1_a ❤\ufe0f", ["café", "'", "s", "№", "1_a", "❤", "\ufe0f"]),
])
def test_words_of_other_scripts(text, words) -> None:
    assert split(text) == words


def test_a_client_column_decides_the_default_split(tmp_path) -> None:
    dataset = {"table": {"train": "a.csv", "test": "a.csv", "client": "site"}}
    assert builder(tmp_path, model="softmax", dataset=dataset).conf["partition"]["_name_"] == "as_given"


@pytest.mark.parametrize("bounds, clients", [({}, range(1, 9)), ({"min_samples": 3, "max_samples": 6}, range(3, 7))])
def test_validation_keeps_the_natural_clients(tmp_path, bounds, clients) -> None:
    rows = "".join(f"{size},{size},{row % 2}\n" for size in range(1, 9) for row in range(size))
    (tmp_path / "a.csv").write_text("user,x,label\n" + rows)
    dataset = {"table": {"train": "a.csv", "test": "a.csv", "client": "user", "standardise": False}}
    for seed in range(6):
        made = builder(tmp_path, model="softmax", dataset=dataset, partition={"natural": bounds}, validation=0.25,
                       num_workers=len(clients), seed=seed)
        data = made.dataset()
        assert (len(data.validation), len(data.train)) == (9, 27)
        assert [data.train_x[shard].unique().item() for shard in made.shards(data)] == list(clients)
