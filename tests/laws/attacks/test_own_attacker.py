"""Attacks that take `model` and `step`, training that takes `byzantine`, and the user's backdoor trigger."""

from functools import partial

import pytest
import torch
from torch.nn import functional as F
from torch.nn.utils import parameters_to_vector

import kuiper
from kuiper.attacks.triggers import own_trigger
from kuiper.boundary.calling import UserFunction
from kuiper.errors import KuiperError
from tests.support import attackers as own
from tests.support.families import COMMON, FAMILIES
from tests.support.forked import follow
from tests.support.jobs import events, trajectory, write_spec
from tests.support.node_data import full_batches
from tests.support.plain_loop import plain_loop
from tests.support.simulating import simulate


def mine(function, **keys):
    return {"_target_": f"{function.__module__}.{function.__name__}", **keys}


CONF = {"num_workers": own.NODES, "num_byzantine": 1, "byzantine": [0], "dataset": mine(own.data), "partition": mine(own.in_order), "task": "classification",
        "model": mine(own.net), "batch_size": own.BATCH, "optimizer": {"sgd": {"lr": own.LR}}, "eval_interval": 1}
ALLOW = ["tests", __name__]
COHORT = {"clients_per_round": own.NODES, "overcommit": 1, "local_steps": 1}
FEDAVG, SERVER = {"algorithm": {"fedavg": COHORT}, "rounds": 3}, {"algorithm": "parameter_server", "steps": 3}
SERVERS = {"steps": 3, "num_servers": 2, "aggregator": "average"}
GOSSIP = {"algorithm": {"d_psgd": {"order": "adapt_then_combine"}}, "topology": "complete", "steps": 3}
# Each job is gradient descent. The number is the change of the model per unit of a message.
JOBS = {
    "fedavg": (FEDAVG, 1),
    "parameter_server": (SERVER, -own.LR),
    "all_reduce": ({"algorithm": "all_reduce", "steps": 3}, -own.LR),
    "diloco": ({"algorithm": {"diloco": {"local_steps": 1, "outer_lr": 1, "outer_momentum": 0}}, "steps": 3}, -1),
    "collectives": ({"algorithm": {"collectives": {"asynchronous": False}}, "aggregator": "average", "steps": 3}, -own.LR),
    "byzsgd": (SERVERS | {"algorithm": {"byzsgd": {"asynchronous": False}}}, -own.LR),
    "byzsgd at the median": (SERVERS | {"algorithm": {"byzsgd": {"asynchronous": False, "variant": "median"}}}, -own.LR),
}
ATTACKS = {"gather": mine(own.on_gather), "rows": mine(own.on_rows, _acts_on_="rows")}


def backdoor(trigger=None, **keys):
    return {"attack": {"backdoor": {"target": 2, "fraction": 1.0, "trigger": mine(own.blend) if trigger is None else trigger, **keys}}}


def last_scores(folder, conf):
    return events(simulate(folder, CONF | conf, allow=ALLOW), "evaluation")[-1]


def expected_scores(attack, scale=1, **code):
    """Return the test loss and the attack success rate after three rounds of a plain loop in which node 0 attacks."""
    x, y = own.X[:-200].clone(), own.Y[:-200].clone()
    shards = own.in_order(y, own.NODES, None)
    if attack == "backdoor":
        x[shards[0]], y[shards[0]] = own.blend(x[shards[0]]), 2
        code["local_update"] = own.projected
    else:
        code["attack"] = {
            "gather": lambda honest, model, step: scale * own.forged(honest.mean(0) / scale, model, step),
            "rows": lambda rows, model, step: scale * own.forged(rows / scale, model, step),
            "ascent": lambda rows: -rows,
        }[attack]
    server = plain_loop(own.net, full_batches(x, y, shards), code, rounds=3, lr=own.LR, byzantine=[0]).server
    x, y = own.X[-200:], own.Y[-200:]
    return server.loss((x, y)), (server.model(own.blend(x[y != 2])).argmax(1) == 2).float().mean().item()


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize(("name", "kind"), [(name, kind) for name in JOBS for kind in ATTACKS if (name, kind) != ("all_reduce", "gather")])
def test_an_attack_with_model_and_step_equals_a_plain_loop(name, kind, tmp_path):
    job, scale = JOBS[name]
    assert last_scores(tmp_path, job | {"attack": ATTACKS[kind]})["loss"] == pytest.approx(expected_scores(kind, scale)[0], rel=1e-5)


