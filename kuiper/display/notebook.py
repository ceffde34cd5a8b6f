"""Progress of jobs in a notebook: one line, updated in place."""

from typing import TYPE_CHECKING, Any

from kuiper.display.cells import headline, looks
from kuiper.display.follow import View
from kuiper.display.output import divergence_text, score_text

if TYPE_CHECKING:
    from rich.console import Console

    from kuiper.cluster.watch.watcher import Watcher

WIDTH = 20
"""Characters of the bar."""


class Line(View):
    """A view for `follow` that shows a bar, the step and the last score of a job.

    Args:
        name: of the job.
    """

    def __init__(self, name: str) -> None:
        from IPython.display import display

        self.name, self.unit, self.steps, self.step, self.score, self.fault = name, "step", 0, 0, "", ""
        self._handle = display({"text/plain": f"{name}: starting"}, raw=True, display_id=True)

    def show(self, event: dict[str, Any]) -> None:
        """Take an event of metrics.jsonl; only an evaluation or the end changes what is shown."""
        kind = event.get("event")
        if kind == "start":
            self.unit, self.steps = event.get("unit", "step"), event.get("steps") or 0
        self.step = event.get("step", self.step)
        if kind == "evaluation":
            self.score = score_text(event, "test ")
        elif kind == "diverged":
            self.fault = divergence_text(self.step, self.unit)
        if kind != "step":
            self._handle.update({"text/plain": str(self)}, raw=True)

    def __str__(self) -> str:
        full = WIDTH * min(self.step, self.steps) // self.steps if self.steps else 0
        told = [f"{self.unit} {self.step}/{self.steps}", self.score, self.fault]
        return f"{self.name}  {'█' * full}{'░' * (WIDTH - full)}  {'  '.join(filter(None, told))}"


def watch(watcher: Watcher, console: Console) -> None:
    """Show how many jobs of a study are in each state, until all have ended."""
    from IPython.display import display

    handle = display({"text/plain": f"{len(watcher.jobs)} jobs"}, raw=True, display_id=True)
    for statuses in looks(watcher):
        handle.update({"text/plain": headline(watcher.jobs, statuses)}, raw=True)
