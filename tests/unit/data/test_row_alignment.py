"""Each row of a client map, or of a file to predict from, belongs to the right sample."""


import pandas
import pytest
import torch

from kuiper.data import Dataset
from kuiper.data.clients import with_client_map
from kuiper.data.table.files import table
from kuiper.data.table.predict import Preprocessing
from kuiper.errors import SpecError
from kuiper.files import delimited


def clients(folder, text):
    (folder / "map.csv").write_text(text.replace(" ", "\n"))
    x, y = torch.zeros(4, 1), torch.tensor([0, 1, 0, 1])
    return with_client_map(Dataset(x, y, x, y, classes=2, names=("cat", "dog")), str(folder / "map.csv")).train_clients.tolist()


@pytest.mark.parametrize("text, expected, warning", [
    ("user_id,image_id,class a,0,0 a,2,0 b,1,1 b,3,1", [0, 1, 0, 1], ""),
    ("Index;Client;Label 0.0;a;cat 2.00e+00;a;cat 1.0;b;dog 3.0;b;dog", [0, 1, 0, 1], ""),
    ("client,idx,class a,1,n07 a,3,n07 b,2,n03 b,4,n03", [0, 1, 0, 1], ""),
    ("site,idx a,0 a,2 b,1 b,3", [0, 1, 0, 1], "reading by position"),
    ("client,sample_index a,3 b,0", [1, -1, -1, 0], "2 of 4 training samples are not in it"),
    ("client,sample_id a,p7 a,p3 b,p9 b,p1", [0, 0, 1, 1], "row i describes training sample i"),
    (",client_id 0,a 2,a 1,b 3,b", [0, 0, 1, 1], "name that column sample_index"),
    ("client_id,id a,1 a,3 b,2 b,4", [0, 0, 1, 1], "name that column sample_index"),
    ("client,number a,0 a,2 b,1 b,3", [0, 0, 1, 1], "name that column sample_index"),
    (",client_id 0,a 1,a 2,b 3,b", [0, 0, 1, 1], ""),
    ("client,class a,n07 a,n07 b,n03 b,n03", [0, 0, 1, 1], "other labels than the data set for 2 of 4"),
])
def test_client_map(text, expected, warning, tmp_path, caplog):
    assert clients(tmp_path, text) == expected
    assert len(caplog.records) == bool(warning) and warning in caplog.text


@pytest.mark.parametrize("text, error", [
    ("client,position,class a,0,0 a,2,0 b,1,1 b,3,1", "other labels than the data set for 2 of 4"),
    *((f"client,{name} a,1 a,0 b,1 b,0", "for 4 of 4") for name in ("target", "y", "Labels", "category", "ground_truth", "GroundTruth", "y_true")),
    ("client,idx,label a,1,cat b,2,dog", "such as 'cat' for one of class 'dog'"),
    ("client,idx a,0 b,4", "index '4'"), ("client,idx a,0 b,-1", "index '-1'"), ("client,idx a,1 b,1", "index '1', which is repeated"),
])
def test_a_client_map_of_other_samples_is_refused(text, error, tmp_path):
    with pytest.raises(SpecError, match=error):
        clients(tmp_path, text)


def test_sample_positions_in_a_map_without_a_header_are_reported(tmp_path, caplog):
    clients(tmp_path, "0,0 0,2 1,1 1,3")
    assert "name that column sample_index" in caplog.text


@pytest.mark.parametrize("first_row, is_data", [("7.4,1,0.5", True), ("0,1,2", False)])
def test_a_row_of_data_that_serves_as_the_header_is_reported(first_row, is_data, tmp_path, caplog):
    (tmp_path / "rows.csv").write_text(f"{first_row}\n7.8,0,0.1\n6.3,1,0.2\n")
    table(1, "rows.csv", "rows.csv", root=str(tmp_path), label="1")
    assert ("first row looks like data" in caplog.text) == is_data


@pytest.mark.parametrize("text", [
    "a,b\n1,2\n,\n3,4\n", "a,b\n,\n1,2\n3,4\n5,6\n", "a,b\n1,2\n3,4\n,\n", "a,b\n,\n", "a\tb\n1\t2\n\t\n3\t4\n",
    "\na,b\r\n1,2\r\n\r\n  \r\n,\r\n3,4\r\n\r\n", 'a\n1\n""\n3\n\n',
])
def test_prediction_keeps_the_rows_that_pandas_reads(text, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(delimited, "MAX_BATCH_CELLS", 2)
    (path := tmp_path / "new.csv").write_text(text)
    frame = pandas.read_csv(path, sep="\t" if "\t" in text else ",")
    assert prepare(list(frame))(path).tolist() == frame.fillna(9).to_numpy().tolist()
    assert not caplog.records


def prepare(features):
    return Preprocessing({"features": features, "categories": {}, "fill": [9.0] * len(features)})


def test_a_blank_line_in_a_single_column_draws_a_warning(tmp_path, caplog):
    (path := tmp_path / "new.csv").write_text("a\n1\n\n3\n")
    assert prepare(["a"])(path).tolist() == [[1], [3]] and "new.csv:3: skipped a blank line" in caplog.text
