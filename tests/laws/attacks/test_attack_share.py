"""The attackers' share of the accepted messages: measured by the run, and noted in tables."""


import pytest

import kuiper
from kuiper.record import load_perf
from kuiper.results.attack_shares import share_lines
from tests.support.jobs import events
from tests.support.simulating import simulate

BASE = {"dataset": {"synthetic": {"samples": 400, "test_samples": 20, "features": 4}}, "model": "softmax", "batch_size": 2,
        "save_model": "none", "attack": "sign_flip"}
FEDAVG = BASE | {"algorithm": "fedavg", "selector": "random", "num_workers": 100, "num_byzantine": 20, "rounds": 30, "eval_interval": 30}
SERVER = BASE | {"algorithm": "parameter_server", "num_workers": 10, "num_byzantine": 2, "steps": 3}


def shares(run_dir):
    return load_perf(run_dir / "ps" / "training_perf").get("attack_shares")


@pytest.mark.quick
def test_the_record_has_the_share_of_the_listed_clients_and_only_a_real_shift_is_noted(tmp_path):
    conf = FEDAVG | {"aggregator": "median", "byzantine": list(range(20)), "algorithm.local_steps": 1}
    for name, overcommit in (("shifted", 2), ("sampled", 1)):
        run = simulate(tmp_path / name, conf | {"algorithm.overcommit": overcommit})
        counts = [sum(client < 20 for client in step["clients"]) for step in events(run, "step")]
        share, over = sum(counts) / 300, sum(count > 2 for count in counts)
        assert shares(run) == {"worker": {"nominal": 0.2, "share": share, "accepted": 300, "steps": 30, "steps_over_f": over}}
        [line] = share_lines(run / "ps" / "training_perf", "round")
        assert f"{share:.1%}" in line and f"{over} of 30" in line and over and share != 0.2
        notes = [note for note in map(str, kuiper.table(kuiper.load(run)).notes) if "accepted" in note]
        assert [f"{share:.1%}" in note for note in notes] == [True] * (name == "shifted")


@pytest.mark.parametrize(("more", "role", "share", "over_f"), [
    ({"quorum": 5}, "worker", 2 / 5, 0),
    ({"quorum": 5, "f": 1}, "worker", 2 / 5, 3),
    ({"algorithm": "all_reduce"}, "worker", 2 / 10, None),
    ({"algorithm": "collectives", "aggregator": "average", "f": 1, "attack": "ipm"}, "worker", 2 / 10, 3),
    ({"algorithm": "byzsgd", "aggregator": "average", "num_servers": 3}, "worker", 2 / 8, 0),
    ({"algorithm": "robust_gossip", "aggregator": "average", "topology": "ring", "byzantine": [0, 2], "f": 1}, "worker", 4 / 16, 3),  # node 1 is between them
    ({"algorithm": "robust_gossip", "aggregator": "average", "topology": "ring", "byzantine": [0, 5], "f": 1, "attack": "ipm"}, "worker", 4 / 16, 0),
    ({"algorithm": "byzsgd", "aggregator": "average", "num_servers": 5, "num_byzantine_servers": 1, "server_attack": "sign_flip"}, "server", 1 / 4, 0),
])
def test_each_family_measures_its_share(more, role, share, over_f, tmp_path):
    measured = shares(simulate(tmp_path, SERVER | more))[role]
    assert (measured["share"], measured["steps_over_f"], measured["steps"]) == (share, over_f, 3)


def test_a_resumed_run_has_the_share_of_an_uninterrupted_one(tmp_path):
    conf = FEDAVG | {"rounds": 4, "eval_interval": 2, "checkpoint_interval": 2, "algorithm.local_steps": 1}
    resumed = simulate(simulate(tmp_path / "b", conf, pause_at=2), conf, resume=True)
    assert shares(resumed) == shares(simulate(tmp_path / "a", conf)) and shares(resumed)["worker"]["steps"] == 4
