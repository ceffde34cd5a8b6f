"""Repeats of each study's cheapest run, which show whether the recorded results hold with a later version of kuiper."""

from pathlib import Path

from evals.reproductions.results import EVALS, Study
from evals.reproductions.tables import markdown

FILE = EVALS / "reproductions" / "rechecks.jsonl"


class Recheck(Study):
    """The cheapest recorded cell of a study. Its new line goes to `file`, and the study's own lines stay.

    Attributes:
        recorded: the line that the study has for this cell.
    """

    def __init__(self, path: Path, file: Path = FILE) -> None:
        super().__init__(path)
        finished = [(cell, line) for cell, line in zip(self.cells, self.lines(), strict=True) if line]
        cell, self.recorded = min(finished, key=lambda pair: pair[1]["cpu_seconds"])
        self.cells, self.file = [cell], file


def table(rechecks: dict[str, Recheck]) -> str:
    """Return a row for each study whose run has been repeated."""
    rows = []
    for name, recheck in rechecks.items():
        old, [new] = recheck.recorded, recheck.lines()
        if new:
            largest = max(abs(before - after) for before, after in zip(old["scores"], new["scores"], strict=True))
            scores = (f"{score:.2f}" for score in (old["scores"][-1], new["scores"][-1], largest))
            rows.append([f"`{name}`", f"`{new['metric']}`", *scores, new["kuiper"]])
    return markdown(["Study", "Metric", "Recorded", "Repeated", "Largest difference", "Repeated with"], *rows)