def test_an_attack_on_neighbours_counts_the_receiver_of_an_all_gather_once(tmp_path):
    job, scale = JOBS["collectives"]
    scores = last_scores(tmp_path, job | {"attack": mine(own.on_gather, _acts_on_="neighbours")})
    assert scores["loss"] == pytest.approx(expected_scores("gather", scale)[0], rel=1e-5)


def test_the_attacks_rule_has_the_order_of_its_model(tmp_path):
    conf = FEDAVG | {"attack": mine(own.WithRule, _context_=["model"]), "aggregator": mine(own.without_second)}
    expected, _ = expected_scores("gather", aggregator=partial(own.without_second, layers=None))
    assert last_scores(tmp_path, conf)["loss"] == pytest.approx(expected, rel=1e-5)


@pytest.mark.parametrize("job", [GOSSIP, *(job for job, _ in JOBS.values())], ids=["d_psgd", *JOBS])
def test_a_step_that_takes_byzantine_equals_a_plain_loop(job, tmp_path):
    assert last_scores(tmp_path, job | {"train_step": mine(own.ascending)})["loss"] == pytest.approx(expected_scores("ascent")[0], rel=1e-5)


@pytest.mark.parametrize("job", [FEDAVG, GOSSIP, JOBS["diloco"][0]], ids=["fedavg", "d_psgd", "diloco"])
def test_a_projected_backdoor_with_an_own_trigger_equals_a_plain_loop(job, tmp_path):
    scores, (loss, rate) = last_scores(tmp_path, job | backdoor() | {"local_update": mine(own.projected)}), expected_scores("backdoor")
    assert 0 < rate < 1 and (scores["loss"], scores["attack_success_rate"]) == pytest.approx((loss, 100 * rate), rel=1e-5)


SEEN = {"attack": {}, "training": {}}


def note_attack(rows, count=None, *, model, step):
    SEEN["attack"][step] = model
    return rows[:count]


def note_training(model, batch, step, global_model):
    SEEN["training"][step] = parameters_to_vector(global_model[0].parameters())
    return F.cross_entropy(model(batch[0]), batch[1])


@pytest.mark.parametrize("kind", ATTACKS)
@pytest.mark.parametrize("name", ["scaffold", "feddyn", "fedprox", "fedbn", "fedper", "fedbuff"])
def test_the_model_is_the_one_that_clients_receive(name, kind, tmp_path):
    algorithm = {name: {"buffer": 3, "concurrency": 4, "local_steps": 1} if name == "fedbuff" else COHORT}
    conf = {"algorithm": algorithm, "rounds": 4, "model": mine(own.net, norm=True), "train_step": mine(note_training)}
    conf |= {"client_holdout": 0.25} if name in ("fedbn", "fedper") else {}
    SEEN.update(attack={}, training={})
    last_scores(tmp_path, conf | {"attack": mine(note_attack, _acts_on_=kind)})
    steps = SEEN["attack"].keys() & {2, 3}  # Trial calls have step 1, and the test loss the last one.
    assert steps and all(torch.equal(SEEN["attack"][step][:27], SEEN["training"][step]) for step in steps)


def note_step(rows, count=None, *, step):
    SEEN["attack"][step] = None
    return rows[:count]


@pytest.mark.parametrize(("name", "keys"), [("quasi_global", {}), ("relay_sgd", {"_acts_on_": "rows"}), ("gradient_tracking", {}), ("robust_gossip", {"_acts_on_": "neighbours"}),
                                            ("fedprox", {"knowledge": "own", "batches": 2, "_beside_": ["knowledge", "batches"]})], ids=str)
def test_step_counts_from_one(name, keys, tmp_path):
    conf = COMMON | FAMILIES[name] | {"num_byzantine": 1, "attack": mine(note_step, **keys)}
    SEEN.update(attack={})
    simulate(tmp_path, conf, allow=ALLOW)
    assert sorted(SEEN["attack"]) == list(range(1, 1 + conf.get("steps", conf.get("rounds"))))


def with_settings(model, step, factor=1.0):
    return -model * step * factor


def with_defaults(rows, model="mine", step=1.0):
    return -rows * step * (model == "mine")


