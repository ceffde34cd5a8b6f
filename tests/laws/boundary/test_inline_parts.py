"""A component that the spec names inline gives the results of the built-in one that it imitates."""

import pytest
import torch
from safetensors.torch import load_file

from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import SpecError
from kuiper.record.metrics import read_metrics
from kuiper.runtime.trial import trial
from tests.support import own_parts
from tests.support.building import PartBuilder
from tests.support.simulating import simulate

DATA = {"dataset": {"synthetic": {"samples": 96, "test_samples": 32, "features": 6, "classes": 3}}, "batch_size": 4,
        "model": {"mlp": {"hidden": [8]}}, "optimizer": {"sgd": {"lr": 0.1}}, "num_workers": 7}
STEPS = DATA | {"algorithm": "parameter_server", "steps": 4, "num_byzantine": 1, "attack": {"reverse": {"c": 30.0}}}
COHORT = {"clients_per_round": 3, "local_steps": 2, "overcommit": 1.0}
ROUNDS = DATA | {"algorithm": {"fedavg": COHORT}, "rounds": 4}
BATCH_NORM = {"model": {"mlp": {"hidden": [8], "norm": "batch"}}, "buffers": "aggregate"}
ALLOW = [own_parts.__name__]


def mine(name, **keys):
    return {"_target_": f"{own_parts.__name__}.{name}", **keys}


def run(folder, conf, **options):
    simulate(folder, conf, allow=ALLOW, **options)
    return [line for line in read_metrics(folder / "ps" / "metrics.jsonl") if line["event"] == "step"]


def model(folder):
    return load_file(folder / "ps" / "model.safetensors")


MOMENTUM = {"_target_": "torch.optim.SGD", "lr": 0.7, "momentum": 0.5}, {"fedavgm": {"lr": 0.7, "momentum": 0.5}}
SAME = {
    "aggregator": (STEPS, "aggregator", mine("multi_krum"), {"multi_krum": {"m": 6}}),
    "aggregator with statistics": (STEPS | BATCH_NORM, "aggregator", mine("multi_krum"), {"multi_krum": {"m": 6}}),
    "aggregator after nnm": (STEPS | {"pre_aggregator": "nnm"}, "aggregator", mine("median"), "median"),
    "base of ctma": (STEPS, "aggregator", {"ctma": {"base": mine("median")}}, {"ctma": {"base": "median"}}),
    "pre_aggregator": (STEPS | {"aggregator": "median"}, "pre_aggregator", mine("clip", c=0.1), {"clip": {"c": 0.1}}),
    "pre_aggregators": (STEPS | {"aggregator": "median"}, "pre_aggregator", [mine("clip", c=0.1), "nnm"], [{"clip": {"c": 0.1}}, "nnm"]),
    "attack": (STEPS, "attack", mine("ipm", eps=3.0), {"ipm": {"eps": 3.0}}),
    "attack on rows": (STEPS, "attack", mine("negate", _acts_on_="rows"), "sign_flip"),
    "attack on labels": (STEPS, "attack", mine("flip", _acts_on_="labels"), "label_flip"),
    "compressor": (ROUNDS | BATCH_NORM, "compressor", mine("TopK", ratio=0.2), {"top_k": {"ratio": 0.2, "error_feedback": False}}),
    "error feedback": (ROUNDS, "compressor", mine("TopK", ratio=0.2, error_feedback=True), {"top_k": {"ratio": 0.2}}),
    "dtypes of a compressor": (ROUNDS, "compressor", mine("Mixed"), "bfloat16"),
    "shapes of a fragment": (STEPS | BATCH_NORM | {"algorithm": {"diloco": {"local_steps": 3, "fragments": 3}}}, "compressor", mine("PerTensor"), "none"),
    "class of a selector": (ROUNDS, "selector", {"_target_": "kuiper.selection.round_robin.RoundRobin"}, "round_robin"),
    "partition": (ROUNDS, "partition", {"_target_": "kuiper.data.partition.dirichlet", "alpha": 0.5}, "dirichlet"),
    "server_optimizer": (ROUNDS | BATCH_NORM, "server_optimizer", *MOMENTUM),
    "server_optimizer beside state": (ROUNDS | {"algorithm": {"scaffold": COHORT}}, "server_optimizer", *MOMENTUM),
    "server_optimizer with private tensors": (ROUNDS | {"algorithm": {"fedbn": COHORT}, "client_holdout": 0.25} | BATCH_NORM, "server_optimizer", *MOMENTUM),
}


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("base, key, inline, built_in", SAME.values(), ids=SAME)
def test_an_inline_component_equals_the_built_in_one(base, key, inline, built_in, tmp_path):
    ours, theirs = run(tmp_path / "inline", base | {key: inline}), run(tmp_path / "built-in", base | {key: built_in})
    torch.testing.assert_close(model(tmp_path / "inline"), model(tmp_path / "built-in"))
    for name in ("attackers_rejected", "honest_rejected", "influence"):
        assert [line.get(name) for line in ours] == pytest.approx([line.get(name) for line in theirs])


