"""A stop loses at most the round in progress, leaves a model, and says what it waits for and what it has lost."""

import json
import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import torch
from safetensors.torch import load_file

import kuiper
from kuiper.agent.files import read
from kuiper.agent.grace import DefaultGrace
from kuiper.cluster.runs import ledger
from kuiper.cluster.runs.stop import stop_all
from kuiper.errors import RecordError
from kuiper.learner import saved
from kuiper.results.caveats import CaveatWarning
from tests.support.faults import at_step, kill, pid_of, start, wait_for
from tests.support.jobs import events, gate_at, manager, only, write_spec
from tests.support.resuming import load_checkpoint
from tests.support.simulating import simulate
from tests.support.slow_rounds import FAMILIES, KEYS, assert_stop_keeps_the_round, close_gate, succeed

SMALL = FAMILIES["federated"] | {"model": "softmax"}
UNRESUMABLE = """
import time, torch

class Step:
    scale = None

    def __call__(self, model, batch):
        time.sleep(0.01)
        self.scale = self.scale or (1 / count for count in range(1, 10**9))
        return next(self.scale) * torch.nn.functional.cross_entropy(model(batch[0]), batch[1])
"""


@pytest.mark.parametrize("recover", [{}, {"recover": True}], ids=["default", "recover"])
@pytest.mark.parametrize("family", FAMILIES)
def test_a_long_round_is_saved_as_it_ends(family, recover, tmp_path):
    servers = {"ps_ip": ["localhost:2"]} if family == "byzantine" else {}
    assert_stop_keeps_the_round(write_spec(tmp_path, "job", FAMILIES[family], 2, **KEYS, **recover, **servers), FAMILIES[family])


def in_second_round(folder, conf, processes):
    """Return the folder of the server of a job whose rounds are within the default grace period, and unsaved."""
    close_gate(folder)
    spec = write_spec(folder, "job", conf, processes, allow=["slow"], **({} if processes else {"mode": "simulate"}))
    job = only(manager("submit", str(spec), "--json"))
    wait_for((folder / "waiting").exists)
    return Path(job["run_dir"], "ps")


@pytest.mark.parametrize("processes", [0, 1])
def test_a_stop_waits_for_a_round_and_saves_a_model_that_was_never_evaluated(processes, tmp_path):
    ps = in_second_round(tmp_path, SMALL | {"eval_interval": 100, "rounds": 10**6}, processes)
    assert "no checkpoint; the first is due" in succeed("status", "job")
    with ThreadPoolExecutor(1) as pool:
        stopped = pool.submit(succeed, "stop", "job")
        wait_for((ps / "stop").exists)
        wait_for(lambda: read(ps / "heartbeat")["time"] > (ps / "stop").stat().st_mtime + 4)
        (tmp_path / "gate").unlink()
    assert "waits for its round" in stopped.result() and "from round 2" in stopped.result()
    expected = simulate(tmp_path / "alone", SMALL | {"schedule": "constant", "rounds": 2}) / "ps" / "model.safetensors"
    torch.testing.assert_close(load_file(ps / "model.safetensors"), load_file(expected), rtol=0, atol=0)


@pytest.mark.parametrize("processes", [0, 1])
def test_a_stop_outlasts_the_default_grace_period_rather_than_lose_rounds(processes, tmp_path):
    ps = in_second_round(tmp_path, SMALL | {"rounds": 10**6}, processes)
    with ThreadPoolExecutor(1) as pool:
        stopped = pool.submit(stop_all, ledger.find("job"), DefaultGrace(6))
        wait_for((ps / "stop").exists)
        wait_for(lambda: stopped.done() or read(ps / "heartbeat")["time"] > (ps / "stop").stat().st_mtime + 7)
        (tmp_path / "gate").unlink()
    assert "from round 2" in succeed("status", "job")


@pytest.mark.parametrize(("family", "processes", "interval", "keys"), [
    ("gossip", 0, None, {"mode": "simulate"}),
    ("gossip", 2, None, {}),
    ("gossip", 2, None, {"recover": True}),
    ("gossip", 2, 10**5, {}),
    ("byzantine", 1, 10**5, {"ps_ip": ["localhost:2"]}),
    ("synchronous", 2, 10**5, {}),
])
def test_a_stop_before_any_evaluation_or_interval_leaves_a_checkpoint_and_a_model(family, processes, interval, keys, tmp_path):
    conf = FAMILIES[family] | {"model": "softmax", "schedule": "paced", "steps": 10**6, "eval_interval": 10**5}
    job = only(manager("submit", str(write_spec(tmp_path, "job", conf | {"checkpoint_interval": interval}, processes, **keys)), "--json"))
    wait_for(lambda: Path(job["run_dir"], "ps", "metrics.jsonl").exists() and events(job["run_dir"], "step"), 60)
    said, ps = succeed("stop", "job"), Path(job["run_dir"], "ps")
    step = read(ps / "model.json")["step"]
    assert f"from step {step}" in said
    alone = simulate(tmp_path / "alone", conf | {"schedule": "constant", "steps": step, "checkpoint_interval": step}) / "ps"
    if family == "gossip":
        [file] = alone.glob("checkpoint/*.checkpoint")
        model = torch.nn.utils.parameters_to_vector(kuiper.load(ps.parent).model().parameters())
        assert torch.equal(model, load_checkpoint(file)[1]["work.thetas"][0])
    else:
        torch.testing.assert_close(load_file(ps / "model.safetensors"), load_file(alone / "model.safetensors"), rtol=0, atol=0)
    if interval:
        succeed("resume", "job")
        wait_for(lambda: events(job["run_dir"], "resumed"), 60)
        succeed("stop", "job")
        assert events(job["run_dir"], "resumed")[0]["step"] == step


