"""Every input file may be named relative to the spec, and a client map and a trace agree on their clients."""

from pathlib import Path

import pytest
import torch
import yaml

from kuiper.cluster.prepare.code import snapshot_of
from kuiper.cluster.prepare.compose import composed
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.data import Dataset
from kuiper.data.clients import natural, with_client_map
from kuiper.files.traces import capacities
from kuiper.spec.weights import staged_name

CONF = {"algorithm": {"fedavg": {"clients_per_round": 2}}, "num_workers": 2, "dataset": "iris", "model": "softmax", "rounds": 1}


def project(folder, conf, text="", **keys):
    (folder / "files").mkdir(parents=True)
    (folder / "files" / "input").write_text(text)
    (folder / "mine.py").write_text("def data(table): ...")
    (folder / "conf.yml").write_text(yaml.safe_dump({"job_name": "j", "mode": "simulate", "allow": ["mine"], "job_conf": CONF | conf, **keys}))
    return load(folder / "conf.yml")


@pytest.mark.parametrize("group, choice, parameter", [
    ("devices", {"trace": {"path": "files/input"}}, "path"), ("availability", {"trace": {"path": "files/input"}}, "path"),
    ("partition", {"client_map": {"path": "./files/input"}}, "path"), ("dataset", {"npz": {"path": "files/input"}}, "path"),
    ("dataset", {"_target_": "mine.data", "table": "./files/input"}, "table"),
    ("dataset", {"table": {"train": "a.csv", "test": "b.csv", "text": "t", "tokenizer": "files/input"}}, "tokenizer"),
])
def test_a_relative_path_starts_at_the_spec(group, choice, parameter, tmp_path):
    model = {"model": "bag_of_words"} if parameter == "tokenizer" else {}
    assert compose(project(tmp_path, {group: choice} | model))["conf"][group][parameter] == str(tmp_path / "files" / "input")


@pytest.mark.parametrize("written", ["files/input", "${oc.env:FOLDER}/input", "files/seed${seed}", "files/${model}"])
def test_initial_weights_beside_the_spec_are_found_and_staged(written, tmp_path, monkeypatch):
    monkeypatch.setenv("FOLDER", str(tmp_path / "files"))
    spec = project(tmp_path, {"init_from": written, "seed": [1, 2]}, "input")
    for name in ("seed1", "seed2", "softmax"):
        (tmp_path / "files" / name).write_text(name)
    staged = snapshot_of(spec).contents
    for seed, job in enumerate(spec.each(), 1):
        name = Path(written).name.replace("${seed}", str(seed)).replace("${model}", "softmax")
        weights = compose(job)["job"]["weights"]
        assert Path(weights["file"]) == tmp_path / "files" / name and staged[staged_name(weights)] == name.encode()


def test_a_trace_in_data_is_read_from_each_hosts_copy(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    conf = {"devices": {"trace": {"path": "files/input"}}}
    spec = project(tmp_path / "p", conf, "computation,communication\n1,2\n", data=["files"], log_path=str(tmp_path / "logs"))
    assert composed(spec, True)[0][1]["conf"]["devices"]["path"] == "~/p/files/input"


@pytest.mark.parametrize("ids", [(2, 0, 1), (3, 1, 2), (10, 2, 30)])
def test_each_client_of_a_map_gets_its_own_device(ids, tmp_path):
    """Sample i belongs to client ids[i], whose device takes 1 + that id in milliseconds."""
    (tmp_path / "map.csv").write_text("client_id\n" + "".join(f"{each}\n" for each in ids))
    (tmp_path / "trace.csv").write_text("client,computation,communication\n" + "".join(f"{each},{each + 1},5\n" for each in sorted(ids)))
    x, y = torch.zeros(3, 1), torch.tensor([0, 1, 0])
    clients = with_client_map(Dataset(x, y, x, y, classes=2), str(tmp_path / "map.csv")).train_clients
    devices = capacities(tmp_path / "trace.csv")
    for node, [sample] in enumerate(natural(clients.numpy(), 3, None)):
        assert devices[node].computation == ids[sample] + 1
