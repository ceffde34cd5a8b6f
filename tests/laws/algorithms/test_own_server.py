"""The user's server step and messages, against plain loops and against jobs without them."""


import numpy as np
import pytest
import torch
from safetensors.torch import load_file

from kuiper._base.score import REJECTED
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import KuiperError
from kuiper.results.caveats import caveats_in
from kuiper.runtime.trial import trial
from tests.laws import own_servers as mine
from tests.laws.own_jobs import own, weights, without_counters
from tests.laws.own_server_jobs import ALLOW, ALONE, BASE, METHOD, RECORDED, algorithm, fn
from tests.support.jobs import events, trajectory, write_spec
from tests.support.node_data import sampled_batches
from tests.support.plain_loop import instantiate, plain_loop
from tests.support.simulating import simulate


@pytest.fixture
def run(tmp_path):
    def run(conf, name=None, **options):
        mine.CALLS.clear()
        return simulate(tmp_path / (name or str(len(list(tmp_path.iterdir())))), BASE | conf, allow=ALLOW, **options)

    return run


def configure(folder, conf):
    return compose(load(write_spec(folder, "job", BASE | conf, 0, allow=ALLOW), [], simulate=True), True, "run")


def message_of(error):
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    assert isinstance(error, KuiperError), error
    return str(error)


def reference(folder, conf, attacked=False, shares_model=True):
    """Return the plain loop of a job. The attack is that of FLIPPED."""
    code = conf | {"aggregator": median} if attacked else conf
    return plain_loop(instantiate((BASE | conf)["model"]), sampled_batches(configure(folder, conf)), code, rounds=3, local_steps=2, lr=0.05,
                      shares_model=shares_model, byzantine=conf.get("byzantine", ()), sign_flip=attacked)


def norms_of(plain):
    return [float(each["norm"]) for each in plain.results]


def median(updates, f):
    return updates.quantile(0.5, 0)


FLIPPED = {"aggregator": "median", "attack": "sign_flip", "num_byzantine": 1, "byzantine": [2]}


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("attacked", [False, True])
def test_fedavg_equals_a_plain_loop(tmp_path, run, attacked):
    conf = METHOD | {"model": own("net", norm=True), "self_check": True} | (FLIPPED if attacked else {})
    run_dir = run(conf)
    plain = reference(tmp_path, conf, attacked)
    torch.testing.assert_close(weights(run_dir), plain.server.weights())
    steps = events(run_dir, "step")
    assert [each["server_norm"] for each in steps] == pytest.approx(norms_of(plain), rel=1e-5)
    assert [each.get("train_pulled") for each in steps] == [None, 1, 1]


@pytest.mark.parametrize("attacked", [False, True])
def test_local_only_with_a_message_per_client_equals_a_plain_loop(tmp_path, run, attacked):
    conf = METHOD | ALONE | {"server_message": fn("message_for"), "self_check": True} | (FLIPPED if attacked else {})
    run_dir = run(conf)
    plain = reference(tmp_path, conf, attacked, shares_model=False)
    expected = {f"{node}/{name}": each for node, client in enumerate(plain.nodes) for name, each in client.weights().items()}
    torch.testing.assert_close(load_file(run_dir / "ps" / "private.safetensors"), expected)
    assert [each["server_norm"] for each in events(run_dir, "step")] == pytest.approx(norms_of(plain), rel=1e-5)


def test_a_class_keeps_its_module_and_optimizer_over_a_resume_and_they_are_saved(tmp_path, run):
    conf = METHOD | {"server_update": fn("Head", lr=0.1), "eval_interval": 2, "self_check": True}
    run(conf, "paused", pause_at=2)
    run_dir, server = run(conf, "paused", resume=True), reference(tmp_path, conf).server
    torch.testing.assert_close(weights(run_dir), server.weights())
    saved = load_file(run_dir / "ps" / "server.safetensors")
    torch.testing.assert_close([saved["self/head/weight"], saved["state/means"]], [server.code["server_update"].head.weight.data] * 2)


