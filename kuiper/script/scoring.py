"""The scoring of a running script, whose first round decides whether it continues an earlier attempt's curve."""

import os
import sys
from collections.abc import Mapping
from contextlib import suppress
from itertools import batched, pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from kuiper.agent import files
from kuiper.agent.protocol import PULSE, SCRIPT_STATE
from kuiper.script.curve import CONTINUES, Curve
from kuiper.script.events import Events
from kuiper.script.failure import last_lines
from kuiper.script.record import KeptLines, ScoreRecord, kept_blocks
from kuiper.script.running import RunningScript
from kuiper.script.sources import CRASH_MARKS, FILES, OUTPUT, LineSplitter, WrittenFiles
from kuiper.work.startup.sitecustomize import CRASH

if TYPE_CHECKING:
    from kuiper.record.trackers import Trackers

_ATTEMPTS = "attempts.json"


class EarlierAttempts(NamedTuple):
    """The state that earlier attempts have left in the folder of rank 0.

    Attributes:
        number: that of the last one whose lines were recorded, which names its work folder.
        first_round: that of their curve; None if there is nothing to continue.
        reached: the highest round of any attempt. The agent takes a higher one for progress.
        furthest: the last round with which they can continue. A later one is from a checkpoint of another run.
    """

    number: int
    first_round: int | None
    reached: int
    furthest: int

    @classmethod
    def of(cls, folder: Path, conf: Mapping[str, Any]) -> EarlierAttempts:
        curve = Curve(conf)
        for seconds, source, text in kept_blocks(folder):
            curve.read(text, seconds, source)
        number = (files.read(str(folder), _ATTEMPTS) or {}).get("number", 0)
        reached = (files.read(str(folder), SCRIPT_STATE) or {}).get("reached", 0)
        gap = max((after - before for before, after in pairwise([0, *curve.rounds()])), default=0)
        return cls(number, curve.first_round, reached, max(reached, curve.current) + 2 * gap)


