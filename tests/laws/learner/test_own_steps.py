"""The user's train_step and local_update: equal to a plain loop, to the built-in step, and in every kind of run."""

import copy
import math
from functools import partial

import numpy as np
import pytest
import torch
from torch.nn import functional as F
from torch.utils.data import default_collate

from kuiper import registry
from kuiper.data.from_torch import as_dataset
from kuiper.data.whole_batch import whole_batch
from kuiper.errors import KuiperError, SpecError
from kuiper.learner.node_states import NodeStates
from kuiper.record.state_store import StateStore
from kuiper.record.trackers.points import PointReader
from tests.laws import own_steps as mine
from tests.laws.own_jobs import ROUNDS, Plain, configure, own, run, spec, weights
from tests.support import forked
from tests.support.building import PartBuilder
from tests.support.jobs import events, trajectory
from tests.support.resuming import forget_last_checkpoint

close = partial(torch.testing.assert_close, rtol=0, atol=2e-5)
STEP, UPDATE = {"train_step": own("step"), "task": "classification"}, {"local_update": own("update")}
EVALUATED = {"evaluate": own("accuracy")}
LOCAL = ["fedavg", "fedprox", "feddyn", "qfedavg", "fedbuff", "ditto", "fedper", "fedbn", "local_only", "diloco", "d_psgd", "choco", "d2",
         "exact_diffusion", "deep_squeeze", "elastic_gossip", "gossiping_sgd", "power_gossip", "relay_sgd", "robust_gossip", "no_comm"]


def sgd(model):
    return torch.optim.SGD(model.parameters(), 0.05, 0.9)


def job(name, **options):
    """Return the settings of a small job of any algorithm."""
    table, conf = registry.table("algorithm")[name], {"num_workers": 4, "model": own("net", norm=True), "self_check": False}
    small = {"clients_per_round": 3, "overcommit": 1.0, "local_steps": 2, "buffer": 2, "concurrency": 3}
    conf["algorithm"] = {name: {key: value for key, value in small.items() if table.get(key) is not None} | options}
    conf |= {"client_holdout": 0.2} if table.get("_personal_") else {}
    conf |= {"model": own("mlp")} if name == "diloco" else {}  # Dropout is seeded per call, which has several steps here.
    conf |= {"topology": "chain"} if name == "relay_sgd" else {}
    conf |= {"optimizer": "sgd"} if name == "quasi_global" else {}
    conf |= {"aggregator": "median"} if name == "robust_gossip" else {}
    conf |= {"compressor": "none"} if name in ("choco", "deep_squeeze") else {}
    return conf | (ROUNDS if table.get("_unit_") == "round" else {})


def lines(run_dir, name):
    return [line.get(name) for line in events(run_dir, "step")]


def assert_like_built_in(folder, conf, function):
    expected, found = run(folder, conf), run(folder, conf | function)
    close(weights(found), weights(expected))
    assert lines(found, "loss") == pytest.approx(lines(expected, "loss"), abs=1e-4)
    assert set(lines(found, "train_size")) == {conf.get("batch_size", 8)}
    for name in ("loss", "top_1", "nodes_mean"):
        assert events(found, "evaluation")[-1].get(name) == pytest.approx(events(expected, "evaluation")[-1].get(name), abs=1e-4)


@pytest.mark.parametrize("name", registry.table("algorithm"))
def test_every_algorithm_trains_with_the_usual_step_as_without_it(name, tmp_path):
    assert_like_built_in(tmp_path, job(name), STEP)
    if name in LOCAL:
        assert_like_built_in(tmp_path, job(name), UPDATE)
    else:
        with pytest.raises(SpecError, match=f"local_update is set, and algorithm {name} .*\n.*train_step"):
            configure(tmp_path, job(name) | UPDATE)


