"""`train_clock` and disturbances. Sleeps give lower bounds on times, which hold however busy the machine is."""

import json
import time

import pytest
import torch
import yaml

from kuiper.record import checkpoint, checkpoints, train_clock
from kuiper.record.perf import load_perf
from kuiper.record.trackers.points import PointReader
from kuiper.results.disturbances import affecting, disturbance_lines, disturbances, disturbances_text
from kuiper.runtime.process import Process
from kuiper.runtime.warm_up import pausing_for_kernels
from tests.support import forked
from tests.support.jobs import events, write_spec
from tests.support.simulating import simulate

BATCH, PAUSE = 0.01, 0.1
CONF = {"algorithm": "parameter_server", "dataset": "digits", "model": "softmax", "num_workers": 2, "steps": 4, "eval_interval": 2, "clock": "wall"}


class Sleeping(torch.nn.Linear):
    """Only for forked processes, because it also slows down their checkpoints."""

    def __init__(self):
        super().__init__(64, 10)
        checkpoints.save = lambda *arguments: (time.sleep(PAUSE), checkpoint.save(*arguments))

    def forward(self, x):
        time.sleep(BATCH if self.training else PAUSE)
        return super().forward(x.flatten(1))


def step_with_clock(model, batch):
    return {"loss": torch.nn.functional.cross_entropy(model(batch[0]), batch[1]), "clock": -7.0}


@pytest.mark.parametrize(("conf", "processes", "pauses"), [
    pytest.param({"worker_momentum": 0.9}, 1, 4, id="server"),  # evaluations at 0 and 2, and a checkpoint of each process
    pytest.param({"algorithm": "all_reduce"}, 1, 2, id="peers"),  # they train during the evaluation at 0
    pytest.param({"algorithm": "all_reduce"}, 0, 3, id="simulation"),
    pytest.param({"algorithm": "byzsgd", "num_servers": 2, "aggregator": "average"}, 1, 5, id="servers"),  # 3 models at step 2
])
def test_evaluations_and_checkpoints_are_left_out_and_training_is_not(tmp_path, conf, processes, pauses):
    conf = CONF | {"model": {"_target_": f"{__name__}.Sleeping"}, "eval_batch_size": 512, "checkpoint_interval": 2} | conf
    run = forked.follow(write_spec(tmp_path, "job", conf, processes, allow=[__name__]), simulate=not processes)
    steps, perf = events(run, "step"), load_perf(run / "ps/training_perf")["perf"]
    assert 4 * BATCH <= steps[-1]["train_clock"] <= steps[-1]["clock"] - (pauses - 0.5) * PAUSE
    assert [each["train_clock"] for each in perf.values()] == [0, steps[1]["train_clock"], steps[3]["train_clock"]]
    assert perf[4]["phases"]["checkpoint"] >= PAUSE


def test_a_pause_counts_only_while_no_worker_trains(monkeypatch):
    now, clock = [0.0], train_clock.TrainClock(seconds=0.0)
    monkeypatch.setattr(train_clock, "time", type("Time", (), {"monotonic": lambda: now[0]}))
    clock.set_workers_train(True)
    with clock.paused(), clock.paused():
        now[0] = 2
        clock.set_workers_train(False)
        now[0] = 10
    clock.add_write([0], 1.0)
    clock.add_write([1], 3.0)  # of a straggler
    clock.exclude_writes([0])
    assert clock.advance(16.0) == 16 - 8 - 1


def test_checkpoints_that_workers_write_at_the_same_time_are_left_out_once():
    clock = train_clock.TrainClock(seconds=0.0)
    for node, seconds in enumerate([2.0, 3.0, 1.0]):
        clock.add_write([node], seconds)
    clock.exclude_writes([0, 1, 2])
    assert clock.advance(10.0) == 10 - 3
    clock.exclude_writes([0, 1, 2])
    assert clock.advance(20.0) == 20 - 3


def test_an_unforeseen_kernel_is_left_out():
    import numba

    clock = train_clock.TrainClock()
    with pausing_for_kernels(clock):
        assert clock.lap(100.0) == 100
        numba.njit(lambda: 1)()
    assert clock.lap(200.0) < 100


def test_it_equals_a_virtual_clock_also_in_trackers_and_beside_a_number_named_clock(tmp_path):
    conf = CONF | {"clock": "virtual", "train_step": {"_target_": f"{__name__}.step_with_clock"}}
    points = [each.values for each in PointReader(simulate(tmp_path, conf, allow=[__name__]) / "ps/metrics.jsonl", 2).new()]
    step, evaluation = points[-2:]
    assert step["train/clock"] == step["train/train_clock"] == evaluation["test/train_clock"] > 0
    assert step["train/own_clock"] == -7 and "seconds/checkpoint" in step


def test_a_move_is_recorded_once_and_the_time_continues(tmp_path):
    config = yaml.safe_load((simulate(tmp_path, CONF | {"eval_interval": 1}, pause_at=2) / "config.yaml").read_text())
    first = config["processes"]
    for attempt, pause_at in enumerate((3, None)):
        about = config["job"] | {"first_placement": first, "pause_at": pause_at}
        process = Process(config | {"job": about, "processes": [first[0] | {"host": "spare"}]}, tmp_path, 0, resume=True, attempt=attempt)
        with process.recorder:
            process.run()
    found = load_perf(tmp_path / "ps/training_perf")["disturbances"]
    assert disturbances_text(found) == "resumed after step 2, moved from localhost to spare after step 2, rolled back to step 3"
    assert (affecting(found, 2), affecting(found, 4)) == ([], [found[1]])
    assert disturbance_lines(tmp_path / "ps/training_perf", "step") == ["disturbed time: moved from localhost to spare after step 2"]
    times = [each["train_clock"] for each in events(tmp_path, "step")]
    assert times == sorted(set(times)) and len(times) == 4


def test_a_run_that_began_without_it_gets_none(tmp_path):
    path = simulate(tmp_path, CONF, pause_at=2) / "ps/metrics.jsonl"
    lines = [{key: value for key, value in json.loads(line).items() if key not in ("train_clock", "checkpoint")} for line in path.read_text().splitlines()]
    path.write_text("".join(json.dumps(line) + "\n" for line in lines))
    simulate(tmp_path, CONF, resume=True)
    assert ["train_clock" in each for each in events(tmp_path, "evaluation")] == [False] * 3


@pytest.mark.parametrize(("seconds", "expected"), [
    ([1] * 7 + [45] + [1] * 12, "stalled for 44 s after step 7"),
    ([45, 1, 1], "stalled for 44 s after step 0"),
    ([0.01] * 20 + [5], ""),
    ([1, 1, 1, 60] * 5, ""),
    ([600], ""),
])
def test_a_stall_is_a_long_and_unusual_step(seconds, expected):
    lines = [{"event": "step", "step": step, "train_clock": sum(seconds[:step]), "checkpoint": 0} for step in range(1, len(seconds) + 1)]
    assert disturbances_text(disturbances(lines, virtual=False)) == expected
    assert disturbances(lines, virtual=True) == []
