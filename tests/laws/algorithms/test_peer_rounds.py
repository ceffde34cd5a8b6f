"""Rounds of peers, `peer_update`, `local_data`, personal scores, and the state of subclasses."""

import inspect
import tempfile
from pathlib import Path

import numpy as np
import pytest
import torch
import yaml
from safetensors.torch import load_file

from kuiper.config.bounds import peer_rounds
from kuiper.config.compose import compose, problems
from kuiper.config.load import load
from kuiper.errors import KuiperError
from kuiper.learner.user_code.local_data import of_node
from kuiper.results.caveats import UNCHECKED, caveats_in
from tests.emulated_gpu import counted, emulated_gpu
from tests.laws import own_peers
from tests.support import forked
from tests.support.building import PartBuilder
from tests.support.jobs import ROOT, events, trajectory, write_spec
from tests.support.node_data import sampled_batches
from tests.support.plain_loop import complete, plain_loop, ring
from tests.support.simulating import simulate, ungrouped

ALLOW = ["tests.laws.own_peers", "examples.dispfl"]
N, LOCAL, STEPS = 5, 3, 4


def own(name, **parameters):
    return {"_target_": f"tests.laws.own_peers.{name}", **parameters}


CONF = {"algorithm": {"d_psgd": {"local_steps": LOCAL}}, "topology": "ring", "num_workers": N, "steps": STEPS, "eval_interval": 2,
        "dataset": "digits", "model": own("net"), "buffers": "aggregate", "batch_size": 8, "optimizer": {"sgd": {"lr": 0.05}}}
FEDERATED = {"topology": None, "steps": None, "rounds": STEPS}
METHODS = {
    "DFedSAM": {"local_update": own("sam"), "optimizer": None},
    "Dis-PFL": {"local_update": own("sparse_train"), "peer_update": own("sparse_mix")},
    "UBAR": {"local_update": own("sgd"), "peer_update": own("ubar"), "topology": "complete", "attack": "sign_flip", "byzantine": [2], "num_byzantine": 1},
}


def merged(changes):
    return {key: value for key, value in (CONF | changes).items() if value is not None}


def run(root, changes, **how):
    folder = how.pop("folder", None) or Path(tempfile.mkdtemp(dir=root))
    with ungrouped():
        return simulate(folder, merged(changes), allow=ALLOW, **how)


def spec(root, changes, processes=0):
    return write_spec(Path(tempfile.mkdtemp(dir=root)), "job", merged(changes), processes, allow=ALLOW)


def weights(run_dir):
    return {name: each for name, each in load_file(run_dir / "ps" / "model.safetensors").items() if each.is_floating_point()}


def expected_weights(root, changes):
    """Return the mean of the honest peers' weights in a plain loop."""
    data = sampled_batches(compose(load(spec(root, changes), simulate=True), True, "run"))
    graph, attackers = complete(N) if changes.get("topology") == "complete" else ring(N), changes.get("byzantine", [])
    plain = plain_loop(own_peers.net, data, {"peer_update": own("average")} | changes, rounds=STEPS, local_steps=LOCAL, lr=0.05,
                       graph=graph, byzantine=attackers, sign_flip=True)
    honest = [peer.weights() for node, peer in enumerate(plain.nodes) if node not in attackers]
    return {name: sum(each[name] for each in honest) / len(honest) for name in honest[0]}


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("name", METHODS)
def test_a_published_method_equals_a_plain_loop(name, tmp_path):
    torch.testing.assert_close(weights(run(tmp_path, METHODS[name])), expected_weights(tmp_path, METHODS[name]), rtol=0, atol=2e-5)


UPLOADS = {"local_update": own("uploading"), "peer_update": own("telling")}
PLACED = {
    **METHODS,
    "uploads, a deadline and an omniscient attack": UPLOADS | {
        "devices": {"uniform": {"ms_per_sample": 1, "kbit_per_s": 1000}}, "deadline": 0.5, "attack": "ipm", "num_byzantine": 1, "topology": "complete"},
    "a changing graph": UPLOADS | {"algorithm": {"d_psgd": {"local_epochs": 0.1, "period": 2, "probability": 0.8}}, "topology": "one_peer_exponential",
                                   "partition": "dirichlet", "devices": "phones", "num_workers": 4},
    "scores with state": {"train_step": own("marking"), "evaluate": own("marks"), "client_holdout": 0.25, "primary_metric": "top_1"},
}


