"""Runs measure their conditions, and comparisons show the differences. Expected values are calculated by hand."""

import inspect
import itertools
import json
import re

import numpy as np
import pytest
import torch
from torch.nn import functional as F

import kuiper
from kuiper import registry
from kuiper.algorithms.federated import FedAvg
from kuiper.algorithms.gossip import DPSGD
from kuiper.analysis.runs import load_runs
from kuiper.analysis.study import Runs, compared
from kuiper.analysis.tables import text
from kuiper.cli.check import check
from kuiper.config.compose import compose
from kuiper.config.load import load
from tests.support import forked
from tests.support.commands import called
from tests.support.jobs import events, write_spec
from tests.support.simulating import simulate

ALLOW = [__name__, "torch.optim"]
BASE = {"num_workers": 3, "batch_size": 8, "model": "softmax", "dataset": {"synthetic": {"samples": 96, "test_samples": 16}},
        "clock": "virtual", "self_check": False}
"""Each node holds 32 samples, or four batches."""
SHIFTS = itertools.count()


def federated(name="fedavg", **options):
    return {"algorithm": {name: {"clients_per_round": 2, "overcommit": 1, **options}}, "rounds": 2}


EPOCH = federated(local_epochs=1)
PEERS = {"algorithm": {"d_psgd": {"local_steps": 4}}, "topology": "ring", "steps": 2}
DILOCO = {"algorithm": {"diloco": {"local_steps": 4}}, "steps": 8}
MOMENTUM = {"optimizer": {"sgd": {"lr": 0.1, "momentum": 0.9}}}
RESETTING = PEERS | {"algorithm": {"d_psgd": {"local_steps": 4, "momentum": "reset"}}}


def own(function, key="local_update", **arguments):
    return {key: {"_target_": f"{__name__}.{function}", **arguments}}


def loop(model, batches, optimizer, passes=1):
    for x, y in (batch for _ in range(passes) for batch in batches):
        optimizer.zero_grad()
        (loss := F.cross_entropy(model(x), y)).backward()
        optimizer.step()
    return loss.item()


def loader(model, batches, optimizer, local_data, size=8):
    loop(model, torch.utils.data.DataLoader(local_data, size), optimizer)


def looking(model, batches, optimizer):
    assert torch.cat([y for _, y in batches]).bincount().any()
    loop(model, batches, optimizer)


def cached(model, batches, optimizer):
    loop(model, list(batches), optimizer, 3)


def varying(model, batches, node, step):
    loop(model, batches, torch.optim.AdamW(model.parameters(), 0.01 / step, weight_decay=0.5), 1 + node)


def with_momentum(model, batches):
    loop(model, batches, torch.optim.SGD(model.parameters(), 0.1, momentum=0.9))


class OwnSGD(torch.optim.SGD):
    pass


def with_own_class(model, batches):
    loop(model, batches, OwnSGD(model.parameters(), 0.1))


def carrying(model, batches, state, kind="SGD", keeps=True, zeroes=False):
    optimizer = getattr(torch.optim, kind)(model.parameters(), 0.1, **{"momentum": 0.9} if kind == "SGD" else {})
    if state and keeps:
        optimizer.load_state_dict(state["optimizer"])
    for each in optimizer.state.values() if zeroes else ():
        each["momentum_buffer"].zero_()
    loop(model, batches, optimizer)
    state["optimizer"] = optimizer.state_dict()


def in_turn(model, batches):
    weight, bias = model.parameters()
    loop(model, batches, torch.optim.Adam([bias]), 2)
    loop(model, batches, torch.optim.SGD([weight], 0.3))


def losses(model, batches):
    return sum(F.cross_entropy(model(x), y) for x, y in batches)


def scoring(model, batches, optimizer, step, since=1):
    if step >= since:
        losses(model.eval(), batches)
    loop(model.train(), batches, optimizer)
    if step >= since:
        losses(model.eval(), batches)


def scoring_loader(model, batches, optimizer, local_data):
    scoring(model, torch.utils.data.DataLoader(local_data, 8), optimizer, 1)


