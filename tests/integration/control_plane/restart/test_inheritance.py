"""The state that longer runs, forks and replays continue from, in every family."""

import json
import math
from pathlib import Path
from typing import Any

import dp_accounting
import pytest
import yaml

from kuiper import registry
from kuiper.api.in_process.replay import UNKNOWN_CPU, replay
from kuiper.errors import SpecError
from kuiper.optim.local_dp import Gaussian
from tests.support import forked
from tests.support.continuing import result
from tests.support.families import COMMON, FAMILIES
from tests.support.jobs import events, write_spec
from tests.support.simulating import simulate

JOINED = [name for name in FAMILIES if name.startswith(("parameter_server", "all_reduce", "osgp", "relay", "diloco", "scaffold", "byzsgd_median"))]
"""Families with state per node, per edge, per client and per server, and with state that all processes share."""
SMALL = {"dataset": "digits", "model": "softmax", "algorithm": "parameter_server", "num_workers": 2}


def assert_longer_equals_long(folder: Path, conf: dict[str, Any], *lengths: int) -> None:
    key = "rounds" if "rounds" in conf else "steps"
    for length in lengths:
        simulate(folder / "longer", conf | {key: length}, resume=length != lengths[0])
    assert result(folder / "longer") == result(simulate(folder / "long", conf | {key: lengths[-1]}))


TORCH = "torch.optim.lr_scheduler."
SCHEDULES = {name: name for name in registry.table("schedule")} | {
    "multistep": {"multistep": {"milestones": [2]}},
    "fixed cosine": {"_target_": f"{TORCH}CosineAnnealingLR", "T_max": 20},
    "one cycle": {"_target_": f"{TORCH}OneCycleLR", "max_lr": 0.1, "total_steps": 4, "cycle_momentum": False},
}


@pytest.mark.parametrize("name", SCHEDULES)
def test_a_run_records_whether_its_schedule_depends_on_the_length(name: str, tmp_path: Path) -> None:
    conf = SMALL | {"schedule": SCHEDULES[name], "checkpoint_interval": 10, "steps": 3}
    [end] = events(simulate(tmp_path / "short", conf), "end")
    [last, *_] = events(simulate(tmp_path / "long", conf | {"steps": 4, "eval_interval": 3}), "evaluation")[1:]
    assert ("length_dependence" in end) == (last["digest"] != events(tmp_path / "short", "evaluation")[-1]["digest"])


def test_the_best_model_and_the_budgets_ignore_the_evaluation_at_an_earlier_end(tmp_path: Path) -> None:
    # The accuracy rises until step 3. Then the learning rate jumps, and no later model is as good as the initial one.
    schedule = {"multistep": {"milestones": [3], "factor": 300}}
    conf = SMALL | {"schedule": schedule, "checkpoint_interval": 10, "eval_interval": 2, "save_model": "best"}
    conf |= {"optimizer": {"sgd": {"lr": 1.0}}, "batch_size": 256}
    assert_longer_equals_long(tmp_path / "best", conf, 3, 5, 6)
    assert yaml.safe_load((tmp_path / "best/long/ps/model.json").read_text())["step"] == 2
    clocks = [step["clock"] for step in events(tmp_path / "best" / "long", "step")]
    assert_longer_equals_long(tmp_path / "budget", conf | {"eval_at_time": [(clocks[2] + clocks[3]) / 2]}, 3, 5, 6)
    assert [each["step"] for each in events(tmp_path / "budget" / "long", "evaluation")] == [0, 2, 3, 4, 6]


@pytest.mark.parametrize("name", JOINED)
def test_a_replay_joins_the_checkpoints_of_real_processes(name: str, tmp_path: Path) -> None:
    conf = COMMON | FAMILIES[name]
    algorithm = conf["algorithm"] if isinstance(conf["algorithm"], dict) else {}
    interval = algorithm.get("diloco", {}).get("local_steps", 3)
    servers = {"ps_ip": ["localhost:2"]} if "num_servers" in conf else {}
    spec = write_spec(tmp_path, "job", conf | {"checkpoint_interval": interval, "security": "none"}, 2, **servers)
    run_dir = forked.follow(spec)
    before = {path: path.read_bytes() for path in run_dir.rglob("*") if path.is_file()}
    replayed = replay(run_dir, min(7, conf.get("rounds", 7)))
    assert replayed.first > 0 and replayed.difference is None and replayed.equal, replayed
    assert before == {path: path.read_bytes() for path in run_dir.rglob("*") if path.is_file()}