def test_server_update_gets_the_models_before_and_after_the_step_and_each_clients_answer(run):
    run(RECORDED | {"partition": {"zipf": {"min_samples": 8}}, "model": own("net", norm=True)})
    first, second, _ = {call["step"]: call for call in mine.CALLS}.values()
    assert [each.id for each in second["clients"]] == [0, 1, 2, 3] and second["step"] == 2
    assert sum(samples := [each.samples for each in second["clients"]]) == 120 and len(set(samples)) > 1
    torch.testing.assert_close(second["before"], first["after"], rtol=0, atol=0)
    mean = {name: sum(each.weights[name] * each.samples for each in second["clients"]) / 120 for name in second["clients"][0].weights}
    torch.testing.assert_close(mean, without_counters(second["after"]))
    for node, each in enumerate(second["clients"]):
        expected = {"value": torch.full((3,), node + 1.0).double(), "half": torch.tensor([node + 1.0]).bfloat16(), "id": torch.tensor(node),
                    "odd": torch.tensor([node % 2 == 1])} | ({} if node % 2 else {"even": torch.ones(2, 2)})
        torch.testing.assert_close(each.upload, expected, rtol=0, atol=0)
        assert all(tensor.is_contiguous() for tensor in each.weights.values())


@pytest.mark.parametrize("more", [{}, {"compressor": {"top_k": {"ratio": 0.3, "error_feedback": True}}}, {"aggregator": "centered_clipping", "f": 1}])
def test_a_server_update_that_does_nothing_changes_nothing(run, more):
    conf = {"model": {"convnet": {}}, "dataset": own("data", kind="large"), "buffers": "aggregate"} | more
    assert trajectory(run(conf | {"server_update": fn("nothing")})) == trajectory(run(conf))


def test_a_train_step_gets_the_message_without_a_server_update(run):
    conf = {"rounds": 1, "task": "classification"}
    sent = run(conf | {"train_step": fn("step"), "server_message": fn("shift"), "self_check": True})
    torch.testing.assert_close(weights(sent), weights(run(conf | {"train_step": fn("step_of_round_one")})), rtol=0, atol=0)


SLOW_LINKS = {"devices": {"uniform": {"ms_per_sample": 0, "kbit_per_s": 8, "latency": 0}}}
"""A byte takes a millisecond."""


def test_uploads_count_by_their_real_size_in_the_bytes_and_on_the_clock(run):
    sizes = [[1000, 2000, 3000, 4000], [8000, 1000, 1000, 1000], [1000, 1000, 1000, 1000]]
    plain, sent = (run(SLOW_LINKS | {"local_update": each}) for each in (fn("plain_update"), fn("sized_client", sizes=sizes)))
    around, waited = 8 + 8 + len('["dict","upload",["dict","bytes",["cpu","uint8",[1000]]]]') + 7, 0  # two lengths, the outline, padding
    for of_round, before, now in zip(sizes, events(plain, "step"), events(sent, "step"), strict=True):
        assert (now["bytes_out"] - before["bytes_out"], now["bytes_in"] - before["bytes_in"]) == (0, sum(of_round) + 4 * around)
        waited += (max(of_round) + around) / 1000
        assert now["clock"] - before["clock"] == pytest.approx(waited)
    assert not caveats_in(sent)


