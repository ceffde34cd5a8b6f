"""A frozen tensor is sent only if training writes anything but its own values to it."""

import pytest
import torch

import kuiper
from kuiper.errors import JobFailed
from tests.laws import frozen_layers, ways
from tests.laws.own_jobs import weights
from tests.support import forked
from tests.support.jobs import events, write_spec
from tests.support.node_data import full_batches
from tests.support.plain_loop import plain_loop
from tests.support.resuming import forget_last_checkpoint
from tests.support.simulating import simulate, ungrouped


def own(name, **arguments):
    return {"_target_": f"tests.laws.frozen_layers.{name}", **arguments}


def step(*lines, key="local_update"):
    return {key: own(key, lines=list(lines))}


JOB = {"algorithm": {"fedavg": {"clients_per_round": 4, "overcommit": 1, "local_steps": 1, "weighting": "uniform"}}, "num_workers": 4,
       "dataset": {"_target_": "tests.laws.ways.data"}, "partition": {"_target_": "tests.laws.ways.in_order"}, "model": own("Net"),
       "task": "classification", "clock": "virtual", "batch_size": 6, "optimizer": {"sgd": {"lr": 0.3}}, "rounds": 4, "eval_interval": 2}
KEYS, ALLOW, TEACHER_BYTES = ("local_update", "train_step"), ["tests.laws."], 4 * 8 * 3
HARMLESS = {f"{key}, {line}": step(line, key=key) for key in KEYS for line in frozen_layers.HARMLESS} | {
    "forward": {"model": own("Net", moves=True)},
    "global_model": {"local_update": own("from_global_model")},
    "own copy": {"local_update": own("WithOwnCopy")},
    "server": step("own state") | {"server_update": own("server_update")},
}


def run(folder, conf, **options):
    return simulate(folder, JOB | conf, allow=ALLOW, **options)


def plain(conf, rounds=4):
    x, y = ways.data()[0].tensors
    return plain_loop(frozen_layers.Net, full_batches(x, y, ways.in_order(y, 4, None)), conf, rounds=rounds, lr=0.3).server.weights()


def bytes_per_client(run_dir):
    return events(run_dir, "step")[-1]["bytes_out"] // 4


@pytest.fixture(scope="module")
def usual_bytes(tmp_path_factory):
    """The bytes without any line. A `train_step` that takes `step` also sends a flag for each trainable tensor."""
    return {key: bytes_per_client(run(tmp_path_factory.mktemp(key), step(key=key))) for key in KEYS}


@pytest.mark.parametrize("name", HARMLESS)
def test_own_values_change_neither_weights_nor_bytes(name, usual_bytes, tmp_path, caplog):
    run(tmp_path, HARMLESS[name])
    torch.testing.assert_close(weights(tmp_path), plain(step()))
    assert bytes_per_client(tmp_path) == usual_bytes["train_step" if "train_step" in name else "local_update"]
    assert not [each for each in caplog.records if each.levelname == "WARNING" or "frozen parameters" in each.getMessage()]


@pytest.mark.parametrize("key", KEYS)
@pytest.mark.parametrize("line", frozen_layers.CHANGING)
def test_only_the_tensor_that_changes_later_is_sent_and_reported(line, key, usual_bytes, tmp_path, caplog):
    run(tmp_path, conf := step("to", line, "copied state", key=key))
    torch.testing.assert_close(weights(tmp_path), plain(conf))
    assert bytes_per_client(tmp_path) == usual_bytes[key] + TEACHER_BYTES
    [report] = [each for each in caplog.messages if "teacher.weight" in each]
    assert f"{TEACHER_BYTES} bytes" in report


def test_a_change_that_no_trial_shows_needs_running_buffers(tmp_path):
    conf = step("once")
    with pytest.raises(JobFailed, match=r"running_buffers: \[teacher.weight\]"), ungrouped():
        run(tmp_path / "stopped", conf)
    torch.testing.assert_close(weights(run(tmp_path, conf | {"running_buffers": ["teacher.weight"]})), plain(conf))


LATE = {"once": step("own state", "once"), "unfrozen": step("to", "unfrozen"), "server": step("to") | {"server_update": own("halve_teacher")}}


@pytest.mark.parametrize(("change", "route"), [("once", "pool"), ("unfrozen", "processes"), ("server", "processes")])
def test_a_job_begins_again_when_a_rewritten_tensor_changes(change, route, tmp_path):
    conf = JOB | LATE[change] | {"checkpoint_interval": 2} | ({"pool": 2} if route == "pool" else {})
    job = forked.Forked(write_spec(tmp_path, "job", conf, 2, allow=ALLOW), simulate=route == "pool")
    torch.testing.assert_close(weights(job.succeeded()), plain(LATE[change]))
    assert [each["step"] for each in events(job.run_dir, "step")] == [1, 2, 3, 4]
    forget_last_checkpoint(job.run_dir)
    job.resume()
    torch.testing.assert_close(weights(job.run_dir), plain(LATE[change]))


def test_a_job_in_this_process_begins_again_and_can_be_forked(tmp_path):
    conf = JOB | LATE["once"] | {"checkpoint_interval": 2}
    run_dir = kuiper.simulate(write_spec(tmp_path, "job", conf, 0, allow=ALLOW), in_process=True)[0].folder
    torch.testing.assert_close(weights(run_dir), plain(LATE["once"]))
    [fork] = kuiper.fork(run_dir.name, from_step=2).wait()
    torch.testing.assert_close(weights(fork.folder), plain(LATE["once"]))


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("key", ["central_dp", "local_dp"])
def test_exactly_the_tensors_that_are_sent_get_noise(key, tmp_path):
    conf = step("to", "after warm-up") | {key: {"gaussian": {"noise": 0.3}}, "rounds": 2}
    noised, exact = weights(run(tmp_path, conf)), plain(conf, rounds=2)
    assert {name for name in exact if not torch.allclose(noised[name], exact[name])} == {"head.weight", "head.bias", "teacher.weight"}


def test_a_resumed_job_equals_the_plain_loop(tmp_path):
    run(tmp_path, conf := step("copied state", "after warm-up"), pause_at=2)
    torch.testing.assert_close(weights(run(tmp_path, conf, resume=True)), plain(conf))


@pytest.mark.parametrize("in_pool", [False, True])
def test_processes_equal_the_plain_loop(in_pool, tmp_path):
    conf = step("to", "copied state", "clones", "after warm-up")
    spec = write_spec(tmp_path, "job", JOB | conf | ({"pool": 2} if in_pool else {}), 2, allow=ALLOW)
    run_dir = forked.follow(spec, simulate=in_pool)
    torch.testing.assert_close(weights(run_dir), plain(conf))
    assert '"level": 40' not in (run_dir / "ps/log").read_text()
