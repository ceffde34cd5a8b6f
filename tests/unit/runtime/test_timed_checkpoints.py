"""The choice of steps for checkpoints by time, and the adaptive limit for hangs, on a clock that the test moves."""

from __future__ import annotations

import asyncio
import json
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace

import pytest

from kuiper.runtime import pulse, timed_checkpoints
from kuiper.runtime.pulse import Pulse
from kuiper.runtime.timed_checkpoints import TimedCheckpoints


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(timed_checkpoints, "time", clock)
    monkeypatch.setattr(pulse, "time", clock)
    return clock


@pytest.mark.parametrize(("step_seconds", "write_seconds"), [(0.5, 1), (7, 0.1), (0.5, 60), (1000, 60)])
def test_checkpoints_come_every_five_minutes_unless_that_costs_over_two_percent(clock, step_seconds, write_seconds):
    said, written = [], []
    timer = TimedCheckpoints(300, Pulse(None), said.append)
    timer.start(0)
    for step in range(1, int(15_000 / step_seconds)):
        clock.now += step_seconds
        if timer.newest(step) == step:
            written.append(clock.now)
            with timer.writing(step):
                clock.now += write_seconds
    gaps = [later - earlier for earlier, later in pairwise(written)]
    assert 300 <= written[0] < 300 + step_seconds and write_seconds / min(gaps) <= 0.02
    if write_seconds <= 1:
        assert 300 <= min(gaps) <= max(gaps) <= 300 + step_seconds and not said
    else:
        assert write_seconds / max(gaps) > 0.01 and len(said) == 1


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
