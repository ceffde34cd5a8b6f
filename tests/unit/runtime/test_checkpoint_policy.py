"""The choice of steps for checkpoints by time, and the adaptive limit for hangs, on a clock that the test moves."""

import asyncio
import json
from concurrent.futures import Future
from functools import partial
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace

import pytest

from kuiper._base.roles import OBSERVER, WORKER
from kuiper.runtime import checkpoint_policy, checkpoint_timer, pulse
from kuiper.runtime.checkpoint_policy import CheckpointPolicy
from kuiper.runtime.checkpoint_timer import CheckpointTimer
from kuiper.runtime.pulse import Pulse


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now, time=lambda: clock.now)
    for module in (checkpoint_policy, checkpoint_timer, pulse):
        monkeypatch.setattr(module, "time", clock)
    return clock


@pytest.mark.parametrize(("every", "step_seconds", "write_seconds", "first", "apart"), [
    (None, 2, 0.125, 30, 30.125),  # at most every 30 s
    (None, 2, 1, 100, 101),  # 1% of the time
    (None, 20, 0.5, 60, 60.5),
    (None, 90, 4, 90, 94),  # Each long round is saved,
    (None, 90, 6, 90, 186),  # unless that takes over 5%.
    (300, 90, 1, 360, 361),  # `recover.every` also holds for long rounds,
    (300, 7, 15, 301, 1002),  # and allows 1.5%.
])
def test_the_time_between_checkpoints(clock, tmp_path, every, step_seconds, write_seconds, first, apart):
    written = []
    timer = CheckpointTimer(CheckpointPolicy(every or 30, 30, is_automatic=not every), tmp_path, Pulse(None), is_optional=False)
    timer.start(0, model_bytes=int(write_seconds * 100e6))
    for step in range(1, 4000 // step_seconds):
        clock.now += step_seconds
        if timer.newest(step) == step:
            written.append(clock.now)
            with timer.writing(step):
                clock.now += write_seconds
    assert written[0] == first and {later - earlier for earlier, later in pairwise(written)} == {apart}


@pytest.mark.parametrize(("step_seconds", "evaluation_seconds", "interval"), [
    (90, 1, 1), (90, 95, 1), (40, 130, 1), (20, 19, 1), (10, 60, 1), (30, 400, 10),
])
def test_peers_that_are_ahead_of_the_evaluation_save_the_same_steps(clock, tmp_path, step_seconds, evaluation_seconds, interval):
    timers = [CheckpointTimer(CheckpointPolicy(30, 30), tmp_path, Pulse(None), is_optional=True) for _ in range(2)]
    meshes = [SimpleNamespace(rank=rank, roles=[OBSERVER, WORKER], alive=frozenset({1 - rank})) for rank in range(2)]
    messages, written, gathered, done = [], ([], []), [0], Future()
    for rank, mesh in enumerate(meshes):
        mesh.send_timing = lambda *numbers, rank=rank: messages.append(partial(meshes[1 - rank].on_timing, rank, *numbers))
        timers[rank].attach(mesh, {"algorithm": {}}, SimpleNamespace(stateful=True))

    def end_step(rank, step):
        if timers[rank].newest(step) == step:
            with timers[rank].writing(step):
                yield from range(3)
            written[rank].append(step)

    def observer():  # Each `yield` takes a tenth of a second.
        for step in range(1, 25):
            while timers[1].reached < step:
                yield
            gathered.append(step)
            yield from range(10 * evaluation_seconds * (step % interval == 0))
            yield from end_step(0, step)
        done.set_result(None)

    def peer():
        for step in range(1, 25):
            yield from range(10 * step_seconds)
            while step % interval == 0 and gathered[-1] < step - interval:
                yield
            yield from end_step(1, step)

    def sleep(seconds, roles=(observer(), peer())):  # noqa: B008
        clock.now += seconds
        for role in roles:
            next(role, None)
            while messages:
                messages.pop(0)()
        kept.append((timers[0].saved, max({*written[0][-3:]} & {*written[1][-3:]}, default=0)))
        timers[0].is_running = not done.done()

    clock.sleep, kept = sleep, []
    for timer in reversed(timers):
        timer.start(0, model_bytes=0)
    done.result(timeout=120)
    assert written[0] == written[1]
    assert all(saved == common for saved, common in kept) and kept == sorted(kept)
    assert interval > 1 or set(written[0]) >= set(range(3, 25))


def test_a_phase_has_no_limit_until_it_has_been_completed(clock, tmp_path: Path):
    path = tmp_path / "pulse"

    async def train():
        watched = Pulse(path, adapts=True)
        watched.start()
        for seconds, has_limit in ((900, False), (20, True)):
            assert path.exists()
            watched.phase("evaluate", is_over=False)
            clock.now += seconds
            watched.beat()
            assert path.exists() == has_limit
            watched.phase("evaluate", is_over=True)
            watched.beat()
            assert json.loads(path.read_text()) == {"longest": 900}

    asyncio.run(train())