def two_gradients(model, batches, optimizer, local_data):
    losses(model, batches := torch.utils.data.DataLoader(local_data, 8))
    for batch in batches:
        losses(model, [batch]).backward()
        loop(model, [batch], optimizer)


def summed(model, batches, optimizer):
    losses(model, batches).backward()
    optimizer.step()


def by_hand(model, batches):
    for batch in batches:
        for each, gradient in zip(model.parameters(), torch.autograd.grad(losses(model, [batch]), [*model.parameters()]), strict=True):
            each.data -= 0.1 * gradient


def peer(model, neighbours, local_data, passes=3):
    losses(model, batches := torch.utils.data.DataLoader(local_data, 8))
    if passes:
        loop(model, batches, torch.optim.SGD(model.parameters(), 0.1), passes)


def server(model, clients, passes=5, steps=True):
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    for index in range(passes + 1):
        loss = next(model.parameters()).square().mean()
        if index:
            loss.backward()
        if steps:
            optimizer.step()


def few(model, batches):
    x, y = next(iter(batches))
    return {"top_1": 100 * (model(x[:5]).argmax(1) == y[:5]).float().mean()}


def unseeded(labels, nodes, rng):
    return np.array_split(np.roll(np.arange(len(labels)), next(SHIFTS)), nodes)


class Twice(FedAvg):
    def train(self, row, nodes, step, own, **terms):
        super().train(row, nodes, step, own, **terms)
        return super().train(row, nodes, step, own, **terms)


class Keeping(FedAvg):
    keeps_optimizer_state = True


class TwoSteps(DPSGD):
    async def step(self, block, x, state):
        return await block.mixed(block.descended(block.descended(x))), state


def spec(folder, conf, processes=0, **keys):
    (groups := folder / "groups/algorithm").mkdir(parents=True, exist_ok=True)
    for name, parent in (("Twice", "fedavg"), ("Keeping", "fedavg"), ("TwoSteps", "d_psgd")):
        (groups / f"{name.lower()}.yaml").write_text(f"defaults: [{parent}, _self_]\n_target_: {__name__}.{name}\n")
    return write_spec(folder, "job", BASE | conf, processes, allow=ALLOW, **keys)


def run(folder, conf, **options):
    return simulate(folder, spec=spec(folder, conf), **options)


def conditions(folder):
    return load_runs([folder])[0].conditions


