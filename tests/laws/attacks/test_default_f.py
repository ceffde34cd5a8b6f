"""The default f never defeats a defence: `check` asks where it would, and only there."""

from dataclasses import replace

import numpy as np
import pytest
import torch

from kuiper import aggregation, registry
from kuiper.config.compose import problems
from kuiper.config.load import load
from kuiper.errors import SpecError
from kuiper.topology import Topology
from tests.support.jobs import answered, events
from tests.support.simulating import simulate

BASE = {"dataset": {"synthetic": {"samples": 400, "test_samples": 20, "features": 4}}, "model": "softmax", "batch_size": 2,
        "save_model": "none", "attack": "sign_flip", "num_workers": 20, "num_byzantine": 4}
ROUNDS = BASE | {"algorithm": {"fedavg": {"local_steps": 1}}, "aggregator": "trimmed_mean", "rounds": 40, "eval_interval": 40}
GOSSIP = BASE | {"algorithm": "robust_gossip", "aggregator": "gts", "topology": "ring", "steps": 2, "num_byzantine": 2}
EVERYONE = {"algorithm": {"fedavg": {"local_steps": 1, "clients_per_round": 20}}}
BACKDOOR = {"dataset": "digits"}


def question(conf, is_stored=False):
    spec = load({"job_name": "job", "allow": [__name__], "job_conf": conf}, simulate=True)
    found = problems(replace(spec, is_of_stored_run=is_stored), True)
    assert {each.key for each in found} <= {"job_conf.f"}, found
    return f"{found[0].message}; {found[0].remedy}" if found else ""


def first_clients(round):
    return list(range(10))


def own_mean(updates, f):
    return updates.mean(0)


def poisoning_step(model, batch, byzantine):
    return torch.nn.functional.cross_entropy(model(batch[0]), batch[1]) * (-1 if byzantine else 1)


def own_ring(nodes):
    return sum(np.roll(np.eye(nodes), shift, 1) for shift in (-1, 0, 1)) / 3


def mine(name):
    return {"_target_": f"{__name__}.{name}"}


ROUTES = {
    **{f"selector {name}": {"selector": name} for name in registry.table("selector")},
    "fedbuff": {"algorithm": {"fedbuff": {"local_steps": 1, "concurrency": 15}}},
    "overcommit": {"algorithm": {"fedavg": {"local_steps": 1, "overcommit": 1.5}}},
    "availability": {"availability": {"diurnal": {"share": 0.6}}, "devices": {"lognormal": {"ms_per_sample": 1e6}}},
    "deadline": EVERYONE | {"deadline": 0.25, "devices": {"lognormal": {"ms_per_sample": 100}}},
    "server_select": {"server_select": mine("first_clients"), "byzantine": [0, 1, 2, 3]},
    "all clients": EVERYONE | {"selector": "random"},
    "one attacker": {"selector": "random", "num_byzantine": 1},
    "forced": BACKDOOR | {"attack": {"backdoor": {"forced": 3}}},
    "forced at times": BACKDOOR | {"attack": {"backdoor": {"forced": 1, "start": 38}}},
}


@pytest.mark.quick("fedbuff", "selector-stratified")
@pytest.mark.parametrize("route", ROUTES, ids=lambda route: route.replace(" ", "-"))
def test_check_asks_exactly_if_a_round_has_more_attackers_than_f(route, tmp_path):
    conf = ROUNDS | {"byzantine": [0, 1, 2, 3][: (ROUNDS | ROUTES[route])["num_byzantine"]]} | ROUTES[route]
    run = simulate(tmp_path, conf | {"aggregator": "average"}, allow=[__name__])
    f = 5 if route == "forced" else conf["num_byzantine"]
    exceeds = any(np.isin(step["clients"], conf["byzantine"]).sum() > np.ceil(f * len(step["clients"]) / 20) for step in events(run, "step"))
    assert bool(question(conf)) == exceeds
    assert not question(conf | {"f": f}) and not question(conf, is_stored=True)


def test_the_question_gives_both_values():
    text = question(ROUNDS | {"selector": "oort"})
    assert all(words in text for words in ("selector oort", "2 of 10", "`f: 4`", "`f: 8`", "4 of 10"))


PARTS = [*({"aggregator": answered(name)} for name in aggregation.names() if not registry.table("aggregator")[name].get("_trusts_")),
         *({"aggregator": "average", "pre_aggregator": [name]} for name in aggregation.pre_names()),
         {"aggregator": {"aksel": {"keep": "n-f"}}}, {"aggregator": {"rlr": {"threshold": 3}}},
         {"aggregator": "median", "pre_aggregator": [{"bucketing": {"s": None}}]}]


