"""The law of the design: one spec, one seed, one trajectory, bit for bit, wherever the nodes are.

Each family runs as a simulation, and as local processes of which some have one node and some two; sequential engine,
full quorum, an attack in every row.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from kuiper import registry
from tests.support import forked
from tests.support.families import COMMON, FAMILIES
from tests.support.jobs import events, follow, trajectory, write_spec


def test_every_yaml_is_in_the_table() -> None:
    assert set(registry.table("algorithm")) <= {registry.split(conf["algorithm"])[0] for conf in FAMILIES.values()}


@pytest.mark.sampled("parameter_server", "all_reduce", "diloco", "d_psgd", "ad_psgd", "fedavg", "fedper", "byzsgd")
@pytest.mark.parametrize("family", FAMILIES)
def test_placement_changes_no_bit(family: str, tmp_path: Path) -> None:
    conf = {**COMMON, **FAMILIES[family]}
    expected = trajectory(forked.follow(write_spec(tmp_path, "a", conf, 0), simulate=True))
    workers, servers = (-(-count * 2 // 3) for count in (conf["num_workers"], conf.get("num_servers", 1)))
    placed = forked.follow(write_spec(tmp_path, "b", conf, workers, ps_ip=[f"localhost:{servers}"]))
    assert len(expected["losses"]) == (conf.get("steps") or conf["rounds"])
    assert len({each[-2:] for each in expected["evaluations"]}) == len(expected["evaluations"]), "nothing was learned"
    assert trajectory(placed) == expected and not events(placed, "gone")


@pytest.mark.sampled("parameter_server")
@pytest.mark.parametrize("family", ["parameter_server", "d_psgd_adapt_first", "fedavg"])
def test_nor_with_nodes_that_are_computed_together(family: str, tmp_path: Path) -> None:
    """An MLP without dropout: the simulation has one block of 7 nodes, and the processes have 2 or 3."""
    conf = {**COMMON, **FAMILIES[family], "model": {"mlp": {"hidden": [32]}}, "engine": "auto", "num_workers": 7}
    expected = trajectory(forked.follow(write_spec(tmp_path, "a", conf, 0), simulate=True))
    assert trajectory(forked.follow(write_spec(tmp_path, "b", conf, 3))) == expected


LARGE = {"dataset": {"synthetic": {"features": 1001, "test_samples": 20}}, "model": {"mlp": {"hidden": [2201], "dropout": 0.2}},
         "batch_size": 4, "steps": 2, "save_model": "none", "optimizer": {"sgd": {"lr": 0.01, "momentum": 0.9}}}
"""2.2 million parameters: the model is processed in pieces, and every row of a matrix has another alignment."""


@pytest.mark.parametrize(("algorithm", "workers", "more"), [
    ("all_reduce", 3, {}), ("all_reduce", 5, {}), ("parameter_server", 3, {}), ("elastic_gossip", 3, {}),
    ("all_reduce", 2, {"row_dtype": "bfloat16"}), ("all_reduce", 3, {"compressor": "top_k"}),
    ("all_reduce", 3, {"compressor": "power_sgd_all_reduce"}),
])
@pytest.mark.slow
def test_nor_with_a_large_model(algorithm: str, workers: int, more: dict[str, str], tmp_path: Path) -> None:
    conf = {**COMMON, **LARGE, "algorithm": algorithm, "num_workers": workers, **more}
    expected = trajectory(forked.follow(write_spec(tmp_path, "a", conf, 0), simulate=True))
    assert len({bits for *_, bits in expected["evaluations"]}) == 2, "nothing was learned"
    assert trajectory(forked.follow(write_spec(tmp_path, "b", conf, 2))) == expected


@pytest.mark.usefixtures("cold")
@pytest.mark.slow
def test_nor_does_a_submit(tmp_path: Path) -> None:
    """With agents, and processes that import everything themselves."""
    conf = {**COMMON, **FAMILIES["parameter_server"]}
    expected = trajectory(forked.follow(write_spec(tmp_path, "a", conf, 0), simulate=True))
    assert trajectory(follow(write_spec(tmp_path, "b", conf, 0), "--simulate")["run_dir"]) == expected
    assert trajectory(follow(write_spec(tmp_path, "c", conf, 2))["run_dir"]) == expected


def test_another_seed_is_another_trajectory(tmp_path: Path) -> None:
    spec = write_spec(tmp_path, "a", {**COMMON, **FAMILIES["fedavg"]}, 0)
    first, again, other = (forked.follow(spec, f"seed={seed}", simulate=True) for seed in (7, 7, 8))
    assert trajectory(first) == trajectory(again) != trajectory(other)
