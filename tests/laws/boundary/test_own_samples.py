"""The user's functions get the user's Dataset, as in the repository's script."""

from collections import Counter
from functools import partial

import numpy as np
import pytest
import torch
from torch.utils.data import Subset

from kuiper.compat.keys import comparable, with_defaults
from kuiper.errors import JobFailed
from kuiper.runtime.cores import Cores
from tests.laws import own_datasets as mine
from tests.laws import own_jobs
from tests.laws.own_datasets import CLIENTS, SEEN
from tests.support import forked
from tests.support.jobs import events, trajectory, write_spec
from tests.support.node_data import NodeData
from tests.support.plain_loop import plain_loop
from tests.support.simulating import simulate, ungrouped

close = partial(torch.testing.assert_close, rtol=0, atol=1e-5)
ALLOW, ROUNDS = {"allow": ["tests.laws"]}, 3
SPLITS = ("sets", "overlapping", "per_client")


def own(name, **arguments):
    return {"_target_": f"{mine.__name__}.{name}", **arguments}


def job(client, split="overlapping", **more):
    algorithm = {"clients_per_round": CLIENTS, "overcommit": 1, "local_steps": 1, "weighting": "uniform"}
    return {"algorithm": {"fedavg": algorithm}, "num_workers": CLIENTS, "dataset": own("data", split=split),
            "model": own("net"), "task": "classification", "local_update": own(client) if isinstance(client, str) else client,
            "batch_size": mine.BATCH, "rounds": ROUNDS, "eval_interval": 1, "checkpoint_interval": 1, **more}


def run(folder, conf, **options):
    SEEN.clear()
    with ungrouped():
        return simulate(folder, {key: value for key, value in conf.items() if value is not None}, **options, **ALLOW)


def script(client, split):
    sets = NodeData(mine.script_sets(split), lambda node, number: [0])
    return plain_loop(mine.net, sets, {"local_update": own(client)}, rounds=ROUNDS, lr=0.1).server


def last_round():
    latest = {node: data for node, step, data in SEEN if step == ROUNDS}
    return [latest[node] for node in range(CLIENTS)]


def warnings_in(caplog):
    return [each.getMessage() for each in caplog.records if each.levelname == "WARNING"]


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize(("client", "split"), [
    *((client, split) for client in ("balancing", "slicing", "KeepingLoader", "KeepingDataset") for split in SPLITS),
    ("relabelling_a_copy", "sets"), ("restoring_transform", "sets"),
])
def test_a_client_equals_its_script_and_resumes(client, split, tmp_path, caplog):
    whole = run(tmp_path / "whole", job(client, split))
    close(own_jobs.weights(whole), script(client, split).weights())
    run(tmp_path / "resumed", job(client, split), pause_at=1)
    resumed = run(tmp_path / "resumed", job(client, split), resume=True)
    assert trajectory(resumed) == trajectory(whole) and not warnings_in(caplog)


@pytest.mark.parametrize("conf", [
    job("balancing", "sets"), job("KeepingLoader"), job("KeepingDataset", "per_client"),
], ids=["balancing", "KeepingLoader", "KeepingDataset"])
def test_the_pool_and_real_processes_equal_one_process(conf, tmp_path, caplog):
    expected = trajectory(run(tmp_path / "one", conf))
    assert trajectory(run(tmp_path / "pool", conf | {"pool": 2}, pool=Cores(1))) == expected
    assert not warnings_in(caplog)
    assert trajectory(forked.follow(write_spec(tmp_path, "job", conf, 2, **ALLOW))) == expected


@pytest.mark.parametrize("own_samples", [False, True])
def test_the_self_check_accepts_random_transforms_with_state_and_a_message(own_samples, tmp_path, caplog):
    conf = job("visiting", server_message=own("message"), own_samples=own_samples)
    assert trajectory(run(tmp_path / "checked", conf)) == trajectory(run(tmp_path / "unchecked", conf | {"self_check": False}))
    assert not warnings_in(caplog)


def test_client_dataset_gives_each_client_its_own(tmp_path):
    conf = job("balancing", client_dataset=own("client_data"), dataset=None, partition=None)
    close(own_jobs.weights(run(tmp_path, conf)), script("balancing", "per_client").weights())


@pytest.mark.parametrize("split", ["sets", "overlapping"])
@pytest.mark.parametrize("held", [{}, {"validation": 0.2}, {"client_holdout": 0.25}], ids=str)
def test_indices_are_in_the_users_order_without_held_out_samples(split, held, tmp_path):
    evaluation = events(run(tmp_path, job("observing", split, evaluate=own("evaluate_indices"), **held)), "evaluation")[-1]
    for found, whole in zip(last_round(), mine.script_sets(split), strict=True):
        assert isinstance(found, Subset) and type(found.dataset) is mine.Points and type(found.indices) is list
        assert found.indices == [each for each in whole.indices if each in found.indices] != sorted(found.indices)
        assert (len(found) < len(whole)) == bool(held)
        assert found.targets == [whole.dataset.targets[each] for each in found.indices]
    assert evaluation["numbers"] == pytest.approx(sum(range(mine.SIZE, mine.SIZE + 30)))


