"""The user's functions behave as if every node and the server had their own module, instance and DataLoader."""

import pickle

import numpy as np
import pytest
import torch
from torch.utils.data import DataLoader

from kuiper.boundary.seeding import global_states, seeded
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import JobFailed, SpecError
from kuiper.learner.user_code.local_data import of_node
from kuiper.random import keys
from kuiper.results.caveats import ATTRIBUTES_LOST, UNCHECKED, caveats_in
from tests.emulated_gpu import emulated_gpu
from tests.laws import client_habits as mine
from tests.laws import ways
from tests.laws.own_jobs import weights
from tests.support import forked
from tests.support.building import PartBuilder
from tests.support.jobs import events, write_spec
from tests.support.node_data import full_batches
from tests.support.plain_loop import plain_loop, ring
from tests.support.resuming import forget_last_checkpoint, run_config


def own(name, module="client_habits", **arguments):
    return {"_target_": f"tests.laws.{module}.{name}", **arguments}


BASE = {"algorithm": {"fedavg": {"clients_per_round": 4, "overcommit": 1, "local_steps": 1}}, "num_workers": 4, "dataset": own("data", "ways"),
        "partition": own("in_order", "ways"), "model": own("Net"), "batch_size": 6, "rounds": 4, "eval_interval": 2, "checkpoint_interval": 2}
PEERS = {"algorithm": "d_psgd", "topology": "ring", "rounds": None, "steps": 4, "peer_update": own("masked_mix")}
HABITS = {name: {} for name in ("width", "shrinking", "in_place", "reset", "teacher", "lazy_buffer", "hook", "sized", "counted", "Usual", "OwnHead", "PreviousModel", "Configured")}
LOST = {"PreviousWithIterator": "previous"}
HABITS |= {name: {} for name in ("PreviousWithNewLayer", "PreviousTwice", "PreviousWithView", *LOST)}
HABITS["decaying"] = {"args": {"lr": 1.0}}


def spec(folder, conf, processes=0):
    return write_spec(folder, "job", BASE | conf, processes, allow=["tests.laws"])


def configure(folder, conf):
    return compose(load(spec(folder, conf), simulate=True), True, "run")


def run(folder, conf):
    return run_config(configure(folder, conf), folder)


def warnings_in(caplog):
    return [each.getMessage() for each in caplog.records if each.levelname == "WARNING"]


def expected_loss(name, peers=False):
    """Return a plain loop's test loss: that of the server's model, or the mean of the peers'."""
    (x, y), test = (each.tensors for each in ways.data())
    code = {"local_update": own(name, **HABITS.get(name, {})), "peer_update": PEERS["peer_update"]}
    plain = plain_loop(mine.Net, full_batches(x, y, ways.in_order(y, 4, None)), code, rounds=4, lr=0.3, graph=ring(4) if peers else None)
    return pytest.approx(np.mean([owner.loss(test) for owner in (plain.nodes if peers else [plain.server])]), abs=2e-6)


def last_loss(run_dir):
    return events(run_dir, "evaluation")[-1]["loss"]


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("name", HABITS)
def test_a_habit_equals_the_plain_loop_and_resumes(name, tmp_path, caplog):
    config = configure(tmp_path, {"local_update": own(name, **HABITS[name])})
    whole = weights(run_config(config, tmp_path))
    assert last_loss(tmp_path) == expected_loss(name)
    assert ["cannot be resumed" in each and "local_update.previous" in each for each in warnings_in(caplog)] == [True] * (name in LOST)
    forget_last_checkpoint(tmp_path)
    if name in LOST:
        with pytest.raises(JobFailed, match=rf"(?s)local_update.{LOST[name]}.*state_dict"):
            run_config(config, tmp_path, resume=True)
    else:
        torch.testing.assert_close(weights(run_config(config, tmp_path, resume=True)), whole, rtol=0, atol=0)


@pytest.mark.parametrize("conf", [
    {"local_update": own("reading_global"), "server_update": own("reloading")}, PEERS | {"local_update": own("width")},
], ids=["server", "peers"])
def test_the_result_of_a_models_train_method_is_not_used(conf, tmp_path):
    run_dir = run(tmp_path, conf | {"model": own("NetWithOwnTrain")})
    assert last_loss(run_dir) == expected_loss("width", peers="peer_update" in conf)


