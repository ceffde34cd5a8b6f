"""A client of a map gets the entry of a trace that has its id."""

import json
from functools import partial

import numpy as np
import pytest
import torch

from kuiper.data import Dataset
from kuiper.data.clients import natural, with_client_map
from kuiper.devices import availability, profiles
from kuiper.devices.matching import for_clients
from tests.support.jobs import events
from tests.support.simulating import simulate


@pytest.mark.parametrize("suffix", ["csv", "json"])
@pytest.mark.parametrize("owners, entries, min_samples, expected", [
    ("7 3 5", "7 3 5", 1, "7 3 5"),
    ("c a b", "a b c d", 1, "c a b"),
    ("1 2 3", "1 2 3", 1, "1 2 3"),
    ("0 1 1 2 2", "0 1 2", 2, "0 1 1 2 2"),
    ("1 3", "0 1 2 3", 1, "0 1"),  # A pool of devices.
    ("b c", "a b", 1, "a b"),
])
def test_each_sample_trains_on_the_expected_device(owners, entries, min_samples, expected, suffix, tmp_path):
    owners, expected = owners.split(), [ord(each) for each in expected.split()]
    values = {each: ord(each) for each in entries.split()}
    client_map, trace = tmp_path / "map.csv", tmp_path / f"trace.{suffix}"
    client_map.write_text("\n".join(["client_id", *owners]))
    rows = ["client,computation,communication,active,inactive,finish_time", *(f"{k},{v},5,0,{v},500" for k, v in values.items())]
    by_id = {k: {"computation": v, "communication": 5, "active": [0], "inactive": [v], "finish_time": 500} for k, v in values.items()}
    trace.write_text("\n".join(rows) if suffix == "csv" else json.dumps(by_id))
    x, y = torch.zeros(len(owners), 1), torch.zeros(len(owners), dtype=torch.int64)
    clients = with_client_map(Dataset(x, y, x, y, classes=2), str(client_map)).train_clients.numpy()
    nodes = sum(owners.count(each) >= min_samples for each in set(owners))
    wanted = [expected[shard[0]] for shard in natural(clients, nodes, None, min_samples=min_samples)]
    partition = {"_client_map_": "path", "path": str(client_map), "min_samples": min_samples}
    devices, online = (for_clients(partial(each.trace, path=str(trace)), partition, nodes, 1) for each in (profiles, availability))
    assert devices.ms_per_sample.tolist() == wanted
    assert online.leaves(np.arange(nodes), 0).tolist() == pytest.approx(wanted)


def test_a_job_times_each_client_on_its_device_and_reports_an_edited_trace(tmp_path, caplog):
    (tmp_path / "map.csv").write_text("client_id\n" + "307\n101\n205\n" * 500)
    (trace := tmp_path / "trace.csv").write_text("client,computation,communication\n307,3000,1e9\n101,1000,1e9\n205,2000,1e9\n")
    conf = {"algorithm": {"fedavg": {"clients_per_round": 3, "overcommit": 1, "local_steps": 1}}, "num_workers": 3, "rounds": 2,
            "dataset": "digits", "model": "softmax", "batch_size": 1, "eval_interval": 1, "checkpoint_interval": 1,
            "partition": {"client_map": {"path": str(tmp_path / "map.csv")}}, "devices": {"trace": {"path": str(trace)}}}
    [step] = events(simulate(tmp_path / "run", conf, pause_at=1), "step")
    assert dict(zip(step["clients"], step["client_seconds"])) == {0: 3, 1: 6, 2: 9}  # A step takes three forward passes' time.
    assert "has changed" not in caplog.text
    trace.write_text(trace.read_text().replace("3000", "4000"))
    simulate(tmp_path / "run", conf, resume=True)
    assert "devices.path: trace.csv has changed" in caplog.text