def fresh_state(run_dir: Path) -> list[str]:
    return [f"{event['of']}: {name}" for event in events(run_dir, "not_inherited") for name in event["state"]]


MOMENTA = SMALL | {"optimizer": {"sgd": {"lr": 0.1, "momentum": 0.9}}, "worker_momentum": 0.5, "aggregator": "average"}
PEERS = SMALL | {"algorithm": "gradient_tracking", "num_workers": 4, "topology": "ring"}
FEDERATED = SMALL | {"num_workers": 8, "checkpoint_interval": 2, "rounds": 4}
FEDERATED["algorithm"] = {"fedavg": {"clients_per_round": 4, "overcommit": 1, "local_steps": 1, "weighting": "uniform"}}


@pytest.mark.parametrize(
    ("conf", "change", "fresh"),
    [
        (MOMENTA, {"optimizer": {"sgd": {"lr": 0.01, "momentum": 0.9}}}, []),
        (MOMENTA, {"optimizer": {"rmsprop": {"momentum": 0.9}}}, ["server: momentum", "server: square"]),
        (MOMENTA, {"num_workers": 3}, ["nodes: momentum", "server: momentum"]),
        (PEERS, {"topology": "complete"}, ["nodes: each node's own model", "nodes: gradient", "nodes: tracker"]),
        (PEERS | {"algorithm": "d_psgd"}, {"topology": "complete"}, []),
    ],
)
def test_a_fork_names_the_state_of_changed_settings(conf: Any, change: Any, fresh: list[str], tmp_path: Path) -> None:
    parent = simulate(tmp_path / "parent", conf | {"steps": 2, "checkpoint_interval": 2})
    assert sorted(fresh_state(simulate(tmp_path / "fork", conf | change | {"steps": 3}, parent=parent))) == fresh


@pytest.mark.parametrize("change", [{"optimizer": "adam"}, {"algorithm": "all_reduce"}, {"algorithm": "choco", "compressor": "none"}])
def test_fresh_state_derives_from_the_parents_model(change: dict[str, Any], tmp_path: Path) -> None:
    """With a learning rate of almost 0, the fork must keep the model that it has inherited."""
    parent = simulate(tmp_path / "parent", SMALL | {"steps": 4, "checkpoint_interval": 4, "optimizer.lr": 1.0})
    fork = simulate(tmp_path / "fork", SMALL | change | {"steps": 6, "optimizer.lr": 1e-12}, parent=parent)
    first, inherited, last = (each["loss"] for each in events(fork, "evaluation"))
    assert last == pytest.approx(inherited, rel=1e-5) and inherited != pytest.approx(first, rel=1e-2)


def last_epsilon(run_dir: Path) -> float:
    last = events(run_dir, "step")[-1]
    return float(last["epsilon"] or last["non_finite"]["epsilon"])


def composed_epsilon(*releases: tuple[float, int]) -> float:
    accountant = dp_accounting.rdp.RdpAccountant()
    for noise, rounds in releases:
        accountant.compose(dp_accounting.PoissonSampledDpEvent(0.5, dp_accounting.GaussianDpEvent(noise)), rounds)
    return float(accountant.get_epsilon(1e-5))


@pytest.mark.parametrize("randomness", ["seed", "system"])
def test_a_fork_composes_its_central_epsilon_with_all_that_its_ancestors_released(randomness: str, tmp_path: Path) -> None:
    def private(rounds: int, **given: float) -> dict[str, Any]:
        return FEDERATED | {"rounds": rounds, "central_dp": {"gaussian": {"randomness": randomness, **given}}}

    parent = simulate(tmp_path / "parent", private(4, noise=2))
    child = simulate(tmp_path / "child", private(5, noise=1), parent=parent, from_step=2)
    assert last_epsilon(child) == pytest.approx(composed_epsilon((2, 4), (1, 3)))
    grandchild = simulate(tmp_path / "grandchild", private(7, noise=3), parent=child)
    assert last_epsilon(grandchild) == pytest.approx(composed_epsilon((2, 4), (1, 3), (3, 2)))
    simulate(grandchild, private(8, noise=3), resume=True, parent=child)
    assert last_epsilon(grandchild) == pytest.approx(composed_epsilon((2, 4), (1, 3), (3, 3)))
    with pytest.raises(SpecError, match="the parent has spent"):
        simulate(tmp_path / "spent", private(6, epsilon=1), parent=parent)
    if randomness == "seed":
        budgeted = simulate(tmp_path / "budgeted", private(6, epsilon=5), parent=parent)
        assert 4.99 < composed_epsilon((2, 4), (events(budgeted, "step")[-1]["noise_multiplier"], 2)) <= 5
        assert "central_dp" in events(budgeted, "end")[0]["length_dependence"]
        public = simulate(tmp_path / "public", FEDERATED)
        assert last_epsilon(simulate(tmp_path / "late", private(6, noise=1), parent=public)) == math.inf


