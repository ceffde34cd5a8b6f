"""The choice of steps for checkpoints by time, and the adaptive limit for hangs, on a clock that the test moves."""

from __future__ import annotations

import asyncio
import json
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace

import pytest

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
