"""One spec and one seed give one result, bit for bit: wherever the nodes are, and however the run is interrupted.

Each family is simulated once. That run is compared with one that is killed twice and resumed, with a short one that is
continued, and with local processes of which some have one node and some two.
"""

from pathlib import Path

import pytest

from kuiper import registry
from kuiper.algorithms.base import Algorithm
from tests.support import forked
from tests.support.continuing import result
from tests.support.families import COMMON, FAMILIES
from tests.support.jobs import events, follow, trajectory, write_spec
from tests.support.resuming import Killed
from tests.support.simulating import simulate

ONE_PER_FAMILY = "all_reduce", "parameter_server", "d_psgd", "fedavg"
QUORUM = FAMILIES["parameter_server"] | {"algorithm": "parameter_server", "aggregator": "median", "quorum": "n-f", "worker_momentum": "storm"}
"""On the wall clock, its result depends on who answers first."""


def test_every_yaml_is_in_the_table() -> None:
    assert set(registry.table("algorithm")) <= {registry.split(conf["algorithm"])[0] for conf in FAMILIES.values()}


def killed_twice(folder, conf, monkeypatch):
    """The second attempt continues from the first one's checkpoint, and leaves another."""
    lr_scale = Algorithm.lr_scale
    for last in (4, 5):
        def dying(self, step):
            if step == last:
                raise Killed
            return lr_scale(self, step)

        with monkeypatch.context() as patch, pytest.raises(BaseExceptionGroup):
            patch.setattr(Algorithm, "lr_scale", dying)
            simulate(folder, conf, resume=last == 5)
    return simulate(folder, conf, resume=True)


def continued(folder, conf):
    """Finish a shorter run and train it to the full length. Return None if it records why that would differ."""
    diloco = conf["algorithm"].get("diloco", {}) if isinstance(conf["algorithm"], dict) else {}
    [end] = events(simulate(folder, conf | {f"{registry.unit(conf)}s": 3 * diloco.get("local_steps", 1)}), "end")
    if "length_dependence" in end:
        assert conf.get("schedule") == "cosine" or diloco["delay"], end
        return None
    return simulate(folder, conf, resume=True)


def placed(folder, conf):
    workers, servers = (-(-count * 2 // 3) for count in (conf["num_workers"], conf.get("num_servers", 1)))
    run_dir = forked.follow(write_spec(folder, "placed", conf, workers, ps_ip=[f"localhost:{servers}"]))
    assert not events(run_dir, "gone")
    return run_dir


@pytest.mark.parametrize("family", [pytest.param(name, marks=[pytest.mark.quick] * (name in ONE_PER_FAMILY)) for name in (*FAMILIES, "quorum")])
def test_resuming_training_longer_and_placement_change_no_bit(family, tmp_path, monkeypatch):
    conf = COMMON | FAMILIES.get(family, QUORUM)
    simulated = conf | {"checkpoint_interval": 2, "devices": "lognormal"}
    whole = simulate(tmp_path / "whole", simulated)
    expected = trajectory(whole)
    assert len(expected["losses"]) == (conf.get("steps") or conf["rounds"])
    assert len({each[-2:] for each in expected["evaluations"]}) == len(expected["evaluations"]), "nothing was learned"

    assert result(killed_twice(tmp_path / "killed", simulated, monkeypatch)) == result(whole)
    if longer := continued(tmp_path / "longer", simulated):
        assert result(longer) == result(whole)
    if family != "quorum":
        assert trajectory(placed(tmp_path, conf)) == expected


@pytest.mark.parametrize("family", ["parameter_server", "d_psgd_adapt_first", "fedavg"])
def test_placement_changes_no_bit_of_nodes_that_are_computed_together(family: str, tmp_path: Path) -> None:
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
def test_placement_changes_no_bit_of_a_large_model(algorithm: str, workers: int, more: dict[str, str], tmp_path: Path) -> None:
    conf = {**COMMON, **LARGE, "algorithm": algorithm, "num_workers": workers, **more}
    expected = trajectory(forked.follow(write_spec(tmp_path, "a", conf, 0), simulate=True))
    assert len({bits for *_, bits in expected["evaluations"]}) == 2, "nothing was learned"
    assert trajectory(forked.follow(write_spec(tmp_path, "b", conf, 2))) == expected


@pytest.mark.usefixtures("cold")
def test_a_submit_changes_no_bit(tmp_path: Path) -> None:
    """With agents, and processes that import everything themselves."""
    conf = {**COMMON, **FAMILIES["parameter_server"]}
    expected = trajectory(forked.follow(write_spec(tmp_path, "a", conf, 0), simulate=True))
    assert trajectory(follow(write_spec(tmp_path, "b", conf, 0), "--simulate")["run_dir"]) == expected
    assert trajectory(follow(write_spec(tmp_path, "c", conf, 2))["run_dir"]) == expected


def test_another_seed_is_another_trajectory(tmp_path: Path) -> None:
    spec = write_spec(tmp_path, "a", {**COMMON, **FAMILIES["fedavg"]}, 0)
    first, again, other = (forked.follow(spec, f"seed={seed}", simulate=True) for seed in (7, 7, 8))
    assert trajectory(first) == trajectory(again) != trajectory(other)