class Scoring:
    """Reads the scores of rank 0's script, keeps its lines, and feeds the trackers.

    After an attempt with rounds, nothing is written before the script's first round, so that another interruption
    loses nothing.

    Args:
        must_continue: True if the script has got the files of an earlier attempt. It may then not begin again.

    Attributes:
        record: None until it is known which curve the lines belong to.
        has_continued: True once this attempt counts as the continuation of an earlier one.
    """

    def __init__(
        self,
        folder: Path,
        config: Mapping[str, Any],
        start: Path,
        events: Events,
        earlier: EarlierAttempts,
        must_continue: bool,
    ) -> None:
        self._folder, self._config, self._earlier, self._must_continue = folder, config, earlier, must_continue
        self._output, self._files = LineSplitter(), WrittenFiles(start, config["conf"]["script"]["files"])
        self.curve = Curve(config["conf"])
        self.record: ScoreRecord | None = None
        self.has_continued = False
        self._trackers: Trackers | None = None
        self._waiting: list[tuple[str, float, str]] = []
        self._seconds_before = 0.0
        self._events, self._crashes = events, dict[str, str]()
        if earlier.first_round is None:
            self._open(continues=False)
        _beat()

    @property
    def is_rejected(self) -> bool:
        """True if the script had to continue, and has begun with the first round or one that it cannot reach."""
        return self.record is None and self.curve.first_round is not None

    def _open(self, continues: bool) -> None:
        """Begin the record, and give it the lines so far."""
        self.record = ScoreRecord(self._folder, self._config)
        self.curve = self.record.curve
        self._kept = KeptLines(self._folder, self.curve, continues)
        for seconds, source, text in kept_blocks(self._folder):
            self.curve.read(text, seconds, source)
            self._seconds_before = seconds
        self.record.state["reached"] = self._earlier.reached
        self.record.state["began"] -= self._seconds_before + max((each[1] for each in self._waiting), default=0)
        for block in [("\n", 0.0, CONTINUES)] * continues + self._waiting:
            self._read(*block)
        files.write(str(self._folder / _ATTEMPTS), {"number": self._earlier.number + 1}, sync=self._earlier.number > 0)
        self.has_continued = continues
        self._trackers = _start_trackers(self._folder, {**self._config, "score": self.curve.score.as_dict()})

    def add_output(self, data: bytes, script: RunningScript) -> None:
        """Read a block of the output. The mark of a crash gives that its place among the scores."""
        *before_marks, rest = CRASH_MARKS.split(data)
        for before, pid in batched(before_marks, 2, strict=True):
            self._read(self._output.add(before), script.seconds, OUTPUT)
            self._read_files(script)
            if description := self._crashes.get(pid.decode()):
                self._read(f"{pid.decode()} {description}", script.seconds, CRASH)
        self._read(self._output.add(rest), script.seconds, OUTPUT)

    def _read_files(self, script: RunningScript, is_last: bool = False) -> None:
        """Read `script.files`, and then the new crashes. Those whose marks are redirected keep this place."""
        crashes = self._events.take(CRASH)
        for text in self._files.new(is_last):
            self._read(text, script.seconds, FILES)
        for text in () if script.is_ending else crashes:
            pid, _, self._crashes[pid] = text.partition(" ")
            self._read(text, script.seconds, CRASH)

    def update(self, script: RunningScript) -> None:
        self._read_files(script)
        if self.record:
            if not self.curve.matched:
                self.record.state["last_line"] = "".join(last_lines(script.tail, 1))
            self.record.update()

    def finish(self, script: RunningScript, was_cut_off: bool, has_failed: bool) -> None:
        """Read the rest. A last line without an end counts only if the script was not cut off while it wrote."""
        self._read("" if was_cut_off else self._output.finish(), script.seconds, OUTPUT)
        self._read_files(script, is_last=not was_cut_off)
        if not (self.record or self.is_rejected or was_cut_off or has_failed or self.curve.crash):
            self._open(continues=True)  # It had finished its last round before.
        if self.record:
            self.record.state["last_line"] = "".join(last_lines(script.tail, 1))
            self.record.state["has_lines"] = self._kept.is_complete

    def close(self, has_succeeded: bool, caveats: Mapping[str, str]) -> None:
        if self.record:
            self._kept.close()
            self.record.close(has_succeeded, caveats)
        if self._trackers:
            self._trackers.close(failed=not has_succeeded)
        if self.record and self.curve.has_conflicts:  # The record has values from before the conflicts were known.
            final = ScoreRecord(self._folder, self._config, self.curve)
            final.state, final.can_continue = self.record.state, self.record.can_continue
            final.close(has_succeeded, caveats)

    def _read(self, text: str, seconds: float, source: str) -> None:
        if not text:
            return
        _beat()
        seconds = round(seconds + self._seconds_before, 4)
        self.curve.read(text, seconds, source)
        if self.record:
            self._kept.add(text, seconds, source)
            return
        self._waiting.append((text, seconds, source))
        if self.curve.first_round is not None:
            continues = self.curve.first_round > (self._earlier.first_round or 0)
            is_foreign = source == OUTPUT and self.curve.first_round > self._earlier.furthest  # A file may lose lines.
            if (continues and not is_foreign) or not self._must_continue:
                self._open(continues)


def _start_trackers(folder: Path, config: Mapping[str, Any]) -> Trackers | None:
    if not config["conf"]["tracker"]:
        return None
    from kuiper.record.log import bunyan_logger  # Jobs without a tracker start faster without these.
    from kuiper.record.trackers import Trackers
    from kuiper.results.wandb_run import trackers_of_job
    from kuiper.results.wandb_trial import leave_trial

    leave_trial()
    trackers = Trackers(trackers_of_job(config), folder, config, bunyan_logger(folder.name, sys.stderr))
    trackers.start()
    return trackers


def _beat() -> None:
    """Show the agent that the script makes progress, if `on_failure.hang` is set."""
    if path := os.environ.get(PULSE):
        with suppress(OSError):
            Path(path).touch()
