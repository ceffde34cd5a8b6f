"""`dataset: table` with kuiper's own models, and the checks of `model: pretrained` that need no optional library."""

import os
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest

from kuiper.cluster.prepare.compose import compose_checked
from kuiper.config.load import load
from kuiper.data.datasets.user_texts import user_texts
from kuiper.data.digest import digests
from kuiper.data.table.files import table
from kuiper.data.tokens import SPECIAL, Tokenizer
from kuiper.errors import SpecError
from tests.pretrained.jobs import builder, text_table, write_spec
from tests.support.jobs import events
from tests.support.simulating import simulate

TRAIN = pd.DataFrame({"note": ['b, "a"\nb', "", "NA", "é b"], "time": 1.7e9 + np.arange(4), "size": [0.5, 1.5, 4.0, 2.0],
                      "label": [10, 2, 9, 2], "user": ["bo", "al", "bo", "cy"]})
TEST = TRAIN.iloc[[2, 0], ::-1].assign(user=["cy", "new"])  # another column order, and one class fewer
WRITERS = {"csv": pd.DataFrame.to_csv, "parquet": pd.DataFrame.to_parquet,
           "jsonl": lambda frame, path: frame.to_json(path, orient="records", lines=True)}


@pytest.fixture(autouse=True)
def own_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KUIPER_CACHE", str(tmp_path / "cache"))


def read(folder: Path, train: pd.DataFrame = TRAIN, test: pd.DataFrame = TEST, kind: str = "csv", **options: Any) -> Any:
    WRITERS[kind](train, folder / f"train.{kind}")
    WRITERS[kind](test, folder / f"test.{kind}")
    return table(1, f"train.{kind}", f"test.{kind}", str(folder), **options)


@pytest.mark.parametrize("mapped", [False, True])
@pytest.mark.parametrize("kind", WRITERS)
def test_every_format_gives_the_same_samples(tmp_path, kind, mapped) -> None:
    reference = digests(read(tmp_path, text="note", length=3, words=2))
    storage = "mmap" if mapped else "auto"
    data = read(tmp_path, TRAIN.drop(columns="note"), kind=kind, storage=storage, client="user")
    numeric = TRAIN[["time", "size"]]
    expected = ((numeric - numeric.mean()) / numeric.std(ddof=0)).to_numpy(np.float32)
    inputs, labels = data.test.take(np.arange(2))
    np.testing.assert_allclose(inputs, expected[[2, 0]], atol=1e-6)
    assert data.names == ("2", "9", "10") and data.train.labels.tolist() == [2, 0, 1, 0] and labels.tolist() == [1, 2]
    assert data.train_clients.tolist() == [1, 0, 1, 2] and data.test_clients.tolist() == [2, -1]
    texts = read(tmp_path, kind=kind, storage=storage, text="note", length=3, words=2)  # b is 3, the quote 4, any other word 1
    assert texts.train.take(np.array([3, 0, 1, 2]))[0].tolist() == [[1, 3, 0], [3, 1, 4], [0, 0, 0], [1, 0, 0]]
    assert digests(texts) == reference
    assert any(tmp_path.glob("cache/**/entry.json")) == mapped


def test_a_large_table_is_converted_once_and_again_after_a_change(tmp_path) -> None:
    rows = pd.DataFrame({"text": ["x " * (1 + row % 3) for row in range(9000)], "label": np.arange(9000) % 2})
    options = {"text": "text", "length": 3, "storage": "mmap"}
    data = read(tmp_path, rows, rows[:2], **options)
    assert (data.train.take(np.arange(9000))[0] > 0).sum(1).tolist() == [1, 2, 3] * 3000
    cached = sorted(tmp_path.glob("cache/**/text"))
    assert str(cached[0]) in Path("/proc/self/maps").read_text()
    os.utime(cached[0], (1, 1))
    expected = digests(data)
    del data
    cached[1].write_bytes(b"x")  # damaged
    assert digests(table(1, "train.csv", "test.csv", str(tmp_path), **options)) == expected
    assert cached[0].stat().st_mtime == 1
    assert read(tmp_path, rows.assign(label=1 - rows.label), rows[:2], **options).train.labels[0] == 1