ATTACKED = {"num_byzantine": 1, "f": 0}
INSIDE = {
    "proximal term and clipping": job("fedprox", proximal_mu=3.0) | {"clip_grad_norm": 0.3, "schedule": "cosine"},
    "ditto": job("ditto", proximal_mu=3.0),
    "feddyn": job("feddyn", alpha=1.0),
    "inner schedule": job("diloco", local_steps=4) | {"optimizer": "adamw", "schedule": "cosine", "steps": 10},
    "rmsprop": job("d_psgd") | {"optimizer": {"rmsprop": {"lr": 0.001, "momentum": 0.5}}, "buffers": "local"},
    "adagrad": job("fedavg", local_epochs=1.0) | {"optimizer": {"adagrad": {"initial": 0.1}}, "partition": "zipf"},
    "labels": job("fedavg") | ATTACKED | {"attack": "label_flip"},
    "inputs": job("d_psgd") | ATTACKED | {"attack": "corrupt_inputs"},
    "backdoor": job("fedavg", clients_per_round=4) | ATTACKED | {"attack": {"backdoor": {"patches": [[0, 0, 2, 2]], "lr_scale": 3.0, "boost": 2.0, "start": 2}}},
    "updates": job("fedavg") | {"num_byzantine": 1, "attack": "ipm", "aggregator": "median"},
    "fine-tuning": job("fedavg") | {"client_holdout": 0.3, "fine_tune_steps": 2, "fine_tune_lr": 0.2},
    "root data": job("fedavg") | {"aggregator": {"fltrust_root": {"root_samples": 16}}},
    "large": job("d_psgd") | {"model": own("mlp", width=1030), "steps": 2},
}


@pytest.mark.parametrize("function", [STEP, UPDATE], ids=["train_step", "local_update"])
@pytest.mark.parametrize("name", INSIDE)
def test_what_kuiper_does_inside_a_step_applies_to_the_users_function(name, function, tmp_path):
    assert_like_built_in(tmp_path, INSIDE[name], function)


@pytest.mark.parametrize("conf", [
    job("parameter_server") | {"grad_accumulation": 2, "worker_momentum": "storm"},
    job("all_reduce") | {"model": own("mlp", width=1030), "steps": 2},
    job("diloco", fragments=2, mixing=0.5),
    job("fedavg") | ATTACKED | {"attack": {"backdoor": {"patches": [[0, 0, 2, 2]], "neurotoxin": 0.1}}},
], ids=["accumulation", "large", "streaming", "neurotoxin"])
def test_a_train_step_supports_what_local_update_cannot(conf, tmp_path):
    assert_like_built_in(tmp_path, conf, STEP)
    with pytest.raises(SpecError, match="local_update"):
        configure(tmp_path, conf | UPDATE)


@pytest.mark.parametrize(("conf", "says"), [
    (job("fedprox") | {"local_update": own("by_hand")}, "takes no `optimizer`, through which kuiper applies the terms of fedprox"),
    (job("fedavg") | {"local_update": own("by_hand"), "schedule": "cosine", "clip_grad_norm": 1}, "schedule and clip_grad_norm"),
    (job("diloco") | {"local_update": own("by_hand"), "schedule": "cosine"}, "through which kuiper applies schedule"),
    (job("fedavg") | UPDATE | {"grad_accumulation": 2}, "grad_accumulation is set, and cannot be applied"),
    (job("d_psgd", momentum="mixed") | UPDATE, "algorithm.momentum is set"),
    (job("fedavg") | UPDATE | STEP, "and so is train_step"),
    (STEP | {"loss": "nll"}, "train_step computes the loss itself"),
    (STEP | {"engine": "batched"}, "one node at a time"),
    ({"train_step": own("update")}, "(?s)needs a parameter 'optimizer'.*under `local_update`"),
    ({"train_step": "lighting"}, "lightning"),
    (job("fedavg") | {"local_update": {"epochs": 2}}, "names no _target_"),
])
def test_check_refuses_what_would_be_ignored(conf, says, tmp_path):
    with pytest.raises(SpecError, match=says):
        configure(tmp_path, conf)


