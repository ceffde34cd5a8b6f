"""Trial calls on `local_data` are short, and still find faults and change no result."""

from functools import partial
from types import SimpleNamespace

import pytest
import torch

from kuiper.boundary import fingerprints
from kuiper.display.follow import LongTrials
from kuiper.errors import SpecError
from kuiper.results.caveats import UNCHECKED, caveats_in
from kuiper.runtime import build_steps
from kuiper.runtime.checks import self_check
from kuiper.runtime.trial import trial
from tests.laws import own_jobs
from tests.laws import ported_clients as mine
from tests.laws.ported_clients import CLIENTS, LENGTHS, SIZE
from tests.support.jobs import events, trajectory
from tests.support.simulating import simulate

close = partial(torch.testing.assert_close, rtol=0, atol=1e-5)
ALLOW = {"allow": ["tests.laws"]}


def own(name, **arguments):
    return {"_target_": f"{mine.__name__}.{name}", **arguments}


def job(client, size=SIZE, rounds=2, asked=None, **more):
    algorithm = {"clients_per_round": CLIENTS, "local_epochs": 1} | (asked or {})
    return {"algorithm": {"fedavg": algorithm}, "num_workers": CLIENTS, "dataset": own("data", size=size), "partition": "natural",
            "model": own("net"), "task": "classification", "local_update": own(client) if isinstance(client, str) else client,
            "batch_size": mine.BATCH, "steps": None, "rounds": rounds, "eval_interval": 1, "optimizer": "sgd", **more}


def run(folder, conf):
    LENGTHS.clear()
    return own_jobs.run(folder, conf, **ALLOW)


def before_round_1(rounds=2):
    return list(LENGTHS[: -rounds * CLIENTS])


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize(("client", "whole_calls", "short"), [
    ("ordinary", 1, 20), ("with_step", 2, 20), ("counting_labels", 1, 20), ("with_workers", 1, 20), ("split_in_state", 2, 20),
    ("tiny_validation", 1, 160), ("late_buffer", 1, 20), ("cycling", 1, 182),
])
def test_only_the_first_calls_are_whole_and_the_job_equals_a_plain_loop(client, whole_calls, short, tmp_path, caplog):
    run_dir = run(tmp_path, job(client))
    trials = before_round_1()
    assert trials[:whole_calls] == [SIZE] * whole_calls and set(trials[whole_calls:]) == {short}
    assert "self_check" not in caplog.text
    close(own_jobs.weights(run_dir), mine.plain_fedavg(getattr(mine, client), 2))


@pytest.mark.parametrize("size", [SIZE, 40])
def test_the_clock_takes_the_upload_and_the_work_of_a_whole_call_if_they_decide_the_cohort(size, tmp_path, monkeypatch):
    conf = job("first_upload", size, asked={"clients_per_round": 2, "overcommit": 1.5}, server_update=own("average"), clock="virtual")
    found = run(tmp_path, conf)
    assert LENGTHS[:2] == [size] * 2 and max(LENGTHS[2:-4]) < SIZE
    monkeypatch.setattr("kuiper.learner.user_code.short_data._BATCHES", ())
    whole = run(tmp_path, conf)
    assert trajectory(found) == trajectory(whole)
    assert [each["train_clock"] for each in events(found, "evaluation")] == [each["train_clock"] for each in events(whole, "evaluation")]


@pytest.mark.parametrize("client", ["ordinary", "on_batches"])
def test_no_trial_is_larger_than_a_client(client, tmp_path):
    run_dir = run(tmp_path, conf := job(client, size=40, clock="virtual"))
    assert not trial(own_jobs.configure(tmp_path, conf, **ALLOW))["problems"]
    assert max(LENGTHS) == 40
    if client == "ordinary":
        close(own_jobs.weights(run_dir), mine.plain_fedavg(mine.ordinary, 2, size=40))


def test_the_training_set_is_not_hashed_with_a_loader_that_a_client_keeps(tmp_path, monkeypatch):
    def counting(value, *args, hashed=fingerprints.fingerprint, **kwargs):
        sizes.append(value.numel() if isinstance(value, torch.Tensor) else 0)
        return hashed(value, *args, **kwargs)

    sizes = []
    monkeypatch.setattr(fingerprints, "fingerprint", counting)
    run_dir = run(tmp_path, job("KeepingLoader"))
    assert max(sizes) < SIZE
    close(own_jobs.weights(run_dir), mine.plain_fedavg(mine.ordinary, 2))