@pytest.mark.parametrize("attack", [mine(with_settings, step=0.5, factor=2), mine(with_defaults)], ids=["settings", "defaults"])
def test_parameters_that_only_share_these_names_keep_their_values(attack, tmp_path):
    assert last_scores(tmp_path, SERVER | {"attack": attack | {"_acts_on_": "rows"}})["loss"] == pytest.approx(expected_scores("ascent")[0], rel=1e-5)


@pytest.mark.parametrize("conf", [{"attack": ATTACKS["gather"]}, {"attack": ATTACKS["rows"]}, backdoor(mine(own.blend, noise=1.0), fraction=0.5)], ids=[*ATTACKS, "trigger"])
def test_a_resume_a_pool_and_real_processes_change_nothing(conf, tmp_path):
    conf = CONF | FEDAVG | conf | {"local_update": mine(own.projected), "num_byzantine": 2, "byzantine": [0, 3]}
    expected = trajectory(simulate(tmp_path / "whole", conf, allow=ALLOW))
    simulate(tmp_path / "resumed", conf, pause_at=1, allow=ALLOW)
    assert trajectory(simulate(tmp_path / "resumed", conf, resume=True, allow=ALLOW)) == expected
    pooled = follow(write_spec(tmp_path, "pooled", conf | {"pool": 2}, 0, allow=ALLOW), simulate=True)
    real = follow(write_spec(tmp_path, "real", conf, 2, allow=ALLOW))
    for run_dir in (pooled, real):
        assert trajectory(run_dir) == expected
        assert len({events(each, "evaluation")[-1].get("attack_success_rate") for each in (run_dir, tmp_path / "whole")}) == 1


def uploading(model, batches, upload): ...


REFUSED = {
    "acts on models": GOSSIP | {"attack": ATTACKS["gather"]},
    "server_attack.*acts on models": JOBS["byzsgd"][0] | {"num_servers": 4, "num_byzantine_servers": 1, "server_attack": ATTACKS["rows"]},
    "fragments": {"algorithm": {"diloco": {"local_steps": 2, "fragments": 2}}, "steps": 4, "attack": ATTACKS["gather"]},
    "`step`.*ad_psgd": {"algorithm": "ad_psgd", "steps": 3, "attack": mine(note_step)},
    "`step`.*learn": {"algorithm": {"learn": {"non_iid": True}}, "steps": 3, "attack": mine(note_step)},
    "`model`.*labels": SERVER | {"attack": mine(own.on_gather, _acts_on_="labels")},
    "`model`.*upload": FEDAVG | {"attack": ATTACKS["rows"], "local_update": mine(uploading), "server_update": mine(with_settings)},
    "trigger.*_target_": FEDAVG | backdoor({"alpha": 1}),
    "trigger.*alhpa": FEDAVG | backdoor(mine(own.blend, alhpa=1)),
    "allow": FEDAVG | backdoor({"_target_": "json.dumps"}),
    "distributed.*trigger": FEDAVG | backdoor(distributed=True),
}


@pytest.mark.parametrize("cause", REFUSED)
def test_check_refuses(cause, tmp_path):
    with pytest.raises(KuiperError, match=cause):
        kuiper.check(write_spec(tmp_path, "job", CONF | REFUSED[cause], 0, allow=ALLOW, mode="simulate"))


def trigger_of(function):
    return own_trigger(UserFunction("attack.trigger", partial(function)), seed=0)


def test_a_trigger_changes_a_copy_of_the_first_samples():
    texts = {"ids": torch.zeros(3, 2, dtype=torch.int64), "mask": torch.ones(3, 2)}
    result = trigger_of(lambda batch: {"mask": batch["mask"], "ids": batch["ids"].add_(7)})(texts, 2)
    assert result["ids"][:, 0].tolist() == [7, 7, 0] and result["mask"].eq(1).all() and not texts["ids"].any()


def test_a_trigger_draws_anew_for_each_batch():
    noise = trigger_of(torch.rand_like)
    assert torch.equal(noise(own.X[:2], 2), noise(own.X[:2], 2)) and not torch.equal(noise(own.X[:2], 2), noise(own.X[2:4], 2))


@pytest.mark.parametrize("function", [lambda x: None, lambda x: x[0], lambda x: (x, 0), lambda x: x.numpy()])
def test_a_trigger_must_return_its_inputs_shape(function):
    with pytest.raises(KuiperError, match=r"attack.trigger.*\[2, 2, 3, 3\]"):
        trigger_of(function)(own.X[:4], 2)
