"""Rows of totals, identifiers that look like numbers, DataFrames for prediction, and Open MPI's host files."""

import gzip
import json

import pandas as pd
import pytest
import torch

from kuiper.data.preprocessing import preprocessing_of
from kuiper.data.table.files import table
from kuiper.data.table.predict import Preprocessing
from kuiper.errors import SpecError
from kuiper.files.client_maps import client_sizes
from kuiper.files.graphs import read_graph
from kuiper.files.table import read_batches, read_table
from kuiper.files.traces import timelines
from kuiper.spec import hostfile


@pytest.mark.parametrize("name", ["t.csv", "t.csv.gz"])
@pytest.mark.parametrize("count", [2, 15, 16, 17, 100])
def test_a_total_is_found_wherever_batches_end(tmp_path, caplog, name, count):
    sales, path = list(range(1, count + 1)), tmp_path / name
    for last, is_total in ((sum(sales), True), (2 * sum(sales), False)):
        text = "shop,sales\n" + "".join(f"s,{one}\n" for one in sales) + f'"Total",{last}\n' + "\n" * (count % 2)
        path.write_bytes(gzip.compress(text.encode()) if name.endswith("gz") else text.encode())
        caplog.clear()
        batches = read_batches(path, ["sales"], rows=16)
        assert [float(one) for batch in batches for one in batch.columns["sales"]] == sales + [last] * (not is_total)
        assert caplog.messages == [f"{path}:{count + 2}: skipped a row of totals"] * is_total


def test_a_total_is_found_by_a_column_that_is_not_read(tmp_path, caplog):
    (path := tmp_path / "t.csv").write_text("id,x,y\nr1,1,2\nr2,3,4\nTotal,4,6\n")
    assert read_table(path, ["x", "y"]).numbers("x") == [1, 3] and "t.csv:4" in caplog.text


@pytest.mark.parametrize("suffix, label", [("parquet", "Total"), ("json", "Total"), ("csv", "Summe")])
def test_a_row_of_sums_that_is_kept_gets_a_warning(tmp_path, caplog, suffix, label):
    frame = pd.DataFrame({"shop": [*"abcde", label], "area": [1, 2, 3, 4, 5, 15], "label": [2, 4, 6, 8, 10, 30]})
    for name, rows in (("train", frame), ("test", frame[:-1])):
        getattr(rows, f"to_{suffix}")(tmp_path / f"{name}.{suffix}")
    table(1, f"train.{suffix}", f"test.{suffix}", str(tmp_path), targets="numbers", features=["area"])
    [warning] = caplog.messages
    assert "train." in warning and "holds the sums of the rows above" in warning


def prepared(folder, train, rows, **options):
    """Return the preprocessing for a column of training values, and a file of other values."""
    for name, values in (("train", train), ("rows", rows)):
        (folder / f"{name}.csv").write_text("kind,label\n" + "".join(f"{one},{at % 2}\n" for at, one in enumerate(values)))
    data = table(1, "train.csv", "train.csv", str(folder), **options or {"categorical": ["kind"]})
    return Preprocessing(preprocessing_of(data)), folder / "rows.csv"


@pytest.mark.parametrize("values, options, cause", [
    (["None", "Brick"], {}, "pandas also makes of the category 'None'"),
    (["007", "7", "8"], {}, "pandas makes of each of ['007', '7']"),
    (["1.1", "1.10"], {}, "pandas makes of each of ['1.1', '1.10']"),
    (["None", "some"], {"text": "kind"}, "cells that are not text"),
    (["007", "008", ""], {}, ""),
    (["1.50", "2"], {}, ""),
    (["TRUE", "FALSE"], {}, ""),
])
def test_a_file_and_its_frame_give_the_same_rows_or_the_cause(tmp_path, caplog, values, options, cause):
    prepare, file = prepared(tmp_path, values, values, **options)
    expected = prepare(file)
    assert len(expected.unique(dim=0)) == len(values)
    assert torch.equal(prepare(pd.read_csv(file, dtype=str, keep_default_na=False)), expected) and "pandas" not in caplog.text
    assert torch.equal(prepare(pd.read_csv(file)), expected) == (not cause)
    assert cause in caplog.text and ("keep_default_na=False" in caplog.text) == bool(cause)


@pytest.mark.parametrize("known, other", [("7", "007"), ("007", "7")])
def test_a_category_is_not_taken_for_one_with_other_zeros(tmp_path, caplog, known, other):
    prepare, file = prepared(tmp_path, [known, "8"], [other, known])
    assert prepare(file).tolist() == [[0, 0], [1, 0]] and "1 rows have a value of kind" in caplog.text


