"""With `buffers: aggregate` and honest nodes, a running statistic is a mean of the nodes' values."""

import numpy as np
import pytest
import torch
from safetensors.torch import load_file
from torch import nn
from torch.utils.data import TensorDataset

from kuiper import registry
from kuiper.results.caveats import NEGATIVE_VARIANCE, caveats_in
from kuiper.results.corrections import POSSIBLY_WRONG, WRONG, faults_of, release_faults
from kuiper.results.corrections.statistics import aggregated_in_second_call
from kuiper.results.corrections.stored_run import StoredRun
from tests.support.jobs import answered, events
from tests.support.releases import as_made_by
from tests.support.simulating import simulate

SIZES = [8, 24, 48, 32]


def levels(node):
    """Return a node's constant features, whose running means tend to these values, and whose variances to 0."""
    return torch.tensor([2.0 * (node == 0), 2.0, 2.0 * (node % 2), 2.0 - node / 100])


def sites(nodes):
    def samples(node):
        count = SIZES[node % 4]
        return TensorDataset(torch.cat([levels(node).expand(count, -1), torch.randn(count, 1)], 1), torch.arange(count) % 2)

    return [samples(node) for node in range(nodes)], samples(0)


class Network(nn.Module):
    """Fails whenever a node or the server holds statistics outside the range of the initial and the measured ones."""

    def __init__(self, momentum, checks=True):
        super().__init__()
        self.norm, self.head, self.checks = nn.BatchNorm1d(5, momentum=momentum), nn.Linear(5, 2), checks

    def forward(self, x):
        shares = torch.cat([self.norm.running_mean[:4] / 2, self.norm.running_var[:4] * 7 / 8])  # A mixed batch of 8 has up to 8/7.
        assert not self.checks or (shares.min() >= -1e-5 and shares.max() <= 1 + 1e-5), shares
        return self.head(self.norm(x))


def send_initial(model, client, send):
    """Let odd clients begin each round from the initial statistics."""
    if client % 2:
        send.update({"norm.running_mean": torch.zeros(5), "norm.running_var": torch.ones(5)})


def check_clients(model, clients):
    for client in clients:
        torch.testing.assert_close(client.weights["norm.running_mean"][:4], levels(client.id))


def mine(name, **arguments):
    return {"_target_": f"{__name__}.{name}", **arguments}


EVERYONE = {"clients_per_round": 4, "overcommit": 1, "local_epochs": 1}
FEDBUFF = {"fedbuff": {"buffer": 2, "concurrency": 4, "local_steps": 1}}
FEDAVG = {"algorithm": {"fedavg": EVERYONE}}
SEND = FEDAVG | {"server_message": mine("send_initial")}


def run(folder, changes):
    """With a momentum of 1, a client's statistics are its levels. Gossip needs the usual momentum and more steps."""
    name, _ = registry.split(changes["algorithm"])
    if registry.table("algorithm")[name].get("_unit_") == "round":
        conf = {"rounds": 5, "steps": None, "num_workers": 4, "model": mine("Network", momentum=1.0)}
    else:
        conf = {"steps": 30, "num_workers": 8, "model": mine("Network", momentum=0.1)}
    conf |= {"dataset": mine("sites", nodes=conf["num_workers"]), "partition": "natural", "batch_size": 8, "eval_interval": 30,
             "buffers": "aggregate", "devices": "lognormal", "clock": "virtual"}
    return simulate(folder, conf | changes, allow=[__name__])


def job_of(name):
    if "clients_per_round" in registry.table("algorithm")[name]:
        return {"algorithm": {name: EVERYONE}, "client_holdout": 0.25 if name in ("ditto", "fedbn", "fedper", "local_only") else 0}
    special = {"fedbuff": {"algorithm": FEDBUFF}, "byzsgd": {"num_servers": 5}, "relay_sgd": {"topology": "chain"},
               "choco": {"compressor": "none"}, "deep_squeeze": {"compressor": "none"}, "diloco": {"algorithm.local_steps": 10}}
    return {"algorithm": name} | special.get(name, {})