@pytest.mark.parametrize(("conf", "says"), [
    ({"train_step": own("stepping")} | EVALUATED, "changes the weights of 0.weight"),
    ({"train_step": own("per_sample")}, r"a tensor of shape \[8\] as the loss"),
    ({"train_step": own("sam")}, "cannot give the test loss"),
    ({"train_step": own("keeps_module")}, r"state\['old'\]\['model'\] is a Sequential"),
    (job("fedprox") | {"local_update": own("with_closure")}, "passes a closure"),
    (job("fedavg") | {"local_update": own("by_hand"), "selector": "oort"}, "returns no loss"),
    (job("qfedavg") | {"local_update": own("by_hand")}, "needs its learning rate"),
    (job("qfedavg") | {"train_step": own("step")} | EVALUATED, "each client's loss"),
    *((job(name) | {"train_step": own("remembering")}, "needs a state for each node") for name in ("ditto", "learn", "byzsgd")),
    ({"optimizer": own("Counting", lr=0.1)}, "local_update"),
])
def test_a_job_fails_instead_of_training_differently(conf, says, tmp_path):
    with pytest.raises((KuiperError, ExceptionGroup)) as caught:
        run(tmp_path, conf)
    [error] = getattr(caught.value, "exceptions", [caught.value])
    with pytest.raises(KuiperError, match=says):
        raise error


def test_a_step_with_two_backward_passes_equals_a_plain_loop(tmp_path):
    conf = {"train_step": own("sam", rho=0.1), "model": own("net", norm=True)} | EVALUATED
    plain = Plain(tmp_path, conf, partial(mine.net, norm=True))
    close(weights(run(tmp_path, conf)), plain.train(sgd(plain.model), partial(mine.sam, rho=0.1)))


@pytest.mark.parametrize(("conf", "calls"), [
    ({"algorithm": "no_comm"}, [[1], [2], [3], [4], [5], [6]]),
    ({"algorithm": {"diloco": {"local_steps": 3, "outer_lr": 1.0, "outer_momentum": 0.0}}}, [[1, 2, 3], [4, 5, 6]]),
], ids=["gossip", "diloco"])
def test_a_learning_rate_that_a_local_update_changes_lasts_for_that_call(conf, calls, tmp_path, caplog):
    conf = conf | {"model": own("mlp"), "local_update": own("decaying"), "schedule": {"exponential": {"factor": 0.9}}}
    conf["self_check"] = False  # which refuses a change in the first call
    plain = Plain(tmp_path, conf, mine.mlp)
    optimizer = sgd(plain.model)
    scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.9)
    for numbers in calls:
        optimizer.param_groups[0]["lr"] = scheduler.base_lrs[0] * 0.9 ** (numbers[0] - 1)
        for number in numbers:
            mine.decaying(plain.model, plain.batches(number), optimizer, numbers[0])
            scheduler.step()
    close(weights(run(tmp_path, conf)), plain.weights)
    assert caplog.text.count("each call starts at the spec's rate") == 1