def test_a_copy_of_a_recurrent_model_resumes(tmp_path):
    config = configure(tmp_path, {"local_update": own("PreviousModel"), "model": own("Recurrent")})
    whole = weights(run_config(config, tmp_path))
    forget_last_checkpoint(tmp_path)
    torch.testing.assert_close(weights(run_config(config, tmp_path, resume=True)), whole, rtol=0, atol=0)


@pytest.mark.parametrize("name", ["PreviousModel", "PreviousWithNewLayer", *LOST])
def test_default_checkpoints_that_could_not_be_resumed_are_skipped(name, tmp_path, monkeypatch):
    config = configure(tmp_path, {"local_update": own(name), "checkpoint_interval": None})
    config["job"]["default_checkpoints"] = 1e-9
    monkeypatch.setattr("kuiper.runtime.checkpoint_policy.SHARE", 1e9)  # A checkpoint is due after every round.
    skipped = run_config(config, tmp_path) / "ps" / "skipped_checkpoint.json"
    assert (skipped.exists() and "local_update.previous" in skipped.read_text()) == (name in LOST)


@pytest.mark.parametrize("name", ["train", "width", "Usual"])
def test_peers_train_mix_and_are_scored_with_their_own_attributes(name, tmp_path):
    config = configure(tmp_path, PEERS | ({"optimizer": {"sgd": {"lr": 0.3}}} if name == "train" else {"local_update": own(name)}))
    assert last_loss(run_config(config, tmp_path)) == expected_loss(name, peers=True)
    forget_last_checkpoint(tmp_path)
    assert last_loss(run_config(config, tmp_path, resume=True)) == expected_loss(name, peers=True)


@pytest.mark.parametrize(("name", "peers"), [("Usual", False), ("width", True)])
def test_processes_equal_the_plain_loop(name, peers, tmp_path):
    assert last_loss(forked.follow(spec(tmp_path, (PEERS if peers else {}) | {"local_update": own(name)}, 2))) == expected_loss(name, peers)


PAUSING = {"local_update": own("pausing_statistics"), "model": own("normalized"), "buffers": "aggregate"}
NARROWING = {"local_update": own("narrowing_once"), "rounds": 6}


@pytest.mark.parametrize("conf", [PAUSING, NARROWING, PAUSING | {"algorithm": {"fedbuff": {"concurrency": 4, "buffer": 2, "local_steps": 1}}}])
def test_a_simulation_resumes_with_attributes_that_no_trial_loss_depends_on(conf, tmp_path, caplog):
    config = configure(tmp_path, conf)
    whole = weights(run_config(config, tmp_path))
    forget_last_checkpoint(tmp_path)
    torch.testing.assert_close(weights(run_config(config, tmp_path, resume=True)), whole, rtol=0, atol=0)
    assert not warnings_in(caplog)


@pytest.mark.parametrize(("conf", "caveats"), [(PAUSING, []), (NARROWING, [ATTRIBUTES_LOST]), ({"local_update": own("narrowing_early")}, [ATTRIBUTES_LOST])])
def test_processes_resume_exactly_or_with_a_caveat(conf, caveats, tmp_path):
    job = forked.Forked(spec(tmp_path, conf, 1))
    whole = last_loss(job.succeeded())
    assert not caveats_in(job.run_dir)
    forget_last_checkpoint(job.run_dir)
    job.resume()
    assert list(caveats_in(job.run_dir)) == caveats and (last_loss(job.run_dir) == whole) == (not caveats)


def test_only_an_attribute_that_carries_over_needs_an_algorithm_with_state(tmp_path):
    conf = {"algorithm": {"fedavg": {"clients_per_round": 2, "local_steps": 1}}, "aggregator": {"fltrust_root": {"root_samples": 8}}}
    assert events(run(tmp_path, conf | {"local_update": own("width")}), "end")
    with pytest.raises(SpecError, match="model.width"):
        run(tmp_path, conf | {"local_update": own("shrinking")})


def test_stop_at_watches_a_returned_number_unless_the_job_is_private(tmp_path):
    conf = {"local_update": own("countdown"), "stop_at": {"train_left": {"at_most": 1}}, "eval_interval": 1}
    run(tmp_path, conf)
    assert [each["train_left"] for each in events(tmp_path, "step")] == [2, 1]
    private = {"algorithm": {"fedavg": {"clients_per_round": 2, "overcommit": 1, "weighting": "uniform"}},
               "central_dp": {"gaussian": {"clip": 0.05, "noise": 0.3}}}
    with pytest.raises(SpecError, match="train_left.*central_dp does not allow"):
        configure(tmp_path, conf | private)