def test_the_clock_chooses_by_the_last_upload_also_after_a_resume_and_says_when_that_misled_it(run):
    sizes = [[1000] * 4, [1000] * 4, [1000] * 4]
    conf = SLOW_LINKS | {"algorithm": algorithm("fedavg", clients_per_round=3, overcommit=1.3), "eval_interval": 2}
    even = run(conf | {"local_update": fn("sized_client", sizes=sizes)})
    slow = sizes[1][events(even, "step")[1]["clients"][0]] = 9000
    conf |= {"local_update": fn("sized_client", sizes=sizes)}
    run(conf, "paused", pause_at=2)
    uneven = run(conf, "paused", resume=True)
    first, second, third = events(uneven, "step")
    assert second["clients"] == events(even, "step")[1]["clients"] and third["stragglers"] == [sizes[1].index(slow)]
    assert second["clock"] - first["clock"] == pytest.approx(first["clock"] + 8)
    assert not caveats_in(even) and caveats_in(uneven)["cohorts estimated"].startswith("in 1 of the rounds")


def test_a_tree_arrives_with_its_types_and_an_attack_reaches_the_leaves_that_have_honest_peers(run):
    run_dir = run(RECORDED | ALONE | {"local_update": fn("tree_client"), "attack": {"ipm": {"eps": 3}}, "num_byzantine": 1, "byzantine": [2]})
    for client, value in zip(mine.CALLS[-1]["clients"], (1, 2, -7, 4), strict=True):
        tensor, array = pair = client.upload[7].pop("pair")
        assert (type(pair), type(tensor), type(array)) == (tuple, torch.Tensor, np.ndarray)
        assert [*tensor.tolist(), *array] == pytest.approx([value] * 5)
        assert client.upload[7] == {"number": pytest.approx(value), "text": "aaa", "none": None}
        assert client.upload["rows"][0].tolist() == [[1, 1]] * (4 if client.id == 2 else 1)
    assert caveats_in(run_dir)["attack partly missed"].startswith("3 uploaded values were not attacked")


def test_a_resume_continues_the_state_of_an_attack_on_uploads(run):
    conf = METHOD | ALONE | {"rounds": 4, "eval_interval": 2, "num_byzantine": 1, "attack": fn("drifting")}
    run(conf, "paused", pause_at=2)
    norms = [[each["server_norm"] for each in events(one, "step")] for one in (run(conf, "paused", resume=True), run(conf))]
    assert norms[0] == norms[1] and norms[0][-1] > 2 * norms[0][1]


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("step", [{"local_update": fn("rated_client")}, {"train_step": fn("rated_step"), "task": "classification"}])
def test_no_call_gets_a_message_of_another_round_and_the_server_sees_only_real_rounds(run, step):
    conf = step | {"server_update": fn("rating_server"), "server_message": fn("whole_state")}
    run_dir = run(conf)
    assert mine.CALLS == [[30] * 4] * 3
    assert trajectory(run(conf | {"self_check": True})) == trajectory(run_dir)
    assert [each.get("train_late") for each in events(run_dir, "step")] == [None, None, 3 if "local_update" in step else None]


def test_a_clients_weights_load_without_the_frozen_and_private_tensors(run):
    conf = ALONE | {"algorithm": algorithm("fedper"), "model": fn("counting_net"), "rounds": 1}
    assert trajectory(run(conf | {"server_update": fn("loading")})) == trajectory(run(conf | {"server_update": fn("loading_loosely")}))


@pytest.mark.parametrize(("attack", "value"), [("sign_flip", -3), ({"ipm": {"eps": 2}}, -2 * (1 + 2 + 4) / 3), ("label_flip", 3)])
def test_attacks_on_updates_alter_the_floating_point_uploads(run, attack, value):
    run(RECORDED | ALONE | {"attack": attack, "num_byzantine": 1, "byzantine": [2]})
    uploads = [each.upload for each in mine.CALLS[-1]["clients"]]
    assert [float(each["value"][0]) for each in uploads] == pytest.approx([1, 2, value, 4])
    assert [int(each["id"]) for each in uploads] == [0, 1, 2, 3]


def test_on_nan_drops_a_client_whose_upload_is_not_finite(run):
    run(RECORDED | {"local_update": fn("constant_upload", nan_at=1), "on_nan": "drop"})
    assert [(each.id, int(each.upload["id"])) for each in mine.CALLS[-1]["clients"]] == [(0, 0), (2, 2), (3, 3)]