@pytest.mark.parametrize("aggregator, expected", [
    (mine("multi_krum"), (100, 0, 0)),
    (mine("reports", weights=[1, 4, 4, 4, 4, 4, 7]), (75, 0, 1 / 28)),
    (mine("by_sender", _context_=["nodes"]), (100, 0, 0)),
    (mine("reports", weights=[float("nan")] * 7), (None, None, None)),
])
def test_reported_weights_give_the_rejection_rates(aggregator, expected, tmp_path):
    for line in run(tmp_path, STEPS | {"aggregator": aggregator, "byzantine": [0]}):
        assert tuple(map(line.get, ("attackers_rejected", "honest_rejected", "influence"))) == pytest.approx(expected)


def test_weights_count_only_after_a_pre_aggregator_that_keeps_the_senders(tmp_path):
    conf = STEPS | {"aggregator": mine("multi_krum"), "byzantine": [0]}
    assert "attackers_rejected" not in run(tmp_path / "a", conf | {"pre_aggregator": mine("reverse_order")})[0]
    assert run(tmp_path / "b", conf | {"pre_aggregator": mine("clip", c=10.0, _keeps_senders_=True)})[0]["attackers_rejected"] == 100


def test_a_compressor_is_charged_the_bytes_of_its_tensors(tmp_path):
    plain, mixed = run(tmp_path / "a", ROUNDS | {"on_nan": "drop"}), run(tmp_path / "b", ROUNDS | {"compressor": mine("Mixed")})
    values = sum(each.numel() for each in model(tmp_path / "a").values())
    assert plain[0]["bytes_in"] - mixed[0]["bytes_in"] == 3 * (4 * values - (3 + 2 * values + 8))


def test_a_selector_function_chooses_the_clients(tmp_path):
    lines = run(tmp_path, ROUNDS | {"selector": mine("in_turn")})
    assert [line["clients"] for line in lines] == [[1, 2, 3], [2, 3, 4], [3, 4, 5], [4, 5, 6]]


def test_a_group_file_can_name_a_selector_function(tmp_path):
    (tmp_path / "groups" / "selector").mkdir(parents=True)
    (tmp_path / "groups" / "selector" / "in_turn.yaml").write_text(f"_target_: {own_parts.__name__}.in_turn\n_inline_: true\n")
    assert run(tmp_path, ROUNDS | {"selector": "in_turn"})[0]["clients"] == [1, 2, 3]


def test_utilities_and_the_state_of_a_server_optimizer_survive_a_resume(tmp_path):
    conf = ROUNDS | {"selector": mine("untried_then_useful"), "server_optimizer": {"_target_": "torch.optim.Adam", "lr": 0.1}, "checkpoint_interval": 2}
    whole = [line["clients"] for line in run(tmp_path / "whole", conf)]
    assert whole[:2] == [[0, 1, 2], [3, 4, 5]] and 6 in whole[2]
    run(tmp_path / "resumed", conf, pause_at=2)
    assert [line["clients"] for line in run(tmp_path / "resumed", conf, resume=True)] == whole
    torch.testing.assert_close(model(tmp_path / "resumed"), model(tmp_path / "whole"), rtol=0, atol=0)


def test_a_server_optimizer_applies_its_parameter_groups(tmp_path):
    frozen = {"_target_": "torch.optim.SGD", "lr": 1.0, "param_groups": [{"params": "*bias", "lr": 0.0}]}
    run(tmp_path / "a", ROUNDS | {"server_optimizer": frozen})
    run(tmp_path / "b", ROUNDS | {"server_optimizer": {"average": {"lr": 0.0}}})
    trained, initial = model(tmp_path / "a"), model(tmp_path / "b")
    assert {name: torch.equal(trained[name], initial[name]) for name in trained} == {name: name.endswith("bias") for name in trained}


