"""The habits of users' code give the CPU's results on a GPU, and runs continue on the other device."""

from functools import partial

import pytest
import torch

from kuiper.boundary.seeding import seed_with_gpu
from tests.cuda import clients
from tests.cuda.jobs import ALLOW, COHORT, DIGITS, assert_like_on_cpu, losses, own, run_on
from tests.laws import ways
from tests.laws.own_jobs import weights
from tests.laws.way_jobs import CELLS, STOPS, conf_of
from tests.support import forking
from tests.support.jobs import events
from tests.support.node_data import full_batches
from tests.support.plain_loop import plain_loop
from tests.support.resuming import forget_last_checkpoint

HABITS = ["OwnModule", "Scaler", "Closure", "Containers", "LateTeacher", "Views", "Scheduler", "ParkedCopy", "Temperature", "GradientHook",
          "PastGlobalModels", "PastStateDicts", "Rebinding", "LateRow", "MarkedTensor", "PartOfParameter", "MovingAverage"]
OWNERS = {"Client": "local_update", "Server": "server_update"}


def with_habits(owner, habits):
    return DIGITS | {"dataset": own("data", "laws.ways"), "model": own("Net", "laws.object_habits"), "batch_size": 6, "rounds": 6,
                     "checkpoint_interval": 3, OWNERS[owner]: own(owner, "laws.object_habits", habits=habits)}


def assert_resumes(run_dir, conf):
    whole = weights(run_dir)
    forget_last_checkpoint(run_dir)
    torch.testing.assert_close(weights(run_on("cuda", run_dir, conf, resume=True, allow=ALLOW)), whole, rtol=0, atol=0)
    assert events(run_dir, "resumed")


@pytest.mark.parametrize(("kind", "way"), [(kind, way) for kind, way in CELLS if kind not in STOPS.get("state" if way in ways.IN_STATE else way, {})])
def test_a_way_of_writing(kind, way, tmp_path):
    conf = conf_of(kind, way)
    assert_resumes(assert_like_on_cpu(tmp_path, conf, allow=ALLOW), conf)


@pytest.mark.parametrize("owner", OWNERS)
@pytest.mark.parametrize("habit", HABITS)
def test_a_habit_with_objects(habit, owner, tmp_path):
    conf = with_habits(owner, [habit])
    assert_resumes(assert_like_on_cpu(tmp_path, conf, allow=ALLOW), conf)


@pytest.mark.in_ci
def test_a_teacher_that_is_first_written_late_stays_with_its_client(tmp_path):
    conf = DIGITS | {"algorithm": {"fedavg": COHORT | {"clients_per_round": 15}}, "num_workers": 15, "rounds": 3, "local_update": own("LateTeacher")}
    assert_like_on_cpu(tmp_path, conf, allow=ALLOW)


@pytest.mark.in_ci
def test_a_personal_model_may_be_parked_on_the_cpu(tmp_path):
    conf = DIGITS | {"local_update": own("Parked")}
    assert_resumes(assert_like_on_cpu(tmp_path, conf, allow=ALLOW), conf)


@pytest.mark.parametrize("step", [{}, {"local_update": own("train", "laws.ways")}])
def test_dropout_equals_that_of_a_plain_loop_on_the_gpu(step, tmp_path, monkeypatch):
    monkeypatch.setattr("tests.support.plain_loop.seed_globals", seed_with_gpu)
    conf = DIGITS | step | {"dataset": own("data", "laws.ways"), "partition": own("in_order", "laws.ways"), "model": own("Dropping"), "batch_size": 6}
    found = weights(run_on("cuda", tmp_path / "cuda", conf, allow=ALLOW))
    x, y = ways.data()[0].tensors
    plain = plain_loop(lambda: clients.Dropping().cuda(), full_batches(x.cuda(), y.cuda(), ways.in_order(y, 4, None)), conf, rounds=4, lr=0.5)
    torch.testing.assert_close(found, plain.server.weights(), check_device=False)


CONTINUED = {
    "adam": {"algorithm": "parameter_server", "rounds": None, "steps": 4, "optimizer": "adam", "worker_momentum": 0.9, "compressor": "top_k"},
    "scaffold": {"algorithm": {"scaffold": COHORT}, "model": own("convolutions"), "buffers": "aggregate"},
    "gossip": {"algorithm": "d_psgd", "topology": "ring", "rounds": None, "steps": 4, "optimizer": {"sgd": {"lr": 0.1, "momentum": 0.9}}},
    "teacher": {"local_update": own("LateTeacher")},
    "parked": {"local_update": own("Parked")},
    "server": with_habits("Server", ["Scheduler", "PastGlobalModels"]),
}


@pytest.mark.parametrize(("first", "second"), [("cpu", "cuda"), ("cuda", "cpu")])
@pytest.mark.parametrize("name", CONTINUED)
def test_a_run_continues_on_the_other_device(name, first, second, tmp_path):
    conf, resumed = DIGITS | CONTINUED[name] | {"eval_interval": 2}, tmp_path / "parts"
    whole = run_on("cpu", tmp_path / "whole", conf, allow=ALLOW)
    for device, options in (first, {"pause_at": 2}), (second, {"resume": True}):
        process = forking.begin(partial(run_on, device, resumed, conf, allow=ALLOW, **options))  # This one has started CUDA.
        process.join()
        assert process.exitcode == 0
    assert [each["step"] for each in events(resumed, "resumed")] == [2]
    assert losses(resumed) == pytest.approx(losses(whole), rel=1e-4)