@pytest.mark.parametrize("conf, expected", [
    (EPOCH, {"nodes": 2, "samples": 32, "steps": 4, "epochs": 1, "batch_size": 8, "weighting": "samples", "rounds": 2, "optimizer": "SGD",
             "lr": 0.1, "last_lr": 0.1, "momentum": 0, "median": 32, "scored_samples": 16, "scored_on": "common", "private": 0, "frozen": 0}),
    (federated("ditto", local_epochs=1) | {"client_holdout": 0.25}, {"epochs": 2, "steps": 6, "scored_samples": 24, "scored_on": "held_out"}),
    (federated("fednova", local_steps=3), {"steps": 3}), (federated("feddyn", local_epochs=2), {"steps": 8, "weighting": "uniform"}),
    (federated("twice", local_steps=3), {"steps": 6, "samples": 48, "lr": 0.1}),
    (PEERS | {"algorithm": "twosteps"}, {"steps": 2, "samples": 16, "optimizer": "SGD"}),
    (PEERS | own("varying"), {"nodes": 3, "epochs": 2, "optimizer": "AdamW", "momentum": 0.9, "weight_decay": 0.5, "lr": 0.01, "last_lr": 0.005}),
    (DILOCO, {"steps": 4, "rounds": 2, "optimizer": "AdamW", "weight_decay": 0.01}),
    (EPOCH | own("loader", size=16), {"samples": 32, "steps": 2, "batch_size": 16}),
    (EPOCH | own("cached"), {"samples": None, "epochs": None, "steps": 12}),
    (PEERS | own("peer", "peer_update") | {"self_check": True, "steps": 4}, {"samples": 128, "steps": 16}),
    (PEERS | own("peer", "peer_update") | own("loop"), {"samples": 128, "steps": 16}),
    (PEERS | own("peer", "peer_update", passes=0) | {"algorithm": "d_psgd"}, {"samples": 8, "steps": 1}),
    (EPOCH | own("scoring", since=2), {"samples": 32}), (EPOCH | own("scoring", since=3) | {"rounds": 3}, {"samples": None, "steps": 4}),
    (EPOCH | own("summed"), {"samples": 32, "steps": 1}), (EPOCH | own("by_hand"), {"samples": 32, "steps": None}),
    (EPOCH | own("server", "server_update") | {"self_check": True}, {"server_steps": 5, "steps": 4}),
    (EPOCH | own("server", "server_update", passes=0), {"server_steps": 0}),
    (EPOCH | own("server", "server_update", steps=False), {"server_steps": None}),
    (EPOCH | own("few", "evaluate"), {"scored_samples": None}), (EPOCH | own("two_gradients"), {"samples": None, "steps": 4}),
    (EPOCH | own("in_turn"), {"epochs": 3, "batch_size": 8, "optimizer": "SGD", "lr": 0.3}),
    ({"algorithm": "all_reduce", "steps": 2, "optimizer": {"_target_": "torch.optim.RAdam", "lr": 0.2},
      "schedule": {"_target_": "torch.optim.lr_scheduler.ExponentialLR", "gamma": 0.5}}, {"nodes": 3, "optimizer": "RAdam", "lr": 0.2, "last_lr": 0.1}),
    ({"algorithm": "parameter_server", "steps": 2, "num_byzantine": 1, "attack": "sign_flip"}, {"nodes": 2, "samples": 8, "epochs": 0.25}),
    ({"algorithm": "byzsgd", "steps": 2}, {"nodes": 3, "steps": 1}),
])
def test_a_run_measures_what_it_did(tmp_path, conf, expected):
    found = conditions(run(tmp_path, conf))
    assert {name: found[name] for name in expected} == expected


@pytest.mark.parametrize("step", [{}, own("loop")], ids=["built-in", "local_update"])
def test_a_stale_update_has_the_rate_of_the_round_in_which_it_began(tmp_path, step):
    conf = {"algorithm": {"fedbuff": {"buffer": 2, "concurrency": 3, "local_steps": 1}}, "rounds": 4,
            "schedule": {"_target_": "torch.optim.lr_scheduler.ExponentialLR", "gamma": 0.5}}
    steps = events(run(tmp_path, conf | step), "step")
    ages = [each["staleness"] for each in steps]
    assert any(map(any, ages))
    expected = [np.mean([0.1 * 0.5 ** (before - age) for age in own_ages]) for before, own_ages in enumerate(ages)]
    assert [each["conditions"].get("lr", 0.1) for each in steps] == pytest.approx(expected)


@pytest.mark.parametrize("conf, expected", [
    (EPOCH, "reset"), (EPOCH | own("loop"), "reset"), (federated("twice"), "reset"), (EPOCH | own("carrying"), "kept"),
    (federated("keeping"), "kept"), (federated("keeping") | own("loop"), "kept"), (federated("keeping") | own("with_momentum"), "reset"),
    (EPOCH | own("carrying", zeroes=True), "reset"), (EPOCH | own("carrying", kind="Adagrad"), "kept"),
    (EPOCH | own("carrying", kind="Adagrad", keeps=False), "reset"), (EPOCH | own("by_hand"), None),
    (PEERS, "kept"), (PEERS | own("loop"), "kept"), (PEERS | own("with_momentum"), "reset"), (PEERS | {"steps": 1}, None),
    (RESETTING, "reset"), (RESETTING | own("loop"), "reset"), (RESETTING | own("peer", "peer_update", passes=0), "reset"),
    (DILOCO, "kept"), (DILOCO | own("loop"), "kept"), (PEERS | {"optimizer": {"_target_": "torch.optim.RAdam", "lr": 0.1}}, "kept"),
    (PEERS | {"optimizer": "sgd"}, "none"), (PEERS | {"optimizer": "sgd"} | own("loop"), "none"),
])
def test_a_run_measures_whether_the_optimizers_state_lasts(tmp_path, conf, expected):
    assert conditions(run(tmp_path, MOMENTUM | conf))["optimizer_state"] == expected