@pytest.mark.quick(rows=2)
@pytest.mark.parametrize("part", PARTS, ids=str)
def test_check_asks_exactly_if_the_result_depends_on_f(part):
    rows = torch.randn(15, 4, generator=torch.Generator().manual_seed(0), dtype=torch.float64)
    low, high = (aggregation.make(part["aggregator"], f=f, pre=part.get("pre_aggregator", ())) for f in (1, 3))
    sets = [rows * scales for scales in torch.rand(8, 15, 1, generator=torch.Generator().manual_seed(1))]
    conf = ROUNDS | part | {"algorithm": {"fedavg": {"clients_per_round": 15}}, "selector": "random"}
    assert bool(question(conf)) == any(not torch.allclose(low(each), high(each), atol=1e-4) for each in sets)


@pytest.mark.parametrize(("changes", "asks"), [
    ({"attack": "none"}, False), ({"attack": "crash"}, False), ({"attack": "none", "train_step": mine("poisoning_step")}, True),
    ({"aggregator": mine("own_mean")}, True), ({"aggregator": "median", "attack": "nan"}, True),
    ({"aggregator": "median", "attack": "nan", "on_nan": "drop"}, False),
], ids=str)
def test_check_asks_only_if_somebody_can_attack(changes, asks):
    assert bool(question(ROUNDS | {"selector": "random"} | changes)) == asks


def test_a_quorum_keeps_the_whole_f():
    assert not question(BASE | {"algorithm": "parameter_server", "aggregator": "trimmed_mean", "quorum": 9, "steps": 2})


GRAPHS = {
    "apart": {"byzantine": [0, 10]}, "around one node": {"byzantine": [0, 2]}, "matchings": {"topology": "matchings"},
    "pull 2": {"topology": {"random_pull": {"degree": 2}}}, "pull 3": {"topology": {"random_pull": {"degree": 3}}},
    "pull 4": {"topology": {"random_pull": {"degree": 4}}}, "chain": {"topology": "chain", "byzantine": [5, 10]},
    "star": {"topology": "star", "byzantine": [0, 1]}, "dumbbell": {"topology": "dumbbell", "byzantine": [0, 1]},
    "irregular": {"topology": {"erdos_renyi": {"probability": 0.3}}, "byzantine": [0, 1]},
}
AROUND_OWN = ["clipped_gossip", {"clipped_gossip": {"tau": 1.0}}, "cs_plus", "gts"]


@pytest.mark.quick(rows=2)
@pytest.mark.parametrize("aggregator", AROUND_OWN, ids=str)
@pytest.mark.parametrize("graph", GRAPHS)
def test_check_asks_exactly_if_a_node_would_never_move(graph, aggregator):
    conf = GOSSIP | {"byzantine": [0, 1], "seed": 1, "aggregator": aggregator} | GRAPHS[graph]
    choice = registry.chosen("topology", conf["topology"])
    made, attackers = Topology(registry.function(choice), 20, 1, choice["weights"]), conf["byzantine"]
    rule, models = aggregation.make(aggregator, f=made.most_attackers(attackers)), torch.randn(20, 5, generator=torch.Generator().manual_seed(0))
    could, moved = set(), set()
    for step in made.steps_of_union():
        mixing = made.mixing(step)
        for node in set(range(20)) - set(attackers) - moved:
            is_incoming = mixing.exchange.receivers == node
            senders, weights = mixing.exchange.senders[is_incoming], mixing.weights[is_incoming]
            could |= {node} if set(senders) - set(attackers) else set()
            if len(senders) >= rule.f:
                result = rule(models[[node, *senders]], own=0, weights=np.append(1 - weights.sum(), weights))
                moved |= set() if torch.allclose(result, models[node]) else {node}
    assert bool(question(conf)) == bool(could - moved)


def test_the_question_in_gossip_gives_an_f_with_which_all_nodes_mix():
    conf = GOSSIP | {"byzantine": [0, 2]}
    assert all(words in question(conf) for words in ("17 of 18", "`f: 1`", "`f: 2`")) and not question(conf | {"f": 2})
    assert question(GOSSIP | {"byzantine": [0, 10], "aggregator": {"monna": {"keep": "n-2f"}}})


@pytest.mark.parametrize("aggregator", ["gts", "trimmed_mean"])
def test_the_build_asks_about_an_own_graph(aggregator, tmp_path):
    conf = GOSSIP | {"topology": mine("own_ring"), "aggregator": aggregator}
    simulate(tmp_path / "apart", conf | {"byzantine": [0, 10]}, allow=[__name__])
    with pytest.raises(SpecError, match="17 of 18"):
        simulate(tmp_path / "close", conf | {"byzantine": [0, 2]}, allow=[__name__])