def test_with_an_interval_a_signal_to_one_peer_ends_only_that_peer(tmp_path):
    conf = FAMILIES["gossip"] | {"model": "softmax", "schedule": "paced", "steps": 10**6, "eval_interval": 10**5, "checkpoint_interval": 50}
    job = only(manager("submit", str(write_spec(tmp_path, "job", conf, 2)), "--json"))
    wait_for(lambda: Path(job["run_dir"], "ps", "metrics.jsonl").exists() and events(job["run_dir"], "step"), 60)
    kill(job, "worker_1", signal.SIGTERM)
    wait_for(lambda: events(job["run_dir"], "gone"), 30)
    lost_at = events(job["run_dir"], "step")[-1]["step"]
    wait_for(lambda: events(job["run_dir"], "step")[-1]["step"] > lost_at + 50, 30)
    assert {int(file.stem) % 50 for file in Path(job["run_dir"]).glob("*/checkpoint/*.checkpoint")} == {0}
    stopped, resumed = succeed("stop", "job"), succeed("resume", "job")
    wait_for(lambda: events(job["run_dir"], "resumed"), 60)
    succeed("stop", "job")
    step = events(job["run_dir"], "resumed")[0]["step"]
    assert step > lost_at and f"from step {step}" in stopped and f"checkpoints of step {step}" in resumed


def test_the_time_limit_keeps_a_long_round(tmp_path):
    conf, keys = FAMILIES["federated"], KEYS | {"limits": KEYS["limits"] | {"duration": 40}}

    def wait_for_limit(job):
        wait_for((end := Path(job["run_dir"], "ps", "exit.json")).exists)
        assert (read(end)["reason"], read(end)["code"]) == ("duration", 143)

    assert_stop_keeps_the_round(write_spec(tmp_path, "job", conf, 1, **keys), conf, interrupt=wait_for_limit)


def test_a_given_grace_period_that_is_too_short_is_named_and_leaves_the_model(tmp_path):
    ps = in_second_round(tmp_path, SMALL, 1)
    said = succeed("stop", "job", "--grace", "4")
    assert "round 1 without a checkpoint" in said and "--grace" in said and "resume" not in said
    assert (read(ps / "exit.json")["code"], read(ps / "exit.json")["model_step"]) == (143, 1)


@pytest.mark.parametrize("victim", ["ps", "worker_1"])
def test_a_kill_from_outside_during_a_stop_is_not_blamed_on_the_grace_period(victim, tmp_path):
    ps = in_second_round(tmp_path, SMALL, 1)
    job = {"run_dir": ps.parent}
    kill(job, victim, signal.SIGSTOP)  # It cannot end by itself.
    with ThreadPoolExecutor(1) as pool:
        stopped = pool.submit(succeed, "stop", "job", "--grace", "3600")
        wait_for((ps.parent / victim / "stop").exists)
        wait_for(lambda: is_pending(pid_of(job, victim), signal.SIGTERM))
        kill(job, victim)
    assert f"{victim} died of signal 9" in stopped.result() and "grace" not in stopped.result()


def is_pending(pid, number):
    mask = Path(f"/proc/{pid}/status").read_text().partition("ShdPnd:")[2].split()[0]
    return int(mask, 16) >> (number - 1) & 1


def test_stop_names_an_older_model_and_resume_the_step_that_all_processes_have(tmp_path):
    conf = FAMILIES["synchronous"] | {"model": "softmax", "schedule": "paced", "steps": 10**6, "eval_interval": 3, "checkpoint_interval": 4}
    spec = write_spec(tmp_path, "job", conf, 1)
    gate_at(spec, 10)
    job = only(manager("submit", str(spec), "--json"))
    run_dir = Path(job["run_dir"])
    wait_for(lambda: at_step(job) == 10)
    said = succeed("stop", "job", "--grace", "4")
    assert read(run_dir / "ps" / "model.json")["step"] == 9 and "reached step 10" in said and "model is that of step 9" in said
    for file in run_dir.glob("worker_1/checkpoint/*.checkpoint"):
        if int(file.stem) > 4:
            file.unlink()
    assert "from step 4" in succeed("status", "job") and "checkpoints of step 4" in succeed("resume", "job")
    wait_for(lambda: events(run_dir, "resumed"), 60)
    succeed("stop", "job", "--grace", "0")
    assert events(run_dir, "resumed")[0]["step"] == 4