@pytest.mark.parametrize("conf", [EPOCH | own("carrying"), EPOCH | own("varying"), PEERS | own("varying"), DILOCO | own("loader"), federated("twice", local_epochs=1),
                                  PEERS | own("peer", "peer_update") | {"model": "mlp"}, EPOCH | own("scoring") | own("server", "server_update")])
def test_every_route_has_the_same_conditions(tmp_path, conf):
    half = conf.get("rounds", conf.get("steps")) // 2
    conf = conf | {"partition": "dirichlet", "checkpoint_interval": half, "eval_interval": half}
    expected = conditions(run(tmp_path / "alone", conf))
    assert conditions(run(tmp_path / "pool", conf | {"pool": 2})) == expected
    run(tmp_path / "paused", conf, pause_at=half)
    assert conditions(run(tmp_path / "paused", conf, resume=True)) == expected
    traffic = {"bytes_in": 0, "bytes_out": 0}  # Real processes share messages.
    assert conditions(forked.follow(spec(tmp_path, conf | {"clock": "wall"}, 2))) | traffic == expected | traffic


def test_measuring_adds_no_traffic_to_real_processes(tmp_path):
    both = (forked.follow(spec(tmp_path / name, DILOCO | {"clock": "wall"} | more, 1)) for name, more in (("a", {}), ("b", own("loop"))))
    assert len({sum(step["bytes_in"] for step in events(folder, "step")) for folder in both}) == 1


@pytest.mark.parametrize("shared, other, column, code, words", [
    (EPOCH, own("loop"), None, None, ""), (EPOCH, own("looking"), None, None, ""), (EPOCH, own("loader"), None, None, ""),
    (EPOCH | {"batch_size": 24}, own("loader", size=24), "local samples", None, ""),
    (EPOCH, federated("fedprox", local_epochs=3), "local epochs", None, ""),
    (EPOCH | {"client_holdout": 0.25}, federated("ditto", local_epochs=1), "local epochs", None, ""),
    (EPOCH, own("loop") | {"optimizer": "adam"}, "optimizer", None, ""), (EPOCH, {"validation": 0.1}, "split", None, ""),
    (federated(), federated("fednova"), None, None, ""),
    (EPOCH, own("loop", passes=5), "local epochs", "different work", "algorithm.local_epochs: 5"),
    (EPOCH, own("scoring"), None, None, ""), (EPOCH, own("scoring_loader"), None, None, ""),
    (EPOCH, own("server", "server_update"), "server training steps", None, ""), (EPOCH, own("few", "evaluate"), "scored set", None, ""),
    (PEERS, own("peer", "peer_update"), "local steps", "different work", "algorithm.local_steps: 16"),
    (EPOCH | {"clock": "wall"}, own("cached"), "local steps", "different work", "algorithm.local_epochs: 3"),
    (EPOCH, own("loader", size=2), "mean batch size", "different work", "batch_size: 2"),
    (EPOCH, own("with_momentum"), "momentum", "different optimizers", "optimizer.momentum: 0.9"),
    (PEERS | MOMENTUM, own("with_momentum"), "optimizer state between rounds", "different optimizers", "algorithm.momentum: reset"),
    (EPOCH | MOMENTUM, own("carrying"), "optimizer state between rounds", "different optimizers", "lasts between rounds"),
    (RESETTING | MOMENTUM, own("with_momentum"), None, None, ""), (PEERS | MOMENTUM, own("loop"), None, None, ""),
    (PEERS | MOMENTUM, RESETTING | own("loop"), "optimizer state between rounds", None, ""),
    ({"algorithm": "parameter_server", "steps": 2}, {"worker_momentum": 0.9}, "worker momentum", None, ""),
    (federated() | {"partition": "dirichlet"}, federated("scaffold"), "weighting", "different weighting", "algorithm.weighting: samples"),
    (EPOCH | {"selector": "oort"}, own("loop"), "utility", "different utilities", "local_update"),
    (EPOCH | {"partition": {"_target_": f"{__name__}.unseeded"}}, own("loop"), "split", "different samples", "partition"),
])
def test_a_difference_has_a_column_and_a_note_unless_it_is_meant(tmp_path, shared, other, column, code, words):
    runs = compared(load_runs([run(tmp_path / "a", shared), run(tmp_path / "b", shared | other)]))
    table = kuiper.table(runs, value="setup")
    assert column in [*table.column_values, *table.rows.split(",")] if column else not table.column_values
    assert not set(table.column_values) & set(table.rows.split(","))
    notes = [note for note in table.notes if note.code != "other"]
    assert [note.code for note in notes] == ([code] if code else [])
    assert all(words in text(table, "md") and note in kuiper.table(runs).notes for note in notes)
    assert len(table.caption.split()) <= 40
    typeset = [line for line in text(table, "latex").splitlines() if not line.startswith("%")]
    assert not re.search(r"\b([Ww]rite|[Uu]se|For equal) ", "".join(typeset))