def test_rejected_clients_give_detection_rates(run):
    run_dir = run(RECORDED | {"server_update": fn("rejecting"), "attack": "sign_flip", "num_byzantine": 1, "byzantine": [2]})
    step = events(run_dir, "step")[-1]
    assert step["server_rejected"] == [0, 2] and [step[name] for name in REJECTED] == pytest.approx([100, 100 / 3])


def test_random_public_data_is_seeded_and_the_two_models_share_no_running_tensor(run):
    conf = {"model": fn("counting_net"), "server_update": fn("with_public_data", data=fn("public_data"))}
    first, second = (events(run(conf | {"self_check": checks}), "step")[-1] for checks in (False, True))
    assert first["server_data"] == second["server_data"] and first["server_calls"] == 2


def test_divergence_is_judged_after_server_update(run):
    assert events(run({"server_update": fn("faulty_server", fault="nan")}), "diverged")[0]["step"] == 1


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("conf", [METHOD, METHOD | ALONE | {"server_message": fn("message_for"), "evaluate": fn("telling"), "primary_metric": "top_1"}])
def test_a_resumed_run_equals_an_uninterrupted_one(run, conf):
    conf = conf | {"rounds": 4, "eval_interval": 2, "checkpoint_interval": 2, "attack": "mimic", "num_byzantine": 1}
    run(conf, "paused", pause_at=2)
    resumed, whole = run(conf, "paused", resume=True), run(conf)
    assert trajectory(resumed) == trajectory(whole)
    assert [each["server_norm"] for each in events(resumed, "step")] == [each["server_norm"] for each in events(whole, "step")]


@pytest.mark.parametrize(("name", "evaluate"), [("local_only", "telling"), ("fedavg", "telling"), ("fedavg", "without_state")])
def test_evaluate_gets_the_clients_id_and_state_and_a_fresh_message(run, name, evaluate):
    conf = METHOD | ALONE | {"algorithm": algorithm(name), "server_message": fn("numbered")}
    run_dir = run(conf | {"evaluate": fn(evaluate), "primary_metric": "top_1", "eval_interval": 1})
    # The score is 1000 node + 100 rounds + 10 step + client, with the last two from the message.
    expected = [1001 * 1.5 + 100 * step * (evaluate == "telling") + 10 * (step + 1) for step in range(4)]
    assert [each["nodes_mean"] for each in events(run_dir, "evaluation")] == pytest.approx(expected)
    assert len({each["bytes_out"] for each in events(run_dir, "step")}) == 1


@pytest.mark.parametrize(("conf", "text"), [
    *(({"local_update": fn("faulty_client", fault=fault)}, text) for fault, text in {
        "module": "upload['a'][0] is a Sequential", "key": "neither a string nor", "set": "holds a set", "long": "more than 500,000 entries"}.items()),
    ({"server_update": fn("loading"), **ALONE}, "none under local_only"),
    ({"server_update": fn("loading", fresh=True), "model": fn("frozen_net")}, "copy.deepcopy(model)"),
    ({"server_update": fn("faulty_server", fault="head"), **ALONE, "algorithm": algorithm("fedper")}, "4.weight, a private tensor"),
    ({"server_update": fn("faulty_server", fault="first"), "model": fn("frozen_net")}, "frozen parameter (model: 0.weight"),
    ({"server_update": fn("faulty_server", fault="rejected")}, "[99] as rejected"),
    ({"server_update": fn("faulty_server", fault="model")}, "returns a Sequential"),
    ({"server_update": fn("faulty_server", fault="weights")}, "it returns weights"),
    ({"server_update": fn("faulty_server", fault="few"), "aggregator": "median", "f": 1}, "`aggregate` got 2 tensors in round 1"),
    ({"server_update": fn("faulty_server", fault="dicts")}, "and got dict"),
    ({"server_update": fn("faulty_server", fault="object")}, "server_update: state['head'] is a Linear"),
    ({"server_message": fn("counting_message")}, "it changed `state`"),
    (METHOD | {"aggregator": "centered_clipping", "f": 1}, "keeps state"),
    (METHOD | {"aggregator": {"rlr": {"threshold": 2}}, "f": 1}, "only to changes"),
    ({"local_update": fn("constant_upload"), "local_dp": "gaussian"}, "not the `upload`"),
    ({"local_update": fn("constant_upload"), "algorithm": {"diloco": {"local_steps": 2}}, "rounds": None, "steps": 2}, "takes `upload`, and algorithm diloco"),
])
def test_a_fault_stops_the_job_and_is_named(run, conf, text):
    with pytest.raises((KuiperError, ExceptionGroup)) as raised:
        run(conf)
    assert text in message_of(raised.value)