def test_pairs_are_separated_and_the_longer_text_is_truncated(tmp_path) -> None:
    rows = pd.DataFrame({"p": ["a", "a " * 9, "a", "a " * 9], "q": ["b", "b", "b " * 9, "b " * 9], "label": [0, 1, 0, 1]})
    data = read(tmp_path, rows, rows, text="p", text_pair="q", length=5)
    assert data.train.take(np.arange(4))[0].tolist() == [[3, 5, 4, 0, 0], [3, 3, 3, 5, 4], [3, 5, 4, 4, 4], [3, 3, 5, 4, 4]]
    assert data.vocabulary == 6


def test_listed_classes_numbers_and_tokens_as_targets(tmp_path) -> None:
    listed = read(tmp_path, test=TEST.drop(columns="user"), text="note", classes=[10, 9, 7, 2], client="user")
    assert listed.train.labels.tolist() == [0, 3, 1, 3] and listed.classes == 4 and listed.test_clients is None
    assert read(tmp_path, features=["time"], label="size", targets="numbers").test_y.tolist() == [[4.0], [0.5]]
    language = read(tmp_path, text="note", length=3, words=2, targets="tokens")
    assert language.next_token and language.train.take(np.array([0, 3]))[1].tolist() == [[1, 4, -100], [3, -100, -100]]


@pytest.mark.parametrize("options, message", [
    ({}, "train.csv:2: note is .* but a feature must be a number"),
    ({"text": "notes"}, "dataset.train: .* has no 'notes' column"),
    ({"text": "note", "label": "user"}, "dataset.test: data row 2 has the class 'new', which is not in the training set"),
    ({"text": "note", "label": "size"}, "task: regression"),
    ({"text": "note", "features": ["size"]}, "is set together with text"),
    ({"features": ["size", "label"]}, "'label' is also an input"),
    ({"text": "note", "test": TEST.assign(note="")}, "test.csv: the column 'note' is empty in every row"),
    ({"text_pair": "note"}, "dataset.text: is missing"),
    ({"features": ["size"], "test": TEST.assign(size=[None, 1])}, "dataset.test: .*test.csv:2: size is empty"),
    ({"features": ["size"], "label": "time", "targets": "numbers"}, "float32 cannot tell"),
    ({"features": ["v"], "kind": "jsonl", "train": TRAIN.assign(v=[[1, 2], [1, 2], [1], [1, 2]])}, "jsonl:3: v is .1."),
])
def test_a_table_that_does_not_fit_is_refused(tmp_path, options, message) -> None:
    with pytest.raises(SpecError, match=message):
        read(tmp_path, **options)


@pytest.mark.parametrize("marker, classes, warns", [("NA", [], True), ("?", [], True), ("None", [], False), ("NA", ["NA", "f", "m"], False)])
def test_a_missing_marker_among_class_names_is_reported(tmp_path, caplog, marker, classes, warns) -> None:
    rows = TRAIN.assign(label=["f", "m", marker, "f"])
    assert read(tmp_path, rows, rows, features=["size"], classes=classes).classes == 3
    assert (f"data row 3 has the label '{marker}', which counts as a class" in caplog.text) == warns


def test_an_empty_category_draws_no_warning(tmp_path, caplog) -> None:
    data = read(tmp_path, test=TRAIN, features=["size"], categorical=["note"])
    assert data.train.take(np.arange(4))[0].shape == (4, 5) and not caplog.text


def test_a_job_learns_from_files_beside_its_spec(tmp_path) -> None:
    dataset = text_table(tmp_path, train="rows.jsonl", test="rows.jsonl", client="other")
    run_dir = simulate(spec=write_spec(tmp_path, dataset=dataset, model="bag_of_words", partition="natural", num_workers=4, steps=30,
                                       optimizer={"adam": {"lr": 0.2}}))
    assert events(run_dir, "evaluation")[-1]["top_1"] == 100


