"""The warnings about evaluation, or reading data, that takes most of the time."""

import json
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from kuiper._base import reading_time
from kuiper.attacks.adversary import Adversary
from kuiper.display.log_warnings import BUNYAN_WARNING
from kuiper.learner import Batches
from kuiper.record import Recorder, recorder
from kuiper.record.metrics import read_metrics
from tests.support.datasets import wrapped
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


@pytest.mark.parametrize(("reading", "advice", "warns"), [(6, "do this", True), (3, "do this", False), (6, "", False)])
def test_reading_is_a_phase_of_its_own_and_gets_one_warning(reading: int, advice: str, warns: bool, tmp_path: Path,
                                                            monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    now = [0.0]
    monkeypatch.setattr(recorder, "time", SimpleNamespace(perf_counter=lambda: now[0], process_time=lambda: 0.0))
    monkeypatch.setattr(reading_time, "perf_counter", lambda: now[0])
    monkeypatch.setattr(reading_time.READING, "seconds", 0.0)

    def sample(index: int) -> tuple[float, int]:
        now[0] += reading
        return float(index), index % 2

    with Recorder(tmp_path, "worker_1") as record:
        record.reading_advice, data = advice, wrapped(sample)
        batches = Batches(data, [np.arange(24)], 1, 1, Adversary(np.array([], int), "none", None, 1))
        for step in range(1, 21):
            with record.phase("compute"):
                for _ in next(batches.walks(np.arange(1), range(step, step + 1))):
                    now[0] += 7
            with record.phase("evaluate"):
                for _ in data.test.subset(np.arange(1)).batches(1):
                    now[0] += 1
            record.step(step)
    steps = read_metrics(tmp_path / "metrics.jsonl")
    assert [(step["read"], step["compute"], step["evaluate"]) for step in steps] == [(2 * reading, 7, 1)] * 20
    assert capsys.readouterr().err.count("reading data takes over half of the time; do this") == warns