def test_an_own_optimizer_class_gets_no_remedy(tmp_path):
    methods = {"plain": {}, "class": own("with_own_class")}
    notes = {note.code: note for note in kuiper.table(compared(load_runs([run(tmp_path / name, EPOCH | each) for name, each in methods.items()]))).notes}
    assert "OwnSGD" in notes["different optimizers"].fact and not notes["different optimizers"].advice


def test_a_setup_repeats_no_axis_and_shares_what_differs_only_by_sampling(tmp_path):
    shared = federated(local_steps=4) | {"partition": {"dirichlet": {"alpha": 5}}}
    runs = compared(load_runs([run(tmp_path / str(rounds), shared | {"rounds": rounds}) for rounds in (7, 11)]))
    table = kuiper.table(runs, value="setup")
    first, second = (row["epochs"] for row in table.records())
    assert first != second == pytest.approx(first, rel=0.05) and not table.column_values
    listed = dict(map(str.strip, line.split("|")[1:3]) for line in text(table, "md").splitlines() if line.startswith("|"))
    assert [listed[name] for name in ("dataset", "model", "partition")] == ["synthetic", "softmax", "dirichlet (alpha = 5)"]
    assert "rounds" not in listed and float(listed["local epochs"]) == pytest.approx((first + second) / 2, abs=0.005)


@pytest.mark.parametrize("seeds", [[1], [1, 2]])
def test_follow_gives_a_note_once_also_if_the_baseline_is_reused(tmp_path, monkeypatch, capsys, seeds):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "mine.py").write_text(f"from torch.nn import functional as F\n{inspect.getsource(loop)}")
    methods = [None, {"_target_": "mine.loop", "passes": 5}]
    for count in (1, 2):
        path = write_spec(tmp_path, "job", BASE | EPOCH, 0, allow=["mine"], study={"grid": {"local_update": methods[:count], "seed": seeds}})
        assert called(monkeypatch, "submit", str(path), "--simulate", "--follow") == 0
        assert capsys.readouterr().err.count("5 epochs") == count - 1


def test_a_setup_without_differences_lists_the_shared_conditions_with_the_workers_momentum(tmp_path):
    shared = {"algorithm": "parameter_server", "steps": 2, "worker_momentum": 0.9}
    runs = compared(load_runs([run(tmp_path / name, shared | {"aggregator": name}) for name in ("average", "median")]))
    table = kuiper.table(runs, value="setup")
    listed = dict(map(str.strip, line.split("|")[1:3]) for line in text(table, "md").splitlines() if line.startswith("|"))
    assert (listed["worker momentum"], listed["optimizer momentum"], listed["nodes"]) == ("0.9 (damped)", "0", "3")
    assert "momentum" not in listed and table.row_values == ["average", "median"] and "0.9 (damped)" in text(table, "latex")


def test_the_samples_held_range_over_all_seeds(tmp_path):
    runs = load_runs([run(tmp_path / str(seed), EPOCH | {"partition": "dirichlet", "seed": seed}) for seed in (1, 2)])
    low, high = ({each.conditions[name] for each in runs} for name in ("smallest", "largest"))
    shown = text(kuiper.table(compared(runs), value="setup"), "md")
    assert len(low | high) > 2 and f"({min(low)} to {max(high)})" in shown and "median (range)" in shown