def test_resume_says_that_a_job_begins_again_if_a_worker_lacks_its_first_checkpoint(tmp_path):
    conf = FAMILIES["synchronous"] | {"model": "softmax", "schedule": "paced", "steps": 10**6}
    job = start(write_spec(tmp_path, "job", conf, 1))
    succeed("stop", "job")
    [file] = Path(job["run_dir"]).glob("worker_1/checkpoint/*.checkpoint")
    file.unlink()
    began = events(job["run_dir"], "step")[0]["time"]
    assert "no complete checkpoint: it begins again" in succeed("resume", "job")
    wait_for(lambda: any(one["step"] == 1 and one["time"] > began for one in events(job["run_dir"], "step")), 60)
    succeed("stop", "job")


def test_status_says_that_the_checkpoints_of_a_degraded_job_have_ceased(tmp_path):
    conf = FAMILIES["gossip"] | {"model": "softmax", "schedule": "paced", "steps": 10**6, "eval_interval": 100}
    job = only(manager("submit", str(write_spec(tmp_path, "job", conf, 2)), "--json"))
    wait_for(lambda: "is due" in succeed("status", "job"))
    succeed("stop", "job")
    succeed("resume", "job")
    wait_for(lambda: events(job["run_dir"], "resumed") and "the next is due" in succeed("status", "job"), 60)
    kill(job, "worker_2")
    wait_for(lambda: "ceased" in succeed("status", "job"), 60)
    assert f"stop {job['run_id']}" in succeed("status", "job")
    [resumed], said = events(job["run_dir"], "resumed"), succeed("stop", "job")
    assert f"from step {resumed['step']}" in said and f"steps {resumed['step'] + 1} to" in said and "ceased" in said


def test_status_names_only_a_step_that_all_peers_have_saved(tmp_path):
    conf = FAMILIES["gossip"] | {"model": "softmax", "schedule": "paced", "steps": 10**6, "eval_interval": 10**5, "checkpoint_interval": 5}
    run_dir = Path(only(manager("submit", str(write_spec(tmp_path, "job", conf, 1)), "--json"))["run_dir"])
    wait_for(lambda: len(list(run_dir.glob("*/checkpoint/*.checkpoint"))) >= 6)
    succeed("stop", "job")
    of_ps, of_peer = ({int(file.stem): file for file in run_dir.glob(f"{name}/checkpoint/*.checkpoint")} for name in ("ps", "worker_1"))
    common, *later = sorted(of_ps.keys() & of_peer.keys())
    for step in later:
        of_peer[step].rename(of_peer[step].with_stem(str(step + 10**5)))
    assert f"from step {common}\n" in succeed("status", "job")
    of_peer[common].unlink()
    assert "without a checkpoint" in succeed("status", "job")


def test_no_resume_is_offered_for_code_that_cannot_be_resumed(tmp_path):
    Path("mine.py").write_text(UNRESUMABLE)
    conf = SMALL | {"algorithm": {"fedavg": {"clients_per_round": 2, "overcommit": 1}}, "rounds": 10**6, "schedule": "constant",
                    "train_step": {"_target_": "mine.Step"}}
    job = only(manager("submit", str(write_spec(tmp_path, "job", conf, 1, allow=["mine"])), "--json"))
    wait_for(lambda: "train_step.scale" in succeed("status", "job") and events(job["run_dir"], "step"), 60)
    said = succeed("stop", "job")
    assert "train_step.scale" in said and f"resume {job['run_id']}" not in said


def test_a_model_that_is_older_than_the_scores_is_not_returned_silently(tmp_path):
    conf = SMALL | {"schedule": "constant"}
    ps = simulate(tmp_path / "run", conf, pause_at=3) / "ps"
    for file in (simulate(tmp_path / "earlier", conf | {"rounds": 1}) / "ps").glob("model.*"):
        file.rename(ps / file.name)
    with pytest.warns(CaveatWarning, match="round 1.*round 3"):
        kuiper.load(ps.parent).model()
    run = kuiper.load(ps.parent)
    (ps / "exit.json").write_text(json.dumps({"model_step": 3}))
    with pytest.raises(RecordError, match=r"step 1.*step 3"):
        run.model()
    refused = manager("check", str(write_spec(tmp_path, "next", conf | {"init_from": str(ps.parent)}, 1)))
    assert refused.returncode and "collect" in refused.stderr


def test_a_held_model_is_written_now_and_then_for_a_process_that_is_killed(tmp_path, monkeypatch):
    now, steps = 0, set()
    monkeypatch.setattr(saved, "time", type("Clock", (), {"monotonic": lambda: now}))
    writer = saved.ModelWriter(tmp_path, "last", until_last="hold")
    for step in range(1, 8):
        now += 25
        writer.offer(step, False, {}, "the server", lambda: {"w": torch.ones(3)})
        steps.add((read(tmp_path / "model.json") or {}).get("step"))
    assert steps == {None, 3, 6}
