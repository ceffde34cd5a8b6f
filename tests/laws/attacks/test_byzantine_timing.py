"""Byzantine nodes take their device's time, unless they forge messages or the spec says otherwise."""

from pathlib import Path

import numpy as np
import pytest

from kuiper.errors import JobFailed, SpecError
from kuiper.selection.oort import Oort
from tests.reference.simulation import BATCH, UNEQUAL_DEVICES, Simulation

FEDERATED = {"algorithm": {"fedavg": {"clients_per_round": 3, "overcommit": 1.3, "local_steps": 2}}, "selector": "oort", "rounds": 6}
JOBS = {
    "fedavg": FEDERATED,
    "fedbuff": FEDERATED | {"algorithm": {"fedbuff": {"buffer": 2, "concurrency": 4, "local_steps": 2}}},
    "parameter_server": {"algorithm": "parameter_server", "quorum": 5},
    "collectives": {"algorithm": {"collectives": {"asynchronous": True}}},
    "learn": {"algorithm": {"learn": {"asynchronous": True}}, "steps": 2},
    "byzsgd": {"algorithm": {"byzsgd": {"variant": "median"}}, "num_servers": 4, "f_servers": 1},
}


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("name", JOBS)
def test_without_an_attack_marking_nodes_changes_neither_clock_nor_selection(name: str, tmp_path: Path) -> None:
    conf = JOBS[name] | {"devices": "lognormal", "f": 2, "attack": "none", "aggregator": "average"}
    marks = {"num_byzantine": 2} | ({"num_byzantine_servers": 1} if name == "byzsgd" else {})
    plain, marked = (
        [[line.get(key) for key in ("clock", "clients", "client_seconds", "stragglers", "bytes_in")] for line in run.events("step")]
        for run in (Simulation(tmp_path / "plain", conf), Simulation(tmp_path / "marked", conf | marks))
    )
    assert marked == plain and plain[-1][0] > 0


@pytest.mark.parametrize(("attack", "timing", "first"), [
    ("label_flip", None, False), ({"corrupt_inputs": {"scale": 2}}, None, False), ("sign_flip", None, True), ("ipm", None, True),
    ("sign_flip", "device", False), ("label_flip", "first", True)])
def test_arrival_follows_the_timing_and_the_selector_learns_device_times(attack, timing, first, tmp_path, monkeypatch) -> None:
    told, update = [], Oort.update

    def listen(self, step, nodes, utility, seconds, finished):
        told.extend(zip(nodes[finished], seconds[finished], strict=True))
        update(self, step, nodes, utility, seconds, finished)

    monkeypatch.setattr(Oort, "update", listen)
    attacked = {"num_byzantine": 3, "byzantine": [0, 1, 2], "attack": attack, "byzantine_timing": timing}
    run = Simulation(tmp_path, FEDERATED | attacked | {"devices": UNEQUAL_DEVICES})
    device = 3 * BATCH * 2 * run.ms_per_sample / 1000
    nodes, seconds = map(np.array, zip(*told, strict=True))
    assert (nodes < 3).any() and seconds == pytest.approx(device[nodes])
    arrival = np.where((np.arange(7) < 3) & first, 0, device)
    lines = run.events("step")
    assert [line["clock"] for line in lines] == pytest.approx(np.cumsum([arrival[line["clients"]].max() for line in lines]))
    assert all(line["client_seconds"] == pytest.approx(arrival[line["clients"]], abs=1e-3) for line in lines)


@pytest.mark.parametrize("conf", [JOBS["fedbuff"], {"algorithm": "robust_gossip"}], ids=["fedbuff", "gossip"])
def test_first_is_refused_where_it_would_be_ignored(conf: dict, tmp_path: Path) -> None:
    with pytest.raises(SpecError, match="byzantine_timing is first"):
        Simulation(tmp_path, conf | {"byzantine_timing": "first"})


@pytest.mark.parametrize("name", ["collectives", "learn"])
def test_no_other_row_is_trusted_in_place_of_a_missing_one(name: str, tmp_path: Path) -> None:
    attacked = {"num_byzantine": 1, "byzantine": [0], "attack": "nan", "on_nan": "drop", "aggregator": {"monna": {"reference": 1}}}
    with pytest.RaisesGroup(pytest.RaisesExc(JobFailed, match="the rule trusts row 1, that of node 1"), flatten_subgroups=True):
        Simulation(tmp_path, {"algorithm": name} | attacked)