@pytest.mark.quick
def test_a_fork_composes_its_local_epsilon(tmp_path: Path) -> None:
    everyone = FEDERATED | {"num_workers": 4}
    parent = simulate(tmp_path / "parent", everyone | {"local_dp": {"gaussian": {"noise": 8}}})
    private = everyone | {"rounds": 5, "local_dp": {"gaussian": {"noise": 4}}}
    # Four rounds with twice the noise cost as much as one.
    assert last_epsilon(simulate(tmp_path / "child", private, parent=parent, from_step=2)) == pytest.approx(Gaussian(noise=4).epsilon(4))
    unprotected = simulate(tmp_path / "unprotected", everyone | {"rounds": 5}, parent=parent)
    assert not [step for step in events(unprotected, "step") if "epsilon" in step]
    public = simulate(tmp_path / "public", everyone)
    assert last_epsilon(simulate(tmp_path / "late", private, parent=public)) == math.inf


PLATEAU = {"_target_": f"{TORCH}ReduceLROnPlateau", "patience": 0, "threshold": 0.9}


@pytest.mark.parametrize("ending", [{"schedule": PLATEAU}, {"stop_at": {"top_1": 0}}, {"patience": 2}])
def test_decisions_on_results_do_not_see_the_earlier_end(ending: dict[str, Any], tmp_path: Path) -> None:
    assert_longer_equals_long(tmp_path, SMALL | ending | {"validation": 0.2, "eval_interval": 2, "checkpoint_interval": 9}, 3, 7)


def test_a_fork_goes_on_where_a_result_ended_its_parent(tmp_path: Path) -> None:
    conf = SMALL | {"steps": 6, "eval_interval": 2, "checkpoint_interval": 9}
    parent = simulate(tmp_path / "parent", conf | {"stop_at": {"top_1": 0}})
    assert result(simulate(tmp_path / "fork", conf, parent=parent)) == result(simulate(tmp_path / "whole", conf))


def test_a_replay_says_when_equal_results_cannot_be_expected(tmp_path: Path) -> None:
    simulate(tmp_path, SMALL | {"steps": 1, "num_workers": 3, "f": 1, "quorum": 2, "clock": "wall"})
    (tmp_path / "ps" / "environment.json").write_text('{"device": "cuda:A100"}')
    (tmp_path / "code.json").write_text('{"files": {"kuiper/run.py": "0"}}')
    (tmp_path / "ps" / "code.json").write_text('{"files": ["kuiper/run.py"]}')
    caveats = "\n".join(replay(tmp_path, 0).caveats)
    assert all(word in caveats for word in ("another CPU", "a GPU", "the wall clock", "other code (kuiper/run.py)"))


@pytest.mark.skipif(not Path("/proc/cpuinfo").exists(), reason="only Linux reports the kind of CPU")
def test_a_replay_tells_cpus_apart_by_their_kind(tmp_path: Path) -> None:
    simulate(tmp_path, SMALL | {"steps": 1, "devices": "lognormal", "clock": "virtual"})
    path, metrics = tmp_path / "environment.json", tmp_path / "ps" / "metrics.jsonl"
    recorded, told = json.loads(path.read_text()), []
    kind = recorded.pop("cpu_kind")

    def replayed(**changes: Any) -> Any:
        path.write_text(json.dumps(recorded | changes))
        return replay(tmp_path, 0, tell=told.append)

    assert replayed(cpu_kind=kind).caveats == replayed(cpu_kind=kind, cpu="another name").caveats == []
    unknown = replayed()
    assert (unknown.difference, unknown.caveats, unknown.details()) == (None, [UNKNOWN_CPU], [])
    assert not any("CPU" in line for line in told)

    clock = events(tmp_path, "evaluation")[-1]["clock"]  # With AVX-512, NumPy draws speeds that differ in the last bit.
    metrics.write_text(metrics.read_text().replace(repr(clock), repr(math.nextafter(clock, 0))))
    unknown = replayed()
    assert unknown.difference["key"] == "clock" and "possibly ran on another CPU" in unknown.details()[-1]
    [caveat] = replayed(cpu_kind=kind | {"instructions": kind["instructions"] + " avx1024"}).caveats
    assert "another CPU" in caveat and "avx1024" in caveat and "possibly" not in caveat