@pytest.mark.parametrize("result", mine.RESULTS)
def test_returned_weights_must_be_the_modules(result, tmp_path, caplog):
    conf = {"local_update": own("returning", result=result), "self_check": False}
    if result.startswith("other"):
        with pytest.raises(SpecError, match="load_state_dict"):
            run(tmp_path, conf)
        return
    assert last_loss(run(tmp_path, conf)) == expected_loss("train")
    assert ["item 0" in each and "upload" in each for each in warnings_in(caplog)] == [True] * result.startswith("with")
    assert events(tmp_path, "step")[-1].get("loss") == (None if result in ("two numbers", "count", "weights alone") else 0.25)


@pytest.mark.parametrize(("looks", "passes", "warnings"), [(2, 0, 1), (9, 1, 1), (1, 0, 0), (2, 1, 0), (5, 5, 0)])
def test_training_on_the_first_batch_again_and_again_is_reported(looks, passes, warnings, tmp_path, caplog):
    run(tmp_path, {"local_update": own("first_batches", looks=looks, passes=passes)})
    assert ["iter(batches)" in each for each in warnings_in(caplog)] == [True] * warnings


@pytest.mark.quick
def test_trial_calls_leave_no_trace_in_global_variables(tmp_path):
    before = mine.counts()
    run(tmp_path, {"local_update": own("colluding")})
    assert (mine.counts() - before).tolist() == [4 * 4] * 5


def test_a_global_variable_that_cannot_be_restored_is_named(tmp_path, caplog):
    run(tmp_path, {"local_update": own("ticketed")})
    [warning] = warnings_in(caplog)
    assert "client_habits.TICKETS" in warning


def test_a_kept_copy_of_the_model_has_batch_norm_statistics_by_default(tmp_path):
    conf = {"model": own("normalized"), "local_update": own("PreviousInEvalMode")}
    (written := tmp_path / "written").mkdir()
    config, expected = configure(tmp_path, conf), weights(run(written, conf | {"buffers": "aggregate"}))
    torch.testing.assert_close(weights(run_config(config, tmp_path)), expected, rtol=0, atol=0)
    forget_last_checkpoint(tmp_path)
    torch.testing.assert_close(weights(run_config(config, tmp_path, resume=True)), expected, rtol=0, atol=0)


def test_a_written_argument_and_a_message_that_nobody_sends_keep_their_values(tmp_path):
    assert last_loss(run(tmp_path, {"local_update": own("with_defaults", local_data=None)})) == expected_loss("train")


@pytest.mark.parametrize(("algorithm", "count"), [("fedavg", 1), ("local_only", 0)])
def test_scores_without_the_clients_attributes_are_announced(algorithm, count, tmp_path, caplog):
    with caplog.at_level("INFO", "kuiper.inferred"):
        run(tmp_path, {"algorithm": {algorithm: BASE["algorithm"]["fedavg"]}, "local_update": own("width"), "client_holdout": 0.25, "rounds": 1})
    assert len({each.message for each in caplog.records if "without their model.width" in each.message}) == count


@pytest.mark.parametrize("conf", [{}, PEERS | {"peer_update": None, "algorithm": {"d_psgd": {"local_steps": 1}}}])
def test_a_schedule_does_not_change_a_client_with_its_own_optimizer(conf, tmp_path):
    conf = conf | {"local_update": own("sized")}
    (scheduled := tmp_path / "scheduled").mkdir()
    decay = {"_target_": "torch.optim.lr_scheduler.ExponentialLR", "gamma": 0.5}
    assert last_loss(run(scheduled, conf | {"schedule": decay})) == last_loss(run(tmp_path, conf))


def test_a_peer_that_only_sends_is_updated_without_neighbours(tmp_path):
    run(tmp_path, PEERS | {"topology": {"random_push": {"degree": 1}}, "peer_update": own("counting_mix")})
    assert [each["train_peer_neighbours"] for each in events(tmp_path, "step")] == [1] * 4  # four messages, four peers


