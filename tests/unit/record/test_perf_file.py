"""training_perf is a complete plain pickle at every moment, at a cost that is linear in the evaluations."""

import os
import pickle
import re
from pathlib import Path
from typing import Any

import pytest

from kuiper.record import Recorder
from kuiper.record.perf import load_perf

HEADER = {"data_set": "iris", "model": "mlp", "sample_mode": "all", "gradient_policy": "sgd", "task": "cv"}


def accuracies(data: bytes) -> dict[int, Any]:
    return {step: entry["top_1: "] for step, entry in pickle.loads(data)["perf"].items()}


def test_a_crash_or_a_reader_at_any_moment_finds_a_whole_pickle(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path, synced = tmp_path / "training_perf", []
    with Recorder(tmp_path, "ps", HEADER) as recorder:
        recorder.evaluation(0, 0.0, 1.0, top_1=0.0)
        monkeypatch.setattr(os, "fsync", lambda _: synced.append(path.read_bytes()))
        expected = {0: 0.0}
        for value, step in enumerate([*range(1, 20), 19], 1):  # the last one replaces an evaluation
            old, before = dict(expected), path.read_bytes()
            expected[step] = float(value)
            synced.clear()
            recorder.evaluation(step, 0.0, 1.0, top_1=float(value), per_class={"é": [1, None]})
            after = path.read_bytes()
            assert accuracies(after) == expected and load_perf(path) == pickle.loads(after)
            assert accuracies(synced[0]) == old
            if len(before) == len(after):  # written in place
                assert sum(a != b for a, b in zip(synced[0], after)) == 1
                for cut in range(0, len(after), 97):
                    assert accuracies(synced[0][:cut] + before[cut:]) == old  # a torn write
                    assert accuracies(before[:cut] + after[cut:]) in (old, expected)  # a slow reader
        recorder.end(19)
    assert load_perf(path) == pickle.loads(after) and load_perf(path)["format"] == 2
    assert path.read_bytes().endswith(pickle.STOP) and path.stat().st_size < len(after)


@pytest.mark.skipif(not os.path.exists("/proc/thread-self/io"), reason="the kernel does not count written bytes")
def test_eight_times_the_evaluations_write_under_twelve_times_the_bytes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def written() -> int:
        return int(re.findall(r"wchar: (\d+)", Path("/proc/thread-self/io").read_text())[0])

    def cost(evaluations: int) -> int:
        before = written()
        with Recorder(tmp_path, "ps", HEADER) as recorder:
            for step in range(evaluations):
                recorder.evaluation(step, 0.0, 1.0, top_1=50.0)
            recorder.end(evaluations)
        return written() - before

    monkeypatch.setattr(os, "fsync", lambda _: None)
    assert cost(800) < 12 * cost(100)
