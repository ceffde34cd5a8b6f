"""The mean over the growing records of jobs that differ only in their seed."""

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from kuiper._base.score import Score
from kuiper.record.trackers.points import PointReader
from kuiper.record.trackers.summary import Summary


class SeedMean:
    """Averages the values of evaluated steps.

    Args:
        jobs: rank 0's folder and the configuration of each job.
    """

    def __init__(self, jobs: Sequence[tuple[Path, Mapping[str, Any]]]) -> None:
        self._jobs, self._step = jobs, -1
        self._readers = [PointReader.of(*job) for job in jobs]
        self._training: list[dict[str, float]] = [{} for _ in jobs]
        self._evaluations: list[dict[int, dict[str, float]]] = [{} for _ in jobs]

    def new(self) -> Iterator[tuple[int, dict[str, float]]]:
        """Yield each step that all jobs have evaluated since the last call, with its means."""
        for index, reader in enumerate(self._readers):
            for step, values, _ in reader.new():
                if "test/clock" not in values:
                    self._training[index] = values
                elif step > self._step:
                    self._evaluations[index][step] = self._training[index] | values
        for step in sorted(set.intersection(*map(set, self._evaluations))):
            self._step = step
            yield step, _mean([each.pop(step) for each in self._evaluations])

    def summary(self, score: Score, have_ended: bool) -> dict[str, Any]:
        """Return the mean of the jobs' summaries: at their own ends, or else at the last step that all have reached."""
        summaries = [Summary(score, PointReader.of(*job).has_nan) for job in self._jobs]
        for job, summary in zip(self._jobs, summaries, strict=True):
            for step, values, _ in PointReader.of(*job).new():
                if have_ended or step <= self._step:
                    summary.add(step, values)
        return _mean([summary.values for summary in summaries])


def _mean(rows: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    columns = {name: [row[name] for row in rows] for name in rows[0] if all(name in row for row in rows)}
    return {name: _mean(each) if isinstance(each[0], dict) else sum(each) / len(each) for name, each in columns.items()}