def test_two_labels_are_not_merged_into_one_listed_class(tmp_path):
    (tmp_path / "t.csv").write_text("x,label\n1,007\n2,7\n3,8\n")
    with pytest.raises(SpecError, match="the class '007', which is not in `classes`"):
        table(1, "t.csv", "t.csv", str(tmp_path), classes=[7, 8])


@pytest.mark.parametrize("suffix", ["csv", "parquet", "json"])
def test_client_ids_stay_apart(tmp_path, suffix):
    frame = pd.DataFrame({"client": ["007", "7", "8"], "active": 0, "inactive": [1, 2, 3], "finish_time": 9, "label": [0, 1, 0]})
    getattr(frame, f"to_{suffix}")(path := tmp_path / f"t.{suffix}", **({"orient": "records"} if suffix == "json" else {"index": False}))
    assert table(1, str(path), str(path), client="client").train_clients.tolist() == [0, 1, 2]
    assert list(client_sizes(path)) == list(timelines(path)) == ["007", "7", "8"]


@pytest.mark.parametrize("name, text", [
    ("g.txt", "007 7\n7 8\n"),
    ("g.txt", "007 7\n7 8e0\n"),
    ("g.txt", "007 7 1\n7 8 1\n8 7 1\n"),
    ("g.csv", ",007,7,8\n007,0,1,0\n7,1,0,1\n8,0,1,0\n"),
    ("g.adjlist", "7 007 8\n"),
    ("g.json", json.dumps([["007", "7"], ["7", "8"]])),
])
def test_nodes_stay_apart(tmp_path, name, text):
    (tmp_path / name).write_text(text)
    assert {frozenset(edge) for edge in read_graph(tmp_path / name).edges} == {frozenset(["007", "7"]), frozenset(["7", "8"])}


def test_max_slots_of_open_mpi(tmp_path):
    (path := tmp_path / "hosts").write_text("a slots=4 max_slots=4\nb max-slots = 8 slots=2  # two\nc\tmax_slots=3\n")
    assert [entry for entry, _ in hostfile.read(path)[0]] == ["a:4", "b:2", "c:3"]
    path.write_text("a slots=4 max_slots=2\n")
    with pytest.raises(SpecError, match="more than its max_slots of 2"):
        hostfile.read(path)


@pytest.mark.parametrize("written, number", [
    ("2.05E+02", 205), ("2,05E+02", 205), ("2.050000000000000000e+02", 205), ("1e+05", 100000), ("0.00E+00", 0),
])
def test_an_id_in_scientific_notation_is_the_same_client(tmp_path, caplog, written, number):
    path = tmp_path / "t.csv"
    pd.DataFrame({"client_id": [number, written, -1], "x": [1, 5, 2], "label": [0, 1, 0]}).to_csv(path, index=False)
    assert client_sizes(path) == {str(number): 2, "-1": 1}
    assert table(1, str(path), str(path), client="client_id").train_clients.tolist() == [1, 1, 0]
    assert not caplog.messages


def test_names_that_resemble_scientific_notation_stay_distinct(tmp_path):
    names = ["2E2", "2e02", "200", "2.005E+02"]
    pd.DataFrame({"client_id": names, "x": 1}).to_csv(tmp_path / "t.csv", index=False)
    assert list(client_sizes(tmp_path / "t.csv")) == names


def test_ids_that_a_spreadsheet_has_rounded_get_one_warning(tmp_path, caplog):
    (tmp_path / "t.csv").write_text("client_id,x\n7,1\n1.23457E+11,1\n1.23458E+11,1\n")
    client_sizes(tmp_path / "t.csv")
    (message,) = caplog.messages
    assert "t.csv:3" in message and "1.23457E+11" in message


@pytest.mark.parametrize("cell", ["#DIV/0!", "#VALUE!", "see note", "\uff11.\uff10"])
def test_a_damaged_label_is_reported(tmp_path, caplog, cell):
    path = tmp_path / "t.csv"
    pd.DataFrame({"x": [1, 5, 2], "label": ["0.0", cell, "1.0"]}).to_csv(path, index=False)
    table(1, str(path), str(path))
    assert cell in caplog.text


@pytest.mark.parametrize("labels", [["1", "2", "3+", "3+"], ["a", "b", "c", "1"]])
def test_classes_may_mix_numbers_and_text(tmp_path, caplog, labels):
    path = tmp_path / "t.csv"
    pd.DataFrame({"x": [1, 5, 2, 9], "label": labels}).to_csv(path, index=False)
    table(1, str(path), str(path))
    assert "counts as a class" not in caplog.text