def test_evaluate_sees_no_batch_counts_of_other_nodes(tmp_path):
    run(tmp_path, {"model": own("normalized"), "buffers": "aggregate", "evaluate": own("tracked")})
    assert [each["tracked"] for each in events(tmp_path, "evaluation")] == [0, 0, 0]


def local_data(folder, kind, device="cpu", **conf):
    builder = PartBuilder(configure(folder, {"dataset": own("noisy", kind=kind), "local_update": own("width"), "own_samples": False, **conf}))
    return of_node(builder.batches(device), 1, 3)


@pytest.mark.parametrize("kind", ["fixed", "torch", "all", "lengths"])
def test_local_data_gives_the_datasets_samples_each_with_its_own_seed(kind, tmp_path):
    data, before = local_data(tmp_path, kind), global_states()
    for position, (x, y) in enumerate([*data.__getitems__(range(5)), data[5]]):
        with seeded(int(keys(1, "local data 3", 1, position))):
            expected = mine.Noisy(kind)[6 + position]
        assert torch.equal(x, expected[0]) and y == expected[1]
    assert global_states() == before


@pytest.mark.parametrize("kind", ["fixed", "torch", "all", "normal"])
def test_a_loader_gives_the_same_batches_with_any_collate_fn(kind, tmp_path):
    def batches(collate_fn):
        data = local_data(tmp_path, kind)
        np.random.randn()  # NumPy keeps a second normal draw outside its generator.
        return list(DataLoader(data, 1 if kind == "normal" else 4, collate_fn=collate_fn))

    torch.testing.assert_close(batches(None), batches(lambda samples: list(map(torch.stack, zip(*samples)))), rtol=0, atol=0)


def test_a_collate_fn_cannot_write_to_the_dataset(tmp_path):
    data = local_data(tmp_path, "", dataset=own("data", "ways"))
    list(DataLoader(data, 6, collate_fn=lambda samples: [x.zero_() for x, _ in samples]))
    assert torch.equal(next(iter(DataLoader(data, 6)))[0], ways.data()[0].tensors[0][6:12])


def test_local_data_is_sliced_like_a_list(tmp_path):
    data = local_data(tmp_path, "fixed")
    for part in (slice(1, 4), slice(-2, 99), slice(None, None, -2), slice(3, 3)):
        assert [x[0] for x, _ in data[part]] == list(range(6, 12))[part]


@pytest.mark.parametrize("method", ["spawn", "forkserver"])
def test_workers_of_any_start_method_read_the_same_samples(method, tmp_path):
    def epoch(method, seed):
        generator = torch.Generator().manual_seed(seed)
        return torch.cat([x for x, _ in DataLoader(data, 4, num_workers=1, multiprocessing_context=method, generator=generator)])

    data = local_data(tmp_path, "torch")
    found = epoch(method, 0)
    assert found[:, 0].floor().tolist() == list(range(6, 12))
    assert torch.equal(found, epoch("fork", 0)) and not torch.equal(found, epoch("fork", 1))


def test_on_a_gpu_local_data_has_the_same_samples_on_the_cpu(tmp_path):
    expected = list(local_data(tmp_path, "fixed"))
    with emulated_gpu():
        found = list(pickle.loads(pickle.dumps(local_data(tmp_path, "fixed", "cuda"))))
        assert all(x.is_cpu for x, _ in found)
    torch.testing.assert_close(found, expected, rtol=0, atol=0)


def test_a_client_with_its_own_model_is_scored_with_its_own_attributes(tmp_path):
    conf = {"algorithm": {"local_only": BASE["algorithm"]["fedavg"]}, "local_update": own("width"), "client_holdout": 0.3,
            "evaluate": own("used_width"), "primary_metric": "width"}
    assert events(run(tmp_path, conf), "evaluation")[-1]["nodes_mean"] == (2 + 8 + 4 + 8) / 4


def test_local_data_pads_crops_with_black(tmp_path):
    x, y = np.random.default_rng(0).integers(200, 256, (24, 8, 8), np.uint8), np.arange(24) % 3
    np.savez(path := tmp_path / "bright.npz", x_train=x, y_train=y, x_test=x, y_test=y)
    data = local_data(tmp_path, "", dataset={"npz": {"path": str(path), "augment": ["random_crop_black"]}})
    assert min(image.min() for image, _ in pickle.loads(pickle.dumps(data))) == pytest.approx(-x.mean() / x.std(), rel=0.01)


