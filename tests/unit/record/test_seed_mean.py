"""The score of a sweep's trial whose seeds have run for different numbers of steps."""

import json

import pytest

from kuiper._base.score import Score
from kuiper.record.trackers.seed_mean import SeedMean


def job_with(folder, accuracies):
    folder.mkdir()
    lines = [{"event": "evaluation", "time": 0, "clock": step, "step": step, "top_1": value} for step, value in enumerate(accuracies, 1)]
    (folder / "metrics.jsonl").write_text("".join(json.dumps(line) + "\n" for line in lines))
    return folder, {"conf": {}}


@pytest.mark.parametrize(("have_ended", "expected"), [
    (True, {"max": (20 + 90) / 2, "last": (20 + 70) / 2}), (False, {"max": (20 + 40) / 2, "last": (20 + 40) / 2}),
], ids=["ended", "pruned"])
@pytest.mark.quick
def test_each_seed_counts_to_its_own_end_unless_the_trial_is_pruned(have_ended, expected, tmp_path):
    mean = SeedMean([job_with(tmp_path / "short", [10, 20]), job_with(tmp_path / "long", [30, 40, 90, 70])])
    assert [(step, values["test/top_1"]) for step, values in mean.new()] == [(1, 20), (2, 30)]
    assert mean.summary(Score("top_1", "accuracy"), have_ended)["test/top_1"] == expected