def record(run_dir):
    steps = [{key: value for key, value in each.items() if key == "clock" or key.startswith("train_peer")} for each in events(run_dir, "step")]
    return trajectory(run_dir), steps, [each.get("peers", {}).get("bytes_out") for each in events(run_dir, "evaluation")]


@pytest.mark.parametrize("name", PLACED)
def test_a_pool_processes_and_a_resume_change_no_bit(name, tmp_path):
    changes = PLACED[name] | {"clock": "virtual", "checkpoint_interval": 2, "pool": None}
    expected = record(forked.follow(spec(tmp_path, changes), simulate=True))
    pooled = forked.follow(spec(tmp_path, changes | {"pool": 2}), simulate=True)
    assert record(pooled) == expected and "because" not in (pooled / "ps" / "log").read_text()
    assert record(forked.follow(spec(tmp_path, changes, 2))) == expected
    paused = run(tmp_path, changes, pause_at=2)
    assert record(run(tmp_path, changes, folder=paused, resume=True)) == record(run(tmp_path, changes))


ROUNDS = [{"local_steps": LOCAL}, {"local_epochs": 0.2}]


@pytest.mark.parametrize("length", ROUNDS)
@pytest.mark.parametrize(("name", "changes"), [
    ("d_psgd", {}), ("d_psgd", {"optimizer": "adam"}), ("d_psgd", {"local_update": own("sgd")}), ("d_psgd", {"local_update": own("forgetful"), "optimizer": None}),
    ("d_psgd", {"peer_update": own("average")}), ("robust_gossip", {"aggregator": "average"}),
])
def test_on_the_complete_graph_rounds_are_fedavg(name, changes, length, tmp_path):
    changes = {"partition": "dirichlet", "model": {"mlp": {"hidden": [8], "dropout": 0.2}}, "optimizer": {"sgd": {"lr": 0.05, "momentum": 0.9}}} | changes
    peers = run(tmp_path, changes | {"algorithm": {name: length | {"momentum": "reset"}}, "topology": "complete"})
    fedavg = {"fedavg": length | {"clients_per_round": N, "overcommit": 1, "weighting": "uniform"}}
    torch.testing.assert_close(weights(peers), weights(run(tmp_path, changes | FEDERATED | {"algorithm": fedavg, "peer_update": None})), rtol=0, atol=2e-5)


@pytest.mark.parametrize("name", ["elastic_gossip", "gossiping_sgd", "no_comm"])
def test_a_round_without_an_exchange_is_so_many_steps(name, tmp_path):
    alone = {"topology": None, "model": "mlp", "optimizer": {"sgd": {"lr": 0.05, "momentum": 0.9}}}
    rounds = run(tmp_path, alone | {"algorithm": {name: {"local_steps": LOCAL} | ({} if name == "no_comm" else {"probability": 0})}})
    steps = run(tmp_path, alone | {"algorithm": "no_comm", "steps": LOCAL * STEPS})
    torch.testing.assert_close(weights(rounds), weights(steps), rtol=0, atol=1e-5)
    assert events(rounds, "step")[-1]["clock"] == pytest.approx(events(steps, "step")[-1]["clock"])


def test_two_peers_that_move_half_way_after_a_round_are_fedavg(tmp_path):
    two = {"num_workers": 2, "topology": None, "model": "mlp"}
    fedavg = {"fedavg": {"local_steps": LOCAL, "clients_per_round": 2, "overcommit": 1, "weighting": "uniform"}}
    expected = weights(run(tmp_path, two | FEDERATED | {"algorithm": fedavg}))
    for name in ("elastic_gossip", "gossiping_sgd"):
        torch.testing.assert_close(weights(run(tmp_path, two | {"algorithm": {name: {"local_steps": LOCAL}}})), expected, rtol=0, atol=1e-5)


def test_uploads_are_charged_by_their_bytes(tmp_path):
    steps = events(run(tmp_path, UPLOADS | {"devices": {"uniform": {"ms_per_sample": 0.001, "kbit_per_s": 1000}}}), "step")
    model = 4 * sum(each.numel() for each in own_peers.net().state_dict().values() if each.is_floating_point())
    for step, line in enumerate(steps, 1):
        sizes = [model + 4 * 5000 * ((node + step) % 3) for node in range(N)]
        assert line["bytes_out"] == line["bytes_in"] == pytest.approx(2 * sum(sizes), rel=0.02)
    assert steps[0]["clock"] == pytest.approx(2 * 8 * (model + 40_000) / 1e6, rel=0.02)  # Two edges share a peer's bandwidth.