@pytest.mark.parametrize("baseline, grid, warns", [([None], {}, False), ([], {}, True), ([None], {"optimizer.lr": [0.1, 0.2]}, True)])
def test_an_own_optimizer_beside_a_baseline_draws_no_warning(tmp_path, capsys, baseline, grid, warns):
    (tmp_path / "own_sgd.py").write_text(inspect.getsource(with_momentum))
    study = {"grid": {"local_update": [*baseline, {"_target_": "own_sgd.with_momentum"}], "seed": [1, 2]} | grid}
    assert check(write_spec(tmp_path, "job", BASE | EPOCH | {"optimizer": "sgd"}, 0, allow=["own_sgd"], study=study), simulate=True) == 0
    assert ("warning: optimizer" in capsys.readouterr().err) == warns


def test_a_tuned_method_shows_its_candidates(tmp_path):
    rates = [("fedavg", 0.1), ("fedprox", 0.1), ("fedprox", 0.2)]
    runs = load_runs([run(tmp_path / f"{name}{lr}", federated(name) | {"optimizer.lr": lr}) for name, lr in rates])
    tuned = Runs(runs, [{"algorithm": name, "optimizer.lr": str(lr)} for name, lr in rates], {"over": "optimizer.lr", "by": "top_1"})
    assert [row["candidates"] for row in kuiper.table(tuned, value="setup").records()] == [1, 2]


def test_the_conditions_of_an_older_run_are_unknown(tmp_path):
    old, new = run(tmp_path / "old", EPOCH | own("loop", passes=5)), run(tmp_path / "new", EPOCH)
    lines = map(json.loads, (path := old / "ps/metrics.jsonl").read_text().splitlines())
    path.write_text("".join(json.dumps({key: line[key] for key in line if key != "conditions"}) + "\n" for line in lines))
    table = kuiper.table(compared(load_runs([old, new])), value="setup")
    assert set(conditions(old).values()) == {None} and [note.code for note in table.notes if note.code != "other"] == []
    assert [row["epochs"] for row in table.records()] == [None, 1]
    measured = run(tmp_path / "measured", EPOCH | own("loop", passes=5) | {"seed": 7})
    table = kuiper.table(Runs(load_runs([old, measured]), [{"seed": "1"}, {"seed": "7"}]), value="setup")
    assert [row["epochs"] for row in table.records()] == [5] and "2 (1 measured)" in text(table, "md")


@pytest.mark.parametrize("name", [name for name, each in registry.table("algorithm").items() if each.get("_cohort_")])
def test_every_federated_algorithm_takes_steps_and_epochs(tmp_path, name):
    path = write_spec(tmp_path, "job", BASE | {"algorithm": name, "num_workers": 20, "rounds": 1, "client_holdout": 0.25}, 0)
    steps, epochs = (compose(load(path, [f"algorithm.local_{key}=3"], simulate=True), True)["conf"]["algorithm"] for key in ("steps", "epochs"))
    assert (steps["local_steps"], steps["local_epochs"], epochs["local_epochs"]) == (3, None, 3)


@pytest.mark.parametrize("grid, differs", [
    ({}, False), ({"algorithm.local_epochs": [1]}, False),
    ({"algorithm": [{"fedavg": {"local_steps": 20}}, {"fednova": {"local_epochs": 1}}]}, True),
])
def test_check_shows_unequal_work_without_a_warning(tmp_path, capsys, grid, differs):
    conf = BASE | {"num_workers": 20, "rounds": 1, "dataset": "synthetic", "dataset.samples": 320}
    assert check(write_spec(tmp_path, "job", conf, 0, study={"grid": {"algorithm": ["fedavg", "fednova"]} | grid}), simulate=True) == 0
    out, err = capsys.readouterr()
    assert ("warning" in err, "20 steps" in out and "1 epoch" in out) == (False, differs), err
