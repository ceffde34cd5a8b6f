"""Traces, listings, client maps, counts, texts and host files, as users write them."""

import json
import sys
from pathlib import Path

import numpy as np
import pytest
import torch

from kuiper.cli import app
from kuiper.data import Dataset
from kuiper.data.clients import with_client_map
from kuiper.data.datasets.leaf import leaf
from kuiper.data.datasets.user_texts import user_texts
from kuiper.data.readers.listing import by_number, listed
from kuiper.devices import availability, profiles
from kuiper.errors import SpecError
from kuiper.files.client_maps import class_counts, client_sizes
from kuiper.spec import hostfile

MAP = "client_id,sample_path,label_name,label_id\n"
TIMES = "client,active,inactive,finish_time\n"


def write(path: Path, text: str, encoding: str = "utf-8") -> str:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(text.encode(encoding))
    return str(path)


@pytest.mark.parametrize("rows", [
    "0,3,4,10 0,7,8,10 1,0,1,10 1,9,10,10",
    "1,0,1,10 0,3,4,10 0,7,8,10 1,9,10,10",  # by time
    "1,9,10,10 1,0,1,10 0,7,8,10 0,3,4,10",
    "0,3,4,10 0,7,8, 1,9,1,10",  # overnight
])  # fmt: skip
def test_availability_rows_in_any_order(rows: str, tmp_path: Path) -> None:
    found = availability.trace(2, 0, path=write(tmp_path / "t.csv", TIMES + rows.replace(" ", "\n")))
    online = [[time for time in range(12) if found.available(np.arange(2), time)[node]] for node in (0, 1)]
    assert online == [[3, 4, 7, 8], [0, 1, 9, 10, 11]]


def test_a_client_with_two_periods_is_refused(tmp_path: Path) -> None:
    with pytest.raises(SpecError, match=r"t\.csv:3: finish_time is '20', but is 10"):
        availability.trace(1, 0, path=write(tmp_path / "t.csv", TIMES + "0,1,2,10\n0,3,4,20\n"))


@pytest.mark.parametrize(("name", "text"), [
    ("t.CSV", "\ufeffCommunication (kbit/s),Computation\n5,10,a fast phone\n9,20\n,\n"),
    ("t.tsv", "id\tcomputation\tcommunication\n1\t20\t9\n0\t10\t5\n"),
    ("t.json", '{"computation": [10, 20], "communication": [5, 9]}'),
    ("t.json", '{"computation": {"0": 10, "1": 20}, "communication": {"0": 5, "1": 9}}'),
])  # fmt: skip
def test_device_tables(name: str, text: str, tmp_path: Path) -> None:
    found = profiles.trace(2, 0, path=write(tmp_path / name, text))
    assert (found.ms_per_sample.tolist(), found.kbit_per_s.tolist()) == ([10, 20], [5, 9])


def test_json_keys_are_numbers(tmp_path: Path) -> None:
    entries = {str(i): {"computation": i + 1, "communication": 5, "active": [i], "inactive": [i], "finish_time": 20}
               for i in range(12)}
    path = write(tmp_path / "t.json", json.dumps(entries, sort_keys=True))
    assert profiles.trace(12, 0, path=path).ms_per_sample.tolist() == list(range(1, 13))
    assert np.flatnonzero(availability.trace(12, 0, path=path).available(np.arange(12), 2.0)).tolist() == [2]


@pytest.mark.parametrize("text", [
    "a,1.png,cat,1\nb,2.png,dog,0\n",
    "label_id;note;Label Name;data_path;client_id\n1.0;;cat;1.png;a\n0.0;x;dog;2.png;b\n",
    "writer,image,name,label\na,1.png,cat,1\nb,2.png,dog,0\n",
])  # fmt: skip
def test_listings(text: str, tmp_path: Path) -> None:
    write(tmp_path / "train.csv", text)
    found = listed(tmp_path, "train")
    assert list(map(Path, found.files)) == [tmp_path / "train/1.png", tmp_path / "train/2.png"]
    assert (found.clients, found.labels, found.numbers) == (["a", "b"], ["cat", "dog"], [1, 0])


def test_train_and_test_must_number_classes_alike(tmp_path: Path) -> None:
    write(tmp_path / "train.csv", MAP + "a,1,cat,0\na,2,crane,1\na,3,crane,2\n")
    write(tmp_path / "test.csv", MAP + "a,1,crane,2\n")
    assert by_number(listed(tmp_path, "train"), listed(tmp_path, "test"))[2] == ("cat", "crane", "crane")
    write(tmp_path / "test.csv", MAP + "a,1,cat,1\n")
    with pytest.raises(SpecError, match=r"'cat' is 0 in .*train\.csv and 1 in .*test\.csv"):
        by_number(listed(tmp_path, "train"), listed(tmp_path, "test"))