@pytest.mark.parametrize(("attack", "expected"), [("sign_flip", -2.0), ({"ipm": {"eps": 3}}, -3 * (1 + 5) / 2)])
def test_an_attack_reaches_the_uploads(attack, expected, tmp_path):
    line = events(run(tmp_path, UPLOADS | {"attack": attack, "byzantine": [1], "num_byzantine": 1}), "step")[0]
    assert (line["train_peer_0_from_1"], line["train_peer_0_from_4"]) == (expected, 5.0)


def test_on_nan_judges_uploads(tmp_path):
    changes = {"local_update": own("nan_upload"), "peer_update": own("telling")}
    line = events(run(tmp_path, changes | {"on_nan": "drop"}), "step")[0]
    assert "train_peer_0_from_4" in line and "train_peer_0_from_1" not in line
    with pytest.raises(KuiperError, match=r"nodes \[1\]"):
        run(tmp_path, changes | {"on_nan": "stop"})


def test_a_peer_update_with_hidden_state_gets_a_caveat(tmp_path):
    assert UNCHECKED in caveats_in(run(tmp_path, {"peer_update": own("counting")}))
    assert not caveats_in(run(tmp_path, METHODS["UBAR"]))


@pytest.mark.parametrize("changes", [
    {"algorithm": "parameter_server", "topology": None, "train_step": own("summing_step"), "task": "classification"},
    {"algorithm": {"fedavg": {"clients_per_round": N, "overcommit": 1, "local_steps": 2}}, **FEDERATED, "local_update": own("data_update")},
    {"local_update": own("data_update")},
])
def test_local_data_is_the_nodes_training_set(changes, tmp_path):
    builder = PartBuilder(compose(load(spec(tmp_path, changes), simulate=True), True, "run"))
    assert events(run(tmp_path, changes), "step")[0]["train_labels"] == pytest.approx(float(builder.dataset().train_y.sum()) / N)


@pytest.mark.parametrize("attack", ["label_flip", {"backdoor": {"fraction": 0.5, "target": 0}}])
def test_local_data_is_attacked(attack, tmp_path):
    builder = PartBuilder(compose(load(spec(tmp_path, {"attack": attack, "byzantine": [1], "num_byzantine": 1}), simulate=True), True, "run"))
    batches = builder.learner().batches
    for node in (0, 1):
        true = batches.data.train_y[batches.samples[batches.starts[node] :][: batches.sizes[node]]]
        seen = torch.tensor([label for _, label in of_node(batches, node, 1)])
        if node == 0 or attack == "label_flip":
            assert torch.equal(seen, 9 - true if node else true)
        else:
            assert (seen[seen != true] == 0).all() and 0.35 < (seen != true).float().mean() < 0.55


PERSONAL = {"dataset": own("one_class_each"), "partition": "natural", "num_workers": 4, "model": "softmax", "buffers": None}


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("changes", [{}, {"client_holdout": 0.25}])
def test_a_peer_is_scored_on_its_own_samples(changes, tmp_path):
    alone = PERSONAL | changes | {"algorithm": {"no_comm": {"local_steps": 5}}, "topology": None, "optimizer": {"sgd": {"lr": 1.0}}}
    scores = events(run(tmp_path, alone), "evaluation")[-1]
    assert (scores["top_1"], scores["nodes_mean"], scores["nodes_worst"]) == (25, 100, 100)
    assert scores["worst"] == min(scores["peers"]["score"]) == 100


@pytest.mark.parametrize(("changes", "name", "samples"), [
    (PERSONAL | {"partition": "iid"}, "top_1", 160), (PERSONAL, "nodes_mean", 40),
    (PERSONAL | FEDERATED | {"algorithm": {"fedavg": {"clients_per_round": 4, "overcommit": 1, "local_steps": LOCAL}}}, "nodes_mean", 40),
])
def test_evaluate_gets_the_state_of_the_node_that_it_scores(changes, name, samples, tmp_path):
    changes = changes | {"train_step": own("marking"), "evaluate": own("marks"), "primary_metric": "top_1"}
    scores = events(run(tmp_path, changes), "evaluation")[-1]
    assert scores["score"]["name"] == name and scores[name] == STEPS * LOCAL * (1 + 2 + 3 + 4) / 4
    assert events(run(tmp_path, changes | {"primary_metric": "samples_seen"}), "evaluation")[-1][name if name != "top_1" else "samples_seen"] == samples