@pytest.mark.parametrize(("conf", "text"), [
    ({"algorithm": {"fedbuff": {"buffer": 2, "concurrency": 4}}, "clock": "wall"}, "asynchronous"),
    ({"algorithm": "d_psgd", "rounds": None, "steps": 2}, "choose a federated algorithm"),
    ({"algorithm": algorithm("scaffold"), "local_update": None}, "control variates"),
    ({"central_dp": {"gaussian": {"noise": 1}}, "algorithm": algorithm("fedavg", weighting="uniform")}, "would see single updates"),
    ({"local_dp": "gaussian"}, "not the `upload`"),
    ({"attack": {"ipm": {"knowledge": "own"}}, "num_byzantine": 1}, "cannot be computed for the `upload`"),
    ({"aggregator": "fltrust_root"}, "gets no `received`"),
    ({"evaluate": fn("telling"), "partition": "iid"}, "no client is scored on its own data"),
    (ALONE | FLIPPED | {"local_update": fn("plain_update")}, "does not use it"),
    ({"server_update": fn("misspelt_server")}, "did you mean 'state'"),
    ({"server_update": {"function": "mine.server"}}, "names no _target_"),
])
def test_check_refuses_with_the_reason(tmp_path, conf, text):
    with pytest.raises(KuiperError) as raised:
        configure(tmp_path, METHOD | conf)
    assert text in str(raised.value)


@pytest.mark.parametrize(("conf", "text"), [
    (RECORDED | FLIPPED, "does not alter the uploads 'id', 'odd'"),
    (RECORDED | ALONE | FLIPPED | {"rounds": 1}, "did not call `aggregate`"),
    (METHOD | {"server_optimizer": "fedadam"}, "its state includes the updates of clients"),
    ({"server_message": fn("shift")}, "no function takes `received`"),
    ({"local_update": fn("constant_upload")}, "has no server_update"),
    ({"server_update": fn("faulty_server", fault="global"), "self_check": True, "rounds": 1}, "called again on the same inputs"),
    (METHOD | {"self_check": True}, None),
    (METHOD | ALONE | FLIPPED | {"attack": "optimal_ipm"}, "does not alter the uploads 'counts'"),
])
def test_check_build_reports_what_has_no_effect(tmp_path, conf, text):
    found = trial(configure(tmp_path, conf))
    assert not found["problems"]
    assert any(text in line for line in found["warnings"]) if text else not found["warnings"], found["warnings"]


def test_check_build_finds_an_error_of_the_server_in_a_real_round(tmp_path):
    [problem] = trial(configure(tmp_path, {"server_update": fn("faulty_server", fault="rejected")}))["problems"]
    assert problem["key"] == "server_update" and "[99] as rejected" in problem["message"]


def test_without_the_new_keys_a_parameter_of_such_a_name_keeps_its_default(run):
    assert trajectory(run({"local_update": fn("released_client")})) == trajectory(run({"local_update": fn("plain_update")}))
