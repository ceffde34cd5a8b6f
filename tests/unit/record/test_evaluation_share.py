"""The warning about evaluation that takes most of the time."""

from __future__ import annotations

import json
from pathlib import Path
from types import SimpleNamespace

import pytest

from kuiper.display.log_warnings import BUNYAN_WARNING
from kuiper.record import Recorder, recorder
from tests.support.records import HEADER


@pytest.mark.parametrize(("evaluations", "step", "share"), [
    ([200] * 4, 5, "80%"), ([60] * 4, 5, "55%"), ([40] * 4, 5, None), ([900, 1, 1, 1], 5, None), ([2] * 4, 0.01, None)],
    ids=["most", "over half", "under half", "only the first", "seconds"])
def test_it_comes_once_with_the_share_and_the_remedy(evaluations: list[float], step: float, share: str | None, tmp_path: Path,
                                                     monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    now = [0.0]
    monkeypatch.setattr(recorder, "time", SimpleNamespace(perf_counter=lambda: now[0], process_time=lambda: 0.0))
    with Recorder(tmp_path, "ps", HEADER) as record:
        for number, seconds in enumerate(evaluations):
            with record.phase("evaluate"):
                now[0] += seconds
            for index in range(1, 11):
                now[0] += step
                record.step(10 * number + index, loss=1.0)
    lines = map(json.loads, capsys.readouterr().err.splitlines())
    warnings = [line["msg"] for line in lines if line["level"] == BUNYAN_WARNING]
    assert len(warnings) == bool(share)
    assert all(f"takes {share} of the time" in warning and "eval_interval" in warning for warning in warnings)