@pytest.mark.quick
def test_validation_samples_are_those_that_no_client_has(tmp_path):
    run(tmp_path, job("observing", evaluate=own("evaluate_observing"), validation=0.2))
    held_out = next(each for who, _, each in reversed(SEEN) if who == "evaluate" and isinstance(each, Subset))
    trained = {index for each in last_round() for index in each.indices}
    assert sorted([*trained, *held_out.indices]) == list(range(mine.SIZE))


@pytest.mark.parametrize("more", [{"partition": "iid"}, {"client_test": "pooled", "client_holdout": 0.25}], ids=str)
def test_a_client_with_samples_of_several_datasets_gets_a_subset_of_them_all(more, tmp_path):
    run(tmp_path, job("observing", "per_client", **more))
    for found in last_round():
        assert isinstance(found, Subset) and found.targets == [y for _, y in found]
        assert {type(y) for _, y in found} == {int}


@pytest.mark.parametrize("own_samples", [False, True])
@pytest.mark.parametrize("kind", mine.KINDS)
def test_targets_have_the_type_that_each_clients_dataset_has(kind, own_samples, tmp_path):
    run(tmp_path, job("observing", dataset=own("of_kind", kind=kind), own_samples=own_samples))
    expected = mine.of_kind(kind)[0]
    assert {type(data.targets) for _, _, data in SEEN} == {type(expected[0].targets)}
    assert [list(each.targets) for each in last_round()] == [list(each.targets) for each in expected]


def test_trial_calls_get_part_of_one_client_and_reads_count_as_work(tmp_path):
    run_dir = run(tmp_path, job("observing", clock="virtual"))
    largest, lengths = mine.groups("overlapping")[2], [len(data) for _, _, data in SEEN[: -ROUNDS * CLIENTS]]
    assert lengths[:2] == [mine.SIZE // CLIENTS] * 2 and set(lengths[2:]) == {2 * mine.BATCH}
    assert set(SEEN[0][2].indices) < set(largest)
    default = run(tmp_path / "default", job("observing", clock="virtual", own_samples=False))
    assert [each["train_clock"] for each in events(run_dir, "evaluation")] == [each["train_clock"] for each in events(default, "evaluation")]


@pytest.mark.parametrize("more", [
    {"attack": "label_flip", "num_byzantine": 1, "byzantine": [1], "f": 0}, {"label_noise": {"clients": 0.34, "rate": 1.0}},
], ids=["attack", "label_noise"])
def test_changed_labels_reach_their_client(more, tmp_path):
    run(tmp_path, job("observing", "per_client", **more))
    changed = [[int(y) for _, y in found] != whole.dataset.targets for found, whole in zip(last_round(), mine.script_sets("per_client"))]
    assert sum(changed) == 1 and changed == [not isinstance(each, Subset) for each in last_round()]
    assert {tuple(map(type, sample)) for each in last_round() for sample in each} == {(torch.Tensor, int)}


def test_a_built_in_dataset_is_read_as_without_the_key(tmp_path):
    conf = job("ordinary", dataset="digits", model="softmax", own_samples=True, rounds=1)
    assert trajectory(run(tmp_path / "with", conf)) == trajectory(run(tmp_path / "without", conf | {"own_samples": False}))


@pytest.mark.parametrize(("conf", "name"), [
    *((job(own("editing", edit=edit)), edit.removeprefix("subset_")) for edit in ("targets", "data", "transform", "subset_targets", "subset_transform")),
    (job(own("editing", edit="constant", only=2)), "targets"),
    (job("ordinary", evaluate=own("evaluate_editing"), task="custom"), "targets"),
])
def test_an_edit_of_the_dataset_stops_the_job(conf, name, tmp_path):
    with pytest.raises(JobFailed, match=f"changes `{name}`"):
        run(tmp_path, conf)


def test_the_edit_of_a_job_that_has_failed_does_not_stop_the_next_one(tmp_path):
    with pytest.raises(ZeroDivisionError):
        run(tmp_path / "failed", job("failing"))
    assert events(run(tmp_path / "next", job("ordinary")), "evaluation")[-1]["step"] == ROUNDS


def test_evaluate_gets_the_test_set_itself_and_chooses_the_primary_metric(tmp_path):
    run_dir = run(tmp_path, job("balancing", evaluate=own("evaluate_raw"), task="custom"))
    test = mine.data()[1]
    hits = script("balancing", "overlapping").model(torch.tensor(test.data)).argmax(1).numpy() == test.targets
    assert events(run_dir, "evaluation")[-1]["top_1"] == pytest.approx(100 * hits.mean())


def test_personal_model_and_evaluate_get_each_clients_own_sets(tmp_path):
    conf = job("ordinary", "per_client", personal_model=own("fine_tuned"), evaluate=own("evaluate_indices"))
    evaluation = events(run(tmp_path, conf), "evaluation")[-1]
    train, tests = mine.data("per_client")
    assert [each.dataset.targets for _, _, each in SEEN[-CLIENTS:]] == [each.targets for each in train]
    assert evaluation["nodes_mean_commonest"] == pytest.approx(np.mean([max(Counter(each.targets).values()) for each in tests]))


def test_a_stored_run_without_the_key_had_copies():
    assert "own_samples" not in comparable(with_defaults({})) and comparable({"own_samples": True})["own_samples"]