JOBS = {name: job_of(name) for name in registry.table("algorithm")} | {
    "send": SEND,
    "send with median": SEND | {"aggregator": "median"},
    "server optimizer": FEDAVG | {"server_optimizer": "fedavgm"},
    "fedbuff with median": {"algorithm": FEDBUFF, "aggregator": "median"},
    "streaming diloco": {"algorithm": {"diloco": {"local_steps": 2, "fragments": 2, "mixing": 0.5}}},
    "quorum": {"algorithm": "parameter_server", "quorum": 2},
    "worker momentum": {"algorithm": "parameter_server", "worker_momentum": 0.9},
    "tight clipping": FEDAVG | {"aggregator": {"centered_clipping": {"tau": 0.5}}},
    "ring": {"algorithm": "d_psgd", "topology": "ring"},
    "elastic rounds": {"algorithm": {"elastic_gossip": {"local_steps": 2}}},
    "elastic scaled": {"algorithm": {"elastic_gossip": {"scaled": True, "alpha": 0.9}}},
} | {f"aggregator {name}": FEDAVG | {"aggregator": answered(name)} for name in registry.table("aggregator")}


@pytest.mark.parametrize("name", JOBS)
def test_statistics_stay_within_the_values_that_went_into_them(name, tmp_path):
    assert NEGATIVE_VARIANCE not in caveats_in(run(tmp_path, JOBS[name]))


def saved_mean(run_dir):
    return load_file(run_dir / "ps/model.safetensors")["norm.running_mean"][:4]


@pytest.mark.parametrize("changes", [{}, {"server_update": mine("check_clients")}])
def test_fedbuff_weights_the_values_of_stale_clients(changes, tmp_path):
    last = events(run(tmp_path, {"algorithm": FEDBUFF} | changes), "step")[-1]
    assert any(last["staleness"])
    weights = 1 / np.sqrt(1 + np.array(last["staleness"]))
    expected = np.average([levels(client) for client in last["clients"]], 0, weights)
    assert saved_mean(tmp_path).tolist() == pytest.approx(expected, abs=1e-6)


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("job", [JOBS["fednova"], SEND, SEND | {"server_update": mine("check_clients")}])
def test_statistics_are_the_mean_by_samples(job, tmp_path):
    expected = np.average([levels(client) for client in range(4)], 0, SIZES)
    assert saved_mean(run(tmp_path, job)).tolist() == pytest.approx(expected, abs=1e-6)


def weighted_mean(updates, f, samples):
    return samples @ updates / samples.sum(), samples


DEFENCES = [{"aggregator": "centered_clipping"}, {"aggregator": "cge"}, {"pre_aggregator": "nnm"}, {"aggregator": mine("weighted_mean")}]


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("threat", [{"f": 1}, {"num_byzantine": 1, "attack": "none"}])
@pytest.mark.parametrize("defence", DEFENCES)
def test_statistics_are_the_median_under_another_aggregator(defence, threat, tmp_path):
    expected = np.median([levels(client) for client in range(4)], 0)
    assert saved_mean(run(tmp_path, FEDAVG | defence | threat)).tolist() == pytest.approx(expected, abs=1e-6)


def one_level():
    samples = TensorDataset(torch.cat([levels(0).expand(64, -1), torch.randn(64, 1)], 1), torch.arange(64) % 2)
    return samples, samples


@pytest.mark.parametrize("aggregator", [{"fltrust_root": {"root_samples": 16}}, "gts"], ids=str)
@pytest.mark.parametrize(
    "job",
    [
        {"algorithm": {"fedavg": {"clients_per_round": 5, "overcommit": 1, "local_steps": 2}}, "rounds": 3},
        {"algorithm": "parameter_server", "steps": 6, "worker_momentum": 0.9},
        {"algorithm": {"diloco": {"local_steps": 2}}, "steps": 6},
    ],
    ids=["fedavg", "parameter_server", "diloco"],
)
def test_statistics_follow_a_plain_loop_under_a_majority_of_attackers(job, aggregator, tmp_path):
    conf = {
        "num_workers": 5,
        "num_byzantine": 3,
        "byzantine": [2, 3, 4],
        "attack": "sign_flip",
        "aggregator": aggregator,
        "batch_size": 8,
        "dataset": mine("one_level"),
        "partition": "iid",
        "model": mine("Network", momentum=0.1, checks=False),
    }
    norm = nn.BatchNorm1d(4, momentum=0.1)
    for _ in range(6):
        norm(levels(0).expand(8, -1))
    torch.testing.assert_close(saved_mean(simulate(tmp_path, conf | job, allow=[__name__])), norm.running_mean)