@pytest.mark.parametrize("conf", [
    {"algorithm": {"fedavg": {"clients_per_round": 1, "local_steps": 2}}, "steps": None, "rounds": 3},
    {"algorithm": {"diloco": {"local_steps": 2, "outer_lr": 1.0, "outer_momentum": 0.0}}},
], ids=["fedavg", "diloco"])
def test_a_reloaded_optimizer_follows_the_schedule(conf, tmp_path, caplog):
    conf = conf | {"model": own("mlp"), "local_update": own("reloading"), "schedule": {"exponential": {"factor": 0.7}}}
    plain, losses = Plain(tmp_path, conf, mine.mlp), []
    optimizer = sgd(plain.model)
    for index in range(6):
        optimizer.param_groups[0]["lr"] = 0.05 * 0.7 ** (index // 2 if "rounds" in conf else index)
        losses.append(mine.update(plain.model, plain.batches(index + 1), optimizer)["loss"].item())
    run_dir = run(tmp_path, conf)
    close(weights(run_dir), plain.weights)
    assert events(run_dir, "step")[-1]["loss"] == pytest.approx(sum(losses[-2:]) / 2, rel=1e-5)
    assert "WARNING" not in caplog.text


def test_a_rate_that_each_call_assigns_draws_no_warning(tmp_path, caplog):
    diloco = {"local_steps": 3, "outer_lr": 1.0, "outer_momentum": 0.0}
    conf = {"algorithm": {"diloco": diloco}, "model": own("mlp"), "local_update": own("annealing")}
    plain = Plain(tmp_path, conf, mine.mlp)
    optimizer = sgd(plain.model)
    for numbers in ([1, 2, 3], [4, 5, 6]):
        mine.annealing(plain.model, [batch for number in numbers for batch in plain.batches(number)], optimizer)
    close(weights(run(tmp_path, conf)), plain.weights)
    assert "each call starts" not in caplog.text


def test_a_scheduler_that_a_local_update_builds_starts_from_the_scheduled_rate(tmp_path):
    conf = {"algorithm": "no_comm", "model": own("mlp"), "local_update": own("with_scheduler"), "schedule": {"exponential": {"factor": 0.7}}}
    plain = Plain(tmp_path, conf, mine.mlp)
    optimizer = sgd(plain.model)
    for number in range(1, 7):
        optimizer.param_groups[0]["lr"] = optimizer.defaults["lr"] * 0.7 ** (number - 1) / 2
        mine.decaying(plain.model, plain.batches(number), optimizer, 0)
    close(weights(run(tmp_path, conf)), plain.weights)


def test_a_local_update_that_sets_its_learning_rate_in_every_call_draws_no_warning(tmp_path, caplog):
    conf = {"algorithm": "no_comm", "model": own("mlp"), "local_update": own("setting_rate")}
    plain = Plain(tmp_path, conf, mine.mlp)
    optimizer = sgd(plain.model)
    for step in range(1, 7):
        mine.setting_rate(plain.model, plain.batches(step), optimizer, step)
    close(weights(run(tmp_path, conf)), plain.weights)
    assert "spec's rate" not in caplog.text


@pytest.mark.parametrize("conf", [
    job("fedavg") | {"aggregator": own("without_first_channel", _context_=["model"])},
    job("fedbn") | {"aggregator": own("without_first_channel", _context_=["model"])},
    job("robust_gossip") | {"aggregator": own("mean_without_first_channel")},
    job("robust_gossip") | {"aggregator": own("delegating", base=own("mean_without_first_channel", _partial_=True), make_model=own("net", _partial_=True))},
], ids=["context", "private tensors", "gossip", "inner aggregator"])
def test_an_aggregator_sees_a_model_in_the_order_of_parameters_to_vector(conf, tmp_path):
    weight = weights(run(tmp_path, conf))["0.weight"]
    assert weight[:, 0].abs().max() < 1e-7 < weight[:, 1].abs().min()


@pytest.mark.parametrize("aggregator", [
    own("first_row"), own("nearest_to_own", distance={"_target_": "torch.dist", "_partial_": True}),
], ids=["by position", "by distance"])
def test_a_gossip_aggregator_gets_the_nodes_own_model_first(aggregator, tmp_path):
    conf = job("robust_gossip") | {"aggregator": aggregator, "topology": "ring", "buffers": "reestimate"}  # Statistics get their median.
    close(weights(run(tmp_path, conf, allow=["tests.laws.own_steps", "torch"])), weights(run(tmp_path, job("no_comm") | {"buffers": "reestimate"})))


def test_layers_that_a_step_freezes_are_skipped_and_restored(tmp_path):
    conf, steps = {"train_step": own("alternating")}, iter(range(1, 7))
    plain = Plain(tmp_path, conf)
    close(weights(run(tmp_path, conf)), plain.train(sgd(plain.model), lambda model, batch: mine.alternating(model, batch, next(steps))))


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("key", ["train_step", "local_update"])
def test_optional_arguments_equal_those_of_a_plain_loop(key, tmp_path):
    function = own("remembering" if key == "train_step" else "remembering_update")
    conf = job("fedavg", clients_per_round=1) | {"num_workers": 1, "model": own("net"), "self_check": True, key: function}
    plain, state, moved = Plain(tmp_path, conf), {}, []
    for number in (1, 2, 3):
        given = {"global_model": copy.deepcopy(plain.model).eval().requires_grad_(False), "node": 0, "step": number, "label_counts": torch.full((4,), 30)}
        optimizer, batches = sgd(plain.model), plain.batches(2 * number - 1, 2 * number)
        for part in [batches] if key == "local_update" else batches:
            optimizer.zero_grad()
            if key == "local_update":
                result = mine.remembering_update(plain.model, part, optimizer, state, **given)
                state = copy.deepcopy(state)
            else:
                result = mine.remembering(plain.model.train(), part, state, **given)
                state = copy.deepcopy(state)
                result["loss"].backward()
                optimizer.step()
        moved.append(float(result["moved"].detach()))
    run_dir = run(tmp_path, conf)
    close(weights(run_dir), plain.weights)
    assert lines(run_dir, "train_calls") == ([0.5, 2.5, 4.5] if key == "train_step" else [1, 3, 5])
    assert key == "local_update" or lines(run_dir, "train_moved")[0] == pytest.approx(moved[0], rel=1e-4)
    points = list(PointReader(run_dir / "ps/metrics.jsonl", None).new())
    assert [point.values["train/calls"] for point in points if "train/loss" in point.values] == lines(run_dir, "train_calls")


@pytest.mark.parametrize("algorithm", ["no_comm", "fedavg"])
def test_an_update_without_optimizer_or_result_equals_a_plain_loop(algorithm, tmp_path):
    options = {"clients_per_round": 1, "local_steps": 1} if algorithm == "fedavg" else {}
    conf = job(algorithm, **options) | {"num_workers": 1, "self_check": True, "local_update": own("by_hand")}
    plain, run_dir = Plain(tmp_path, conf, partial(mine.net, norm=True)), run(tmp_path, conf)
    for number in range(1, 4 if options else 7):
        mine.by_hand(plain.model, plain.batches(number))
    close(weights(run_dir), plain.weights)
    assert set(lines(run_dir, "loss")) == {None} and not events(run_dir, "diverged")


@pytest.mark.parametrize(("optimizer", "make", "function"), [
    ({"_target_": "torch.optim.LBFGS", "max_iter": 2, "lr": 0.1}, partial(torch.optim.LBFGS, max_iter=2, lr=0.1), mine.with_closure),
    (own("Counting", lr=0.3), partial(mine.Counting, lr=0.3), mine.update),
    (own("Centralized", lr=0.1), partial(mine.Centralized, lr=0.1), mine.update),
    (own("Uninitialized", lr=0.1), partial(torch.optim.SGD, lr=0.1, momentum=0.9), mine.update),
], ids=["closure", "counter", "wrapper", "wrapper without hooks"])
def test_any_optimizer_keeps_its_state_in_a_local_update(optimizer, make, function, tmp_path):
    conf = {"algorithm": "no_comm", "model": own("mlp"), "optimizer": optimizer, "local_update": own(function.__name__)}
    plain = Plain(tmp_path, conf, mine.mlp)
    made = make(plain.model.parameters())
    for number in range(1, 7):
        function(plain.model, plain.batches(number), made)
    close(weights(run(tmp_path, conf)), plain.weights, atol=1e-4)


@pytest.mark.parametrize("name", ["fedavg", "diloco", "d_psgd", "parameter_server"])
def test_processes_and_resumed_runs_equal_the_simulation_with_state(name, tmp_path):
    function = {"train_step": own("remembering")} if name == "parameter_server" else {"local_update": own("remembering_update")}
    length = {"rounds" if name == "fedavg" else "steps": 6, "checkpoint_interval": 4, "partition": "zipf", "client_state_memory": 3000}
    path = spec(tmp_path, job(name) | function | length | {"self_check": True, "num_byzantine": 1, "f": 0, "attack": "label_flip"}, 2)

    def results(run_dir):
        return trajectory(run_dir), lines(run_dir, "train_calls"), lines(run_dir, "train_moved")

    simulated = forked.Forked(path, simulate=True)
    expected = results(simulated.succeeded())
    assert expected[1][-1] >= 5
    for each in (simulated, forked.Forked(path)):
        assert results(each.succeeded()) == expected
        forget_last_checkpoint(each.run_dir)
        each.resume()
        assert [event["step"] for event in events(each.run_dir, "resumed")] == [4]
        assert results(each.run_dir) == expected


def test_a_lost_process_stops_a_federated_job_with_state_and_resume_restores_it(tmp_path):
    mended = tmp_path / "mended"
    conf = job("fedavg", clients_per_round=4) | {"rounds": 5, "checkpoint_interval": 2, "local_update": own("crashing_update", unless=str(mended))}
    crashed = forked.Forked(spec(tmp_path, conf, 2, on_failure={"tolerate": 1}))
    assert crashed.codes[0] and "held the `state` of 2 clients" in (crashed.run_dir / "ps/log").read_text()
    mended.touch()
    crashed.resume()
    assert trajectory(crashed.run_dir) == trajectory(run(tmp_path, conf))


def test_states_come_back_as_they_were_from_memory_and_disk(tmp_path):
    states, cpu = NodeStates(StateStore(tmp_path, 600)), torch.device("cpu")

    def state(node, size):
        return {"t": torch.full((size, 2), node).t(), 3: [1.5, None, ("a", True)], "inf": math.inf, "half": torch.ones(2, dtype=torch.bfloat16)}

    for size in (1, 50, 51, 400, 10_000, 2):
        for node in range(4):
            states.put(node, state(node, size))
        again = NodeStates()
        again.take_back({int(node): each.versions[0].read() for node, each in states.state.items()})
        for source in (states, again):
            for node in range(4):
                assert repr(source.get(node, cpu)) == repr(state(node, size))
    assert states.get(9, cpu) == {}


@pytest.mark.parametrize("kind", ["pairs", "dicts", "unlabelled", "masks", "triples", "tokens", "boxes"])
def test_functions_get_the_batch_of_a_dataloader(kind):
    sets = mine.data(kind)
    found = whole_batch(*as_dataset(sets, _whole=True).train.take(np.array([5, 1, 3])))
    expected = sets.get("collate_fn", default_collate)([sets["train"][index] for index in (5, 1, 3)])
    if kind == "dicts":
        assert list(found) == list(expected) and found.pop("name") == expected.pop("name")
    torch.testing.assert_close(found, expected, rtol=0, atol=0)


@pytest.mark.parametrize("padding", [-100, 0])
def test_model_loss_scores_a_causal_model_on_the_next_token(padding, tmp_path):
    conf = {"model": own("Causal", padding=padding), "dataset": own("data", kind="tokens"), "task": "language", "train_step": "model_loss"}
    plain, run_dir = Plain(tmp_path, conf, partial(mine.Causal, padding)), run(tmp_path, conf)
    close(weights(run_dir), plain.train(sgd(plain.model), lambda model, batch: model(**batch)["loss"]))
    perplexity = events(run_dir, "evaluation")[-1]["perplexity"]
    assert perplexity == pytest.approx(plain.model(**plain.test_set)["loss"].exp().item(), rel=1e-5) and perplexity > 20


def test_perplexity_and_metrics_follow_the_positions_of_the_step(tmp_path):
    conf = {"model": own("Causal"), "dataset": own("data", kind="tokens"), "task": "language", "train_step": own("next_token")}
    plain, run_dir = Plain(tmp_path, conf, mine.Causal), run(tmp_path, conf | {"metrics": {"every_token": own("token_loss")}})
    plain.train(sgd(plain.model), mine.next_token)
    scores = events(run_dir, "evaluation")[-1]
    assert scores["perplexity"] == pytest.approx(mine.next_token(plain.model, plain.test_set).exp().item(), rel=1e-5)
    assert scores["every_token"] == pytest.approx(plain.model(**plain.test_set)["loss"].item(), rel=1e-5)


def test_model_loss_sums_the_losses_of_a_detector(tmp_path):
    conf = {"model": own("Detector"), "dataset": own("data", kind="boxes"), "train_step": "model_loss"}
    plain, run_dir = Plain(tmp_path, conf, mine.Detector), run(tmp_path, conf)
    close(weights(run_dir), plain.train(sgd(plain.model), lambda model, batch: sum(model(*batch).values())))
    assert events(run_dir, "evaluation")[-1]["loss"] == pytest.approx(sum(plain.model(*plain.test_set).values()).item(), rel=1e-5)
    assert np.add(lines(run_dir, "train_box"), lines(run_dir, "train_size")) == pytest.approx(lines(run_dir, "loss"))


def test_an_attack_on_labels_reaches_a_model_that_computes_its_loss(tmp_path):
    conf = {"num_workers": 3, "num_byzantine": 2, "f": 0, "attack": "label_flip"}
    found = run(tmp_path, conf | {"model": own("OwnLoss"), "dataset": own("labels_as_inputs"), "train_step": "model_loss", "task": "classification"})
    close(weights(found), weights(run(tmp_path, conf | {"model": own("mlp")})))


def test_lightning_uses_the_modules_steps_optimizer_and_scheduler(tmp_path, caplog):
    conf = {"model": own("Lit"), "train_step": "lightning", "optimizer": None}
    plain, run_dir = Plain(tmp_path, conf, mine.Lit), run(tmp_path, conf)
    made, (x, y) = plain.model.configure_optimizers(), plain.test_set
    loss = lambda model, batch: F.cross_entropy(model(batch[0]), batch[1], label_smoothing=0.2)
    close(weights(run_dir), plain.train(made["optimizer"], loss, made["lr_scheduler"]["scheduler"]))
    assert events(run_dir, "evaluation")[-1]["loss"] == pytest.approx(F.cross_entropy(plain.model(x), y).item(), rel=1e-5)
    assert lines(run_dir, "train_index") == [0, 1, 2, 3, 4, 5]
    assert "does not call these hooks of the model: on_train_epoch_end" in caplog.text
    run(tmp_path, {"model": own("Lit")})
    assert "training_step is not called" in caplog.text


@pytest.mark.parametrize("hook", ["on_before_batch_transfer", "on_after_batch_transfer", "backward", "optimizer_step", "configure_gradient_clipping"])
def test_lightning_refuses_a_hook_that_replaces_a_part_of_the_step(tmp_path, monkeypatch, hook):
    monkeypatch.setattr(mine.Lit, hook, lambda self, *arguments: None, raising=False)
    with pytest.raises(SpecError, match=f"does not call the module's {hook}"):
        run(tmp_path, {"model": own("Lit"), "train_step": "lightning", "optimizer": None})


@pytest.mark.parametrize("function", [STEP, UPDATE, {"loss": own("triplet")}], ids=["train_step", "local_update", "loss"])
def test_oort_uses_the_batch_loss_where_there_is_none_per_sample(function, tmp_path, caplog):
    conf = job("fedavg") | {"selector": "oort", "batch_size": 15} | function
    run(tmp_path, conf)
    assert "use the batch loss" in caplog.text or "uses the loss of the batch" in caplog.text
    builder = PartBuilder(configure(tmp_path, conf))
    learner = builder.learner()
    _, columns = learner.updates(learner.model.theta.clone(), np.arange(4), 1, 1, builder.optimizer(learner), 1.0, utility=True)
    assert columns["utility"] == pytest.approx(15 * columns["loss"])


def test_round_robin_needs_no_loss(tmp_path, caplog):
    conf = job("fedavg") | {"selector": "round_robin", "local_update": own("by_hand")}
    assert len(events(run(tmp_path, conf), "step")) == conf["rounds"]
    run(tmp_path, conf | {"local_update": own("update")})
    assert "batch loss" not in caplog.text


def test_oort_gets_the_losses_of_samples_from_an_own_loss_in_the_batched_engine(tmp_path):
    conf = job("fedavg") | {"selector": "oort", "model": "softmax", "engine": "batched", "num_workers": 6}
    close(weights(run(tmp_path, conf | {"loss": own("plain_loss")})), weights(run(tmp_path, conf)))