@pytest.mark.parametrize("processes", [0, 2])
def test_each_peer_scores_the_initial_model_too(processes, tmp_path):
    changes = {"evaluate": own("identity"), "primary_metric": "top_1", "steps": 2, "partition": "dirichlet"}
    run_dir = forked.follow(write_spec(tmp_path, "job", merged(changes), processes, allow=ALLOW), simulate=not processes)
    first, last = events(run_dir, "evaluation")
    assert first["top_1"] == last["top_1"] == np.mean(range(N)) and first["first_target"] == last["first_target"]


SUBCLASSES = {
    "InState": ("gossiping_sgd", {}), "OnSelf": ("gossiping_sgd", {}), "ServerOnSelf": ("fedavg", FEDERATED | {"num_workers": 13}),
    "CommonNames": ("fedavg", FEDERATED | {"num_workers": 13}), "StatefulWorkers": ("parameter_server", {"topology": None}),
}


def run_subclass(folder, name, parent, changes, **how):
    group = yaml.safe_load((ROOT / "kuiper" / "config" / "groups" / "algorithm" / f"{parent}.yaml").read_text())
    group = {key: value for key, value in group.items() if key not in ("direction", "distance_penalty", "_choices_", "_bounds_", "_draws_peers_")}
    (folder / "groups" / "algorithm").mkdir(parents=True, exist_ok=True)
    (folder / "groups" / "algorithm" / "mine.yaml").write_text(yaml.safe_dump(group | own(name)))
    return run(None, changes | {"algorithm": "mine", "model": "softmax", "checkpoint_interval": 2}, folder=folder, **how)


@pytest.mark.parametrize("name", SUBCLASSES)
def test_a_subclass_loses_nothing_at_a_resume(name, tmp_path):
    run_subclass(tmp_path / "parts", name, *SUBCLASSES[name], pause_at=2)
    resumed = run_subclass(tmp_path / "parts", name, *SUBCLASSES[name], resume=True)
    assert trajectory(resumed) == trajectory(run_subclass(tmp_path / "whole", name, *SUBCLASSES[name]))


def test_workers_without_checkpoints_that_keep_attributes_are_reported(tmp_path, caplog):
    run_subclass(tmp_path / "job", "WorkersOnSelf", "parameter_server", {"topology": None})
    assert "self.replies" in caplog.text and "stateful = True" in caplog.text


def test_a_second_exchange_needs_a_name_of_its_own(tmp_path):
    with pytest.raises(KuiperError, match="twice in step 1") as raised:
        run_subclass(tmp_path / "twice", "Twice", "gossiping_sgd", {})
    assert "sends" in raised.value.remedy
    once, twice = (run_subclass(tmp_path / name, "TwiceDeclared", "gossiping_sgd", {"topology": name}) for name in ("ring", "complete"))
    assert events(twice, "evaluation")[-1]["consensus_distance"] < 1e-12 < events(once, "evaluation")[-1]["consensus_distance"]


@pytest.mark.parametrize("buffers", ["aggregate", "reestimate"])
def test_a_step_that_calls_backward_is_scored_by_the_task(buffers, tmp_path):
    run_dir = run(tmp_path, {"train_step": own("signed"), "task": "classification", "buffers": buffers, "algorithm": "all_reduce", "topology": None})
    model, data = own_peers.net().eval(), PartBuilder(yaml.safe_load((run_dir / "config.yaml").read_text())).dataset()
    model.load_state_dict(load_file(run_dir / "ps" / "model.safetensors"))
    assert events(run_dir, "evaluation")[-1]["loss"] == pytest.approx(torch.nn.functional.cross_entropy(model(data.test_x), data.test_y).item())


def test_an_aggregator_gets_the_ids_of_peers(tmp_path):
    changes = {"algorithm": {"robust_gossip": {"local_steps": LOCAL}}, "topology": "complete", "aggregator": own("by_ids", _context_=["nodes"])}
    assert events(run(tmp_path, changes), "evaluation")[-1]["consensus_distance"] < 1e-10  # Each has its own model first.


def test_a_server_message_reads_the_statistics_from_training(tmp_path):
    changes = FEDERATED | {"algorithm": {"fedavg": {"clients_per_round": N, "overcommit": 1, "local_steps": 2}}, "server_message": own("variance"),
                           "train_step": own("hearing"), "task": "classification"}
    assert events(run(tmp_path, changes | {"buffers": None}), "step")[-1]["train_variance"] == events(run(tmp_path, changes), "step")[-1]["train_variance"] < 0.9