@pytest.mark.parametrize(("defence", "weights"), [*zip(DEFENCES, [None, None, None, SIZES], strict=True)])
def test_without_attackers_statistics_are_the_mean_with_the_weights_of_the_updates(defence, weights, tmp_path):
    expected = np.average([levels(client) for client in range(4)], 0, weights)
    assert saved_mean(run(tmp_path, FEDAVG | defence)).tolist() == pytest.approx(expected, abs=1e-6)


@pytest.mark.parametrize("job, is_affected", [(JOBS["aggregator cge"], True), (JOBS["aggregator cge"] | {"model": "softmax"}, False), (JOBS["aggregator median"], True),
                                              (JOBS["aggregator median"] | {"f": 1}, False), (FEDAVG, False),
                                              *((JOBS["aggregator foolsgold"] | {"f": f}, f == 2) for f in (1, 2))])
def test_runs_whose_aggregator_got_the_statistics_are_recognised(job, is_affected, tmp_path):
    assert bool(aggregated_in_second_call(StoredRun(run(tmp_path, job)))) == is_affected


def test_fedbuff_at_equal_speeds_is_fedavg(tmp_path):
    jobs = {"fedbuff": {"buffer": 4, "concurrency": 4}, "fedavg": {"clients_per_round": 4, "overcommit": 1}}
    common = {"devices": "uniform", "model": mine("Network", momentum=0.1)}
    runs = [run(tmp_path / name, {"algorithm": {name: each | {"local_steps": 2, "weighting": "uniform"}}} | common) for name, each in jobs.items()]
    assert len({events(each, "evaluation")[-1]["digest"] for each in runs}) == 1


@pytest.mark.parametrize("algorithm", ["fedavg", "fedper", "d_psgd"])
def test_a_run_says_that_an_attack_has_made_a_variance_negative(algorithm, tmp_path):
    attacked = {"num_byzantine": 1, "attack": "gaussian", "model": mine("Network", momentum=0.1, checks=False)}
    assert "norm.running_var" in caveats_in(run(tmp_path, JOBS[algorithm] | attacked))[NEGATIVE_VARIANCE]


@pytest.mark.parametrize("job, expected", [
    ({"algorithm": FEDBUFF}, [WRONG]),
    ({"algorithm": FEDBUFF, "server_update": mine("check_clients")}, [POSSIBLY_WRONG]),
    ({"algorithm": FEDBUFF, "buffers": "reestimate"}, []),
    ({"algorithm": FEDBUFF, "model": "softmax"}, []),
    ({"algorithm": {"fedbuff": {"buffer": 4, "concurrency": 4}}, "devices": "uniform"}, []),
    (JOBS["fedper"], []),
    (JOBS["fedper"] | {"algorithm": {"fedper": EVERYONE | {"head": ["norm"]}}}, [WRONG]),
    (JOBS["fedper"] | {"algorithm": {"fedper": EVERYONE | {"head": ["*.bias"]}}}, []),
    (JOBS["fedper"] | {"algorithm": {"fedper": EVERYONE | {"private_layers": 2}}, "model": {"mlp": {"hidden": [6], "norm": "batch"}}}, [POSSIBLY_WRONG]),
    (JOBS["fednova"], [WRONG]),
    ({"algorithm": {"fednova": {"clients_per_round": 4, "local_steps": 2}}}, []),
    (JOBS["fednova"] | {"batch_size": 48}, []),
    (JOBS["elastic_gossip"], [POSSIBLY_WRONG]),
    ({"algorithm": {"elastic_gossip": {"scaled": True}}}, []),
    (JOBS["elastic_gossip"] | {"buffers": "local"}, []),
    (JOBS["aggregator fltrust"], [POSSIBLY_WRONG]),
    (JOBS["aggregator fltrust_root"], []),
    (SEND, [POSSIBLY_WRONG]),
    (FEDAVG, []),
])
def test_only_affected_runs_of_earlier_releases_are_marked(job, expected, tmp_path):
    assert not release_faults(run(tmp_path, job))
    as_made_by("0.9.0", tmp_path)
    faults = faults_of(StoredRun(tmp_path), only_marked=True)
    assert {WRONG if each.is_certain else POSSIBLY_WRONG for each in faults if "step of fedbuff" not in each.correction.subject} == set(expected)