@pytest.mark.parametrize(("conf", "says"), [
    (job(own("Leaking")), "after another node has trained"),
    (job(own("Leaking", fewest=SIZE)), "after another node has trained"),
    (job("without_labels", num_byzantine=1, f=0, attack="label_flip"), "not the gradient"),
], ids=["shared state", "idle on short data", "unused labels"])
def test_a_fault_in_such_a_client_is_refused(conf, says, tmp_path):
    with pytest.raises(SpecError, match=says):
        run(tmp_path, conf)


def test_a_fault_in_kuipers_update_is_refused(tmp_path, monkeypatch):
    from kuiper.learner.engines.changes import Changes

    def doubled(self, first, row, deliver=Changes.deliver):
        deliver(self, first, row)
        row *= 2

    monkeypatch.setattr(Changes, "deliver", doubled)
    with pytest.raises(SpecError, match="weight differs from that of a plain PyTorch loop"):
        run(tmp_path, job("ordinary"))


def test_check_finds_shared_state_that_acts_late_in_a_call(tmp_path):
    [problem] = trial(own_jobs.configure(tmp_path, job(own("Leaking", after=30)), **ALLOW))["problems"]
    assert "after another node has trained" in problem["message"]


@pytest.mark.parametrize("every", [5, 30])
def test_a_run_notices_a_class_variable_that_changes_late_in_a_call(every, tmp_path, monkeypatch):
    monkeypatch.setattr(mine.Slow, "weights", {})
    assert "Slow.weights" in caveats_in(run(tmp_path, job(own("with_slow_weights", every=every))))[UNCHECKED]


def test_a_global_variable_that_short_calls_change_too_keeps_the_check_short(tmp_path):
    run_dir = run(tmp_path, job("with_history"))
    assert set(before_round_1()[1:]) == {20} and UNCHECKED not in caveats_in(run_dir)


@pytest.mark.parametrize("window", [{}, {"start": 2}])
def test_a_backdoor_is_accepted_for_a_client_that_trains_on_local_data(window, tmp_path):
    conf = job("ordinary", dataset="digits", partition="iid", model="softmax", num_byzantine=1, f=0, attack={"backdoor": {"fraction": 1.0, **window}})
    assert trajectory(run(tmp_path, conf)) == trajectory(run(tmp_path, conf | {"self_check": False}))
    with pytest.raises(SpecError, match="not the gradient"):
        run(tmp_path, conf | {"local_update": own("without_samples")})


@pytest.mark.parametrize(("model", "held_bytes"), [("same_net", 1 << 29), ("net", 0), ("same_net", 0)])
def test_a_model_that_is_built_once_or_too_large_to_hold_twice_trains_as_a_plain_loop(model, held_bytes, tmp_path, monkeypatch):
    monkeypatch.setattr(self_check, "_HELD_BYTES", held_bytes)
    mine.same_net.cache_clear()
    run_dir = run(tmp_path, job("ordinary", model=own(model)))
    assert before_round_1().count(SIZE) == (1 if held_bytes else 2)
    close(own_jobs.weights(run_dir), mine.plain_fedavg(mine.ordinary, 2))


@pytest.mark.parametrize(("code", "is_checked"), [("first", False), ("edited", True)])
def test_a_resume_reuses_the_verdict_of_the_same_code(code, is_checked, tmp_path, monkeypatch):
    monkeypatch.setattr("kuiper.runtime.checks.verdict.running", lambda: "first")
    simulate(tmp_path, conf := job("ordinary", checkpoint_interval=1), pause_at=1, **ALLOW)
    monkeypatch.setattr("kuiper.runtime.checks.verdict.running", lambda: code)
    LENGTHS.clear()
    simulate(tmp_path, conf, resume=True, **ALLOW)
    assert (before_round_1(rounds=1) != [SIZE, 20]) == is_checked
    close(own_jobs.weights(tmp_path), mine.plain_fedavg(mine.ordinary, 2))


def test_follow_says_once_what_a_job_with_long_trials_is_doing(tmp_path, monkeypatch):
    announced, now, trials = [], [100.0], LongTrials()
    monkeypatch.setattr(build_steps, "announce", lambda folder, doing: announced.append((doing, len(LENGTHS))))
    run(tmp_path, job("ordinary", rounds=1))
    [(doing, calls_so_far)] = announced
    monkeypatch.setattr("kuiper.display.follow.time", SimpleNamespace(monotonic=lambda: now[0]))
    said = []
    for now[0] in (100, 109, 111, 200):
        said.append(trials.new(SimpleNamespace(processes=[SimpleNamespace(name="ps", starting=doing)])))
    assert calls_so_far == 0 and list(map(len, said)) == [0, 0, 1, 0] and "trial calls of your local_update" in said[2][0]