@pytest.mark.parametrize("momentum", [0.0, 0.9])
def test_a_defence_is_warned_of_the_state_of_a_torch_optimizer(momentum):
    found = trial(checked(ROUNDS | {"server_update": mine("reject_first"), "server_optimizer": {"_target_": "torch.optim.SGD", "momentum": momentum}}))
    assert not found["problems"]
    assert any("server_optimizer: its state" in line for line in found["warnings"]) == bool(momentum)


def test_a_partition_may_return_tensors_and_cannot_change_the_labels():
    builder = PartBuilder(checked(ROUNDS | {"partition": mine("growing")}))
    labels = (data := builder.dataset()).labels.clone()
    assert [each.tolist() for each in builder.shards(data)[:2]] == [[0, 1, 2, 3], [10, 11, 12, 13, 14]]
    assert torch.equal(data.labels, labels)


def checked(conf):
    return compose(load({"job_name": "job", "allow": ALLOW, "job_conf": conf}, simulate=True), True)


@pytest.mark.parametrize("conf, says", [
    (STEPS | {"aggregator": mine("median", trim=1)}, "takes no parameter 'trim'"),
    (STEPS | {"aggregator": mine("by_sender")}, r"add `_context_: \[nodes\]`"),
    (STEPS | {"algorithm": "robust_gossip", "aggregator": mine("near_model", _context_=["model"])}, "the first row is the node.s own"),
    (STEPS | {"aggregator": mine("median", _needs_={"f": 7})}, "needs n >= 7 f"),
    (STEPS | {"aggregator": mine("median", _args_=[1])}, "give each argument by name"),
    (STEPS | {"aggregator": {"_target_": "os.system"}}, "not in a module that may be built from"),
    (STEPS | {"pre_aggregator": [{"_target_": "os.system"}]}, "not in a module that may be built from"),
    (STEPS | {"pre_aggregator": mine("clip", c={"_target_": "os.system"})}, "not in a module that may be built from"),
    (STEPS | {"pre_aggregator": mine("clip")}, "needs a parameter 'c'"),
    (STEPS | {"attack": mine("negate")}, "change `_acts_on_`, which is gather"),
    (STEPS | {"attack": mine("negate", _acts_on_="weights")}, "_acts_on_"),
    (STEPS | {"selector": mine("in_turn")}, "does not use it"),
    (ROUNDS | {"compressor": mine("TopK", ratio=0.1, error_feedback="always")}, "error_feedback"),
    (ROUNDS | {"server_optimizer": mine("of_model", lr=1)}, "takes no parameter 'lr'"),
    (ROUNDS | {"devices": mine("median")}, "names a _target_"),
])
def test_check_refuses(conf, says):
    with pytest.raises(SpecError, match=says):
        checked(conf)


@pytest.mark.parametrize("conf, says", [
    (STEPS | {"aggregator": mine("reports", weights=[1, 2])}, r"weights of shape \[2\] for 7 inputs"),
    (STEPS | {"aggregator": mine("reports", weights=[-1] * 7)}, "negative weight"),
    (STEPS | {"aggregator": mine("reports", weights="all")}, "a str as its weights"),
    (STEPS | {"pre_aggregator": mine("median")}, "pre_aggregator: makes shape"),
    (ROUNDS | {"selector": mine("twice_the_first")}, r"selector: returns \[0 0 0\] in round 1"),
    (ROUNDS | {"compressor": mine("Threshold")}, r"compressor: encode returns float32\[\d+\] at step 1"),
    (ROUNDS | {"compressor": mine("Shortened")}, "compressor: decode returns shape"),
    (ROUNDS | {"compressor": {"_target_": "torch.nn.Identity"}}, "compressor: its target returns Identity"),
    (DATA | {"algorithm": "choco", "steps": 2, "compressor": mine("Tripled")}, "needs a contraction"),
    (ROUNDS | {"partition": mine("one_shard")}, "partition: gives 1 shards for 7 nodes"),
    (ROUNDS | {"partition": mine("growing", offset=-1)}, "index -1.* 0 to 95"),
    (ROUNDS | {"server_optimizer": mine("of_model")}, "server_optimizer: its target takes `model`"),
    (ROUNDS | {"server_optimizer": {"_target_": "torch.optim.LBFGS"}}, "(?s)server_optimizer: LBFGS needs a closure.*`server_update`"),
])
def test_a_wrong_result_stops_the_job(conf, says, tmp_path):
    with pytest.RaisesGroup(pytest.RaisesExc(SpecError, match=says), allow_unwrapped=True):
        run(tmp_path, conf)