@pytest.mark.parametrize(("changes", "key"), [
    ({"epochs": 1, "steps": None}, "epochs"), ({"peer_update": own("average"), "algorithm": "choco", "compressor": "top_k"}, "peer_update"),
    ({"peer_update": own("average"), "algorithm": "parameter_server", "topology": None}, "peer_update"),
    ({"peer_update": own("average"), "server_update": own("average")}, "server_update"),
])
def test_check_refuses(changes, key, tmp_path):
    assert [each.key for each in problems(load(spec(tmp_path, changes), simulate=True), True)] == [f"job_conf.{key}"]


@pytest.mark.parametrize(("algorithm", "update", "word"), [
    ({"period": 10}, "forgetful", "local_steps: 10"), ({"period": 10}, "sgd", ""), ({"local_steps": 10}, "forgetful", ""),
    ({"local_steps": 10, "order": "combine_then_adapt"}, "sgd", "algorithm.order"),
])
def test_check_warns(algorithm, update, word, tmp_path):
    path = spec(tmp_path, {"algorithm": {"d_psgd": algorithm}, "local_update": {"_target_": f"mine.{update}"}})
    path.write_text(path.read_text().replace("- tests.laws.own_peers", "- tests.laws.own_peers\n- mine"))
    path.with_name("mine.py").write_text(inspect.getsource(own_peers.sgd) + inspect.getsource(own_peers.forgetful))
    loaded = load(path, simulate=True)
    found = peer_rounds.warnings(loaded, compose(loaded, True)["conf"])
    assert len(found) == bool(word) and word in "".join(found)


@pytest.mark.parametrize("changes", [
    {"local_update": own("sgd"), "peer_update": own("assigning_mix")}, {"local_update": own("assigning_update")}, {"train_step": own("assigning_step")},
], ids=["peer_update", "local_update", "train_step"])
def test_assigned_statistics_stay_with_their_peer(changes, tmp_path):
    looped = changes if "local_update" in changes else {"local_update": own("assigning_update")}
    torch.testing.assert_close(weights(run(tmp_path, changes)), expected_weights(tmp_path, looped), rtol=0, atol=2e-5)


def test_a_neighbours_weights_are_a_state_dict(tmp_path):
    changes = {"local_update": own("sgd")}
    torch.testing.assert_close(weights(run(tmp_path, changes | {"peer_update": own("mean_of_state_dicts")})), expected_weights(tmp_path, changes), rtol=0, atol=2e-5)


def test_a_neighbours_weights_load_without_the_tensors_that_are_not_sent(tmp_path):
    changes = {"model": own("partly_frozen"), "buffers": "local"}
    torch.testing.assert_close(weights(run(tmp_path, changes | {"peer_update": own("mean_of_sent")})), weights(run(tmp_path, changes)), rtol=0, atol=2e-5)


@pytest.mark.parametrize("data", [{"dataset": own("numbered")}, {"dataset": None, "client_dataset": own("numbered")}], ids=["dataset", "client_dataset"])
def test_local_data_has_a_nodes_size_in_trials_and_for_the_test_loss(data, tmp_path):
    run_dir = run(tmp_path, data | {"model": "softmax", "buffers": None, "train_step": own("splitting_step")})
    assert [each["train_distinct"] for each in events(run_dir, "step")] == [30] * STEPS


def test_a_peer_update_may_restore_frozen_tensors_but_not_change_them(tmp_path):
    changes = {"model": own("partly_frozen")}
    alone = run(tmp_path, changes | {"algorithm": {"no_comm": {"local_steps": LOCAL}}, "topology": None})
    torch.testing.assert_close(weights(run(tmp_path, changes | {"peer_update": own("restoring")})), weights(alone))
    for name in ("1.weight", "1.constant"):
        with pytest.raises(KuiperError, match=name):
            run(tmp_path, changes | {"peer_update": own("restoring", changed=name)})


def test_the_state_of_a_peer_update_stays_on_the_gpu(tmp_path):
    size = 1 << 20
    with emulated_gpu(), counted() as usage:
        run_dir = run(tmp_path, {"peer_update": own("tallying", size=size), "model": "softmax", "device": "cuda", "self_check": False})
    assert [each["train_peer_calls"] for each in events(run_dir, "step")] == [1, 2, 3, 4]
    in_last_checkpoint = N * 4 * size
    assert sum(each.stat().st_size for each in (run_dir / "ps").rglob("*") if "checkpoint" in str(each.relative_to(run_dir))) > in_last_checkpoint
    assert 0 < usage.host_bytes - in_last_checkpoint < 4 * size