@pytest.mark.parametrize("text", [
    "label_id,client_id\n0,7\n1,7\n0,3\n",
    f",{MAP}0,7,a,x,0\n1,7,b,y,1\n2,3,c,x,0\n",
    f"{MAP}7,a,tench, Tinca tinca,0\n7,b,y,1\n3,c,x,0\n",
    "7,a,x,0\n7,b,user,1\n3,c,x,0\n",
    f"Client map\n{MAP}7,a,x,0\n7,b,y,1\n3,c,x,0\n",
    "Client map\n7,a\n7,b\n3,c\n",
    "7,a,x,0\n7,b,y, z,1\n3,c,y, z,1\n",
    "client\n7\n7\n3\n",
    "7\n7\n3\n",
])  # fmt: skip
def test_client_maps(text: str, tmp_path: Path) -> None:
    path, x, y = write(tmp_path / "map.csv", text), torch.zeros(3, 1), torch.tensor([0, 1, 0])
    assert with_client_map(Dataset(x, y, x, y, classes=2), path).train_clients.tolist() == [1, 1, 0]
    assert client_sizes(Path(path)) == {"7": 2, "3": 1}


@pytest.mark.parametrize("header", ["", "client_id,label_name,samples\n", "client_id,label_id,samples\n", "who,class,n\n"])
def test_counts(header: str, tmp_path: Path) -> None:
    write(tmp_path / "c.csv", header + "zoé,cat,100\nbob,cat,20\nbob,bird,0\n")
    assert class_counts(tmp_path / "c.csv") == {"zoé": {"cat": 100}, "bob": {"cat": 20}}


def test_a_byte_order_mark_is_not_part_of_a_text(tmp_path: Path) -> None:
    for name in ("train/utf-8", "train/utf-8-sig", "test/utf-8"):
        write(tmp_path / name, "the café sells crêpes", Path(name).name)
    write(tmp_path / "train/desktop.ini", "not a user")
    data = user_texts(0, str(tmp_path), predict="next", length=4)
    assert data.train_x.tolist() == data.test_x.tolist() * 2


def test_leaf(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    for part in ("train", "test"):
        write(tmp_path / part / "all.json", json.dumps({"user_data": {"a": {"x": ["a", "b", "c"], "y": list(" _!")}}}))
    write(tmp_path / "train/._all.json", "\0\5\x16\7")
    assert leaf(0, str(tmp_path), "shakespeare").train_y.tolist() == [1, 2]
    assert "left out 1 samples" in caplog.text and "'_' of user 'a'" in caplog.text
    write(tmp_path / "test/all.json", '{"user_data": {}}')
    with pytest.raises(SpecError, match="test has no samples"):
        leaf(0, str(tmp_path), "shakespeare")


@pytest.mark.parametrize(("users", "warns"), [(["b", "a"], False), (["a"], True)])
def test_leaf_compares_users_in_any_order(users: list[str], warns: bool, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    content = {"users": users, "user_data": {user: {"x": ["a"], "y": ["b"]} for user in "ab"}}
    for part in ("train", "test"):
        write(tmp_path / part / "all.json", json.dumps(content))
    leaf(0, str(tmp_path), "shakespeare")
    assert ("differ in their users" in caplog.text) == warns


def test_host_files(tmp_path: Path) -> None:
    write(tmp_path / "hosts", "node1 slots=4\r\nnode2: 2\r\n", "utf-8-sig")
    assert [entry for entry, _ in hostfile.read(tmp_path / "hosts")[0]] == ["node1:4", "node2:2"]


@pytest.mark.parametrize(("command", "text", "code", "says"), [
    ("check", "a,1\nb,2\n", 0, "warning: {}:1: has no header"),
    ("plan", "a,1\nb,2\n", 0, "warning: {}:1: has no header"),
    ("check", "label_id,who\n0,a\n", 3, "partition.path: {}:1: has no 'client_id' column"),
])  # fmt: skip
def test_commands_report_on_a_file_once(
    command: str, text: str, code: int, says: str, tmp_path: Path, capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    path = write(tmp_path / "map.csv", text)
    conf = {"algorithm": "parameter_server", "num_workers": 2, "dataset": "iris", "model": "softmax", "steps": 1,
            "partition": {"client_map": {"path": path}}}
    spec = {"job_name": "j", "mode": "simulate", "log_path": str(tmp_path), "job_conf": conf}
    monkeypatch.setattr(sys, "argv", ["kuiper", command, write(tmp_path / "conf.yml", json.dumps(spec), "utf-8-sig")])
    with pytest.raises(SystemExit) as end:
        app.run()
    assert (end.value.code or 0) == code and capsys.readouterr().err.count(says.format(path)) == 1