def test_the_workers_of_an_attacker_get_attacked_samples(tmp_path):
    data = local_data(tmp_path, "fixed", attack="label_flip", num_byzantine=1, byzantine=[1], f=0)
    assert [int(y) for _, y in pickle.loads(pickle.dumps(data))] == [2, 1, 0, 2, 1, 0]


@pytest.mark.parametrize("kind", ["list", "Tensor", "ndarray"])
def test_targets_are_attacked_and_have_the_type_of_the_users_own(kind, tmp_path):
    data = local_data(tmp_path, "", dataset=own("with_targets", kind=kind), attack="label_flip", num_byzantine=1, byzantine=[1], f=0)
    assert type(data.targets).__name__ == kind and list(data.targets) == [2, 1, 0, 2, 1, 0]


@pytest.mark.parametrize("way", ["in place", "copy", "deepcopy", "transform"])
def test_an_edit_of_the_dataset_that_samples_would_ignore_stops_the_job(way, tmp_path):
    with pytest.raises(JobFailed, match="`transform`" if way == "transform" else "`targets`"):
        run(tmp_path, {"local_update": own("edits_dataset", way=way)})


@pytest.mark.parametrize("pool", [None, 2])
def test_a_loader_that_a_client_keeps_yields_new_batches_in_each_round(pool, tmp_path):
    (other := tmp_path / "other").mkdir()
    kept = run(tmp_path, {"batch_size": 2, "pool": pool, "local_update": own("KeptLoader")})
    assert last_loss(kept) == last_loss(run(other, {"batch_size": 2, "local_update": own("KeptLoader", keeps=False)}))


def test_code_may_store_the_true_labels_as_targets(tmp_path):
    assert last_loss(run(tmp_path, {"local_update": own("edits_dataset", way="cache")})) == expected_loss("train")


def test_targets_are_poisoned_like_the_samples(tmp_path):
    conf = {"dataset": "digits", "partition": "iid"}
    data = local_data(tmp_path, "", **conf, attack="backdoor", num_byzantine=1, byzantine=[1], f=0)
    assert list(data.targets) == [y for _, y in data] != list(local_data(tmp_path, "", **conf).targets)


@pytest.mark.parametrize("conf", [{}, {"local_update": own("like_a_loader")}])
@pytest.mark.parametrize("local", ["local_steps", "local_epochs"])
def test_gossip_with_local_training_counts_in_rounds_or_steps(local, conf, tmp_path, caplog):
    conf = PEERS | conf | {"algorithm": {"d_psgd": {local: 2}}, "optimizer": {"sgd": {"lr": 0.1, "momentum": 0.9}}}
    (other := tmp_path / "other").mkdir()
    assert last_loss(run(tmp_path, conf)) == last_loss(run(other, conf | {"rounds": 4, "steps": None}))
    assert not warnings_in(caplog)


def test_evaluate_may_change_self_and_return_more_than_numbers(tmp_path, caplog):
    assert last_loss(run(tmp_path, {"local_update": own("width"), "evaluate": own("Scorer")})) == expected_loss("width")
    undone, unrecorded = warnings_in(caplog)
    assert "self.meter" in undone and "matrix" in unrecorded


def test_a_peer_update_that_reads_what_another_peer_has_left_gets_a_caveat(tmp_path):
    assert "PUBLISHED" in caveats_in(run(tmp_path, PEERS | {"peer_update": own("peeking_mix")}))[UNCHECKED]


@pytest.mark.parametrize("processes", [0, 2])
def test_a_score_at_a_budget_uses_the_attributes_of_that_step(processes, tmp_path, caplog):
    conf = PEERS | {"local_update": own("shrinking"), "steps": 6, "eval_interval": 6, "clock": "virtual"}
    (other := tmp_path / "other").mkdir()
    conf["eval_at_time"] = [float(np.mean([each["clock"] for each in events(run(other, conf), "step")[3:5]]))]
    run_dir = forked.follow(spec(tmp_path, conf, processes)) if processes else run(tmp_path, conf)
    assert events(run_dir, "evaluation")[1]["loss"] == expected_loss("shrinking", peers=True)
    if not processes:
        forget_last_checkpoint(run_dir)
        run_config(configure(tmp_path, conf), run_dir, resume=True)
        assert events(run_dir, "evaluation")[1]["loss"] == expected_loss("shrinking", peers=True) and not warnings_in(caplog)