def test_check_finds_files_in_the_home_folder_and_names_missing_ones(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    spec = write_spec(tmp_path, model="lstm", dataset=text_table(tmp_path, train="~/rows.jsonl"))
    compose_checked(load(spec), True)
    with pytest.raises(SpecError, match="there is no .*absent.csv"):
        compose_checked(load(spec, ["dataset.test=absent.csv"]), True)
    with pytest.raises(SpecError, match="mlp, which takes numbers, and table has tokens"):
        compose_checked(load(spec, ["model=mlp"]), True)
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    with pytest.raises(SpecError, match="not installed here: pyarrow"):
        compose_checked(load(spec, ["dataset.test=test.parquet"]), True)


@pytest.mark.parametrize("predict", ["next", "masked"])
def test_mapped_user_texts_equal_those_in_memory(tmp_path, predict) -> None:
    for part in ("train", "test"):
        (tmp_path / part).mkdir()
        for words in (0, 1, 4, 5, 9):
            (tmp_path / part / str(words)).write_text(" ".join("abcdefghi"[:words]))
    loaded, mapped = (user_texts(1, str(tmp_path), predict, 0.5, 4, storage=each) for each in ("memory", "mmap"))
    assert mapped.train_clients.tolist() == {"next": [2, 3, 4, 4], "masked": [1, 2, 3, 3, 4, 4, 4]}[predict]
    assert not mapped.in_memory and mapped.next_token == (predict == "next")
    for name in ("train", "test"):
        np.testing.assert_array_equal(*(getattr(data, name).take(np.array([3, 0])) for data in (loaded, mapped)))


def test_a_tokenizer_file_does_not_truncate_or_pad(tmp_path) -> None:
    tokenizers = pytest.importorskip("tokenizers")
    made = tokenizers.Tokenizer(tokenizers.models.WordLevel({"?": 0, "a": 1}, unk_token="?"))
    made.pre_tokenizer = tokenizers.pre_tokenizers.Whitespace()
    made.enable_truncation(2)
    made.enable_padding(length=2)
    made.save(str(tmp_path / "tokenizer.json"))
    tokenizer = Tokenizer(str(tmp_path / "tokenizer.json"))
    assert [tokenizer.encode(text) for text in ("a", "a a a")] == [[SPECIAL + 1], [SPECIAL + 1] * 3]


@pytest.mark.parametrize("override, message", [
    ("seed=1", r"not installed here: .*peft(.|\n)*pip install -e '.\[pretrained\]'"),
    ("model.lora.r=0", "model.lora.r is 0"),
    ("model.lora.method=exact", "model.lora.method is .*fedit"),
    ("model.lora.lora_alpha=16", "write `alpha`"),
    ("model.weights=false", "an adapter needs pretrained weights"),
    ("model.name=./bert", "relative path"),
    ("model.name=/absent", "there is no folder /absent"),
    ("dataset=digits", "no raw texts or images"),
    ("dataset.tokenizer=/tokenizer.json", "brings its own preprocessing"),
])
def test_check_refuses_a_pretrained_job_that_cannot_run(tmp_path, monkeypatch, override, message) -> None:
    monkeypatch.setitem(sys.modules, "peft", None)  # as if it were not installed
    spec = write_spec(tmp_path, model={"pretrained": {"name": "owner/model", "lora": {"r": 4}}}, dataset=text_table(tmp_path))
    with pytest.raises(SpecError, match=message):
        compose_checked(load(spec, [override]), True)


def test_an_override_changes_one_lora_option(tmp_path) -> None:
    model = {"pretrained": {"name": "owner/model", "lora": {"r": 4, "alpha": 8}}}
    made = builder(tmp_path, "model.lora.r=2", model=model, dataset=text_table(tmp_path))
    assert made.conf["model"]["lora"] == {"r": 2, "alpha": 8}
