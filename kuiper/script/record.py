"""The record of a script's scores: metrics.jsonl, training_perf, caveats.json and script.json."""

import json
import math
import time
import zlib
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from kuiper._base.score import ACCURACY
from kuiper._base.score.names import TRAINING_LOSS
from kuiper.agent.protocol import SCRIPT_STATE
from kuiper.record.atomic import write_json
from kuiper.record.metrics import MetricsLog
from kuiper.record.perf import TrainingPerf, dump_perf
from kuiper.results import caveats
from kuiper.results.identical import CURVE_DIGEST
from kuiper.results.seed_references import SEED_REFERENCES
from kuiper.results.variables import shared_config
from kuiper.script.curve import CONTINUES, Curve
from kuiper.work.startup.sitecustomize import CRASH

LINES = "lines.jsonl"
"""The lines that a script has written, in blocks: [seconds in all attempts so far, source, text]."""
MAX_KEPT_BYTES = 64 << 20
FILES = (caveats.FILE, "training_perf", "metrics.jsonl", SCRIPT_STATE)
"""The files that follow from the lines and the patterns. The last one names the patterns."""
_PERF_SHARE = 0.02
"""The largest share of the time that rewriting training_perf may take."""


def reading_of(conf: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings that decide how a script's lines are read."""
    script = conf["script"]
    return {"scores": script["scores"], "primary_metric": conf["primary_metric"], "rounds": script.get("rounds")}


class ScoreRecord:
    """Writes the scores of a curve to the folder of rank 0, replacing those of an earlier attempt.

    metrics.jsonl only grows, and its rounds never decrease, since trackers read it meanwhile. An evaluation is written
    as soon as its primary metric is known, and once more if its round gets further scores. The step event comes last,
    and tells the trackers that the round is complete. A score that arrives after it, as from a buffered file, gets an
    event of the kind `late`.

    Attributes:
        state: the content of script.json, which `status` shows.
        can_continue: False if no later attempt may build on these scores.
    """

    def __init__(self, folder: Path, config: Mapping[str, Any], curve: Curve | None = None) -> None:
        self._folder, self._config = folder, config
        self.curve = curve or Curve(config["conf"])
        for name in FILES:
            (folder / name).unlink(missing_ok=True)
        self._metrics = MetricsLog(folder / "metrics.jsonl")
        self._metrics.event("start", steps=None, unit="round", script=config["job"]["command_line"]["shown"])
        self.state: dict[str, Any] = reading_of(config["conf"]) | {"matched": {}, "last_line": "", "has_lines": True}
        self.state["began"] = time.time()
        self.can_continue = True
        self._written: dict[str, Any] = {}
        self._next_step = 0
        self._newest: dict[str, int] = {}  # the last round of each score at the previous update
        self._evaluated: tuple[int, int] = (-1, 0)  # the last round, and the number of its scores
        self._digest = 0
        self._diverged: int | None = None
        self._caveats: dict[str, str] = {}
        self._is_perf_stale, self._perf_due = False, 0.0

    def update(self) -> None:
        """Write what has become known since the last call."""
        self._write_events(is_last=False)
        self._write_caveats(self.curve.caveats(is_complete=False))
        if self._is_perf_stale and time.monotonic() >= self._perf_due:
            began = time.monotonic()
            self._write_perf()
            self._perf_due = began + (time.monotonic() - began) / _PERF_SHARE
        self._write_state()

    def close(self, has_succeeded: bool, more_caveats: Mapping[str, str]) -> None:
        """Write the rest. The record of a run that has not succeeded keeps its scores, and gets no end."""
        if has_succeeded:
            self.curve.settle()
        self._write_events(is_last=True)
        self._write_caveats({**self.curve.caveats(is_complete=has_succeeded), **more_caveats})
        self._write_perf()
        self._write_state()
        if has_succeeded:
            marks = {"early_end": self.curve.early_end, "continued": self.curve.is_continued}
            self._metrics.event(
                "end", step=max(self._next_step - 1, 0), **{key: marks[key] for key in marks if marks[key]}
            )
        self._metrics.close()

    def _write_events(self, is_last: bool) -> None:
        self._write_late_scores()
        curve, score = self.curve, self.curve.score
        for step in curve.rounds(max(self._next_step - 1, 0)):
            if step > curve.current and not is_last:
                return
            scores, clock = curve.scores_at(step), curve.seconds_at(step)
            when = round(self.state["began"] + clock, 4)
            if score.name in scores and (step, len(scores)) > self._evaluated:
                if step > self._evaluated[0]:
                    self._digest = zlib.crc32(repr((step, scores[score.name])).encode(), self._digest)
                if self._diverged is None and not math.isfinite(scores[score.name] + scores.get("loss", 0.0)):
                    self._diverged = step
                marks: dict[str, Any] = {} if self._diverged is None else {"diverged": self._diverged}
                marks["digest"] = f"{CURVE_DIGEST}{self._digest:08x}"
                marks |= {} if score == ACCURACY else {"score": score.as_dict()}
                self._metrics.event("evaluation", time=when, step=step, clock=clock, **scores, **marks)
                self._evaluated, self._is_perf_stale = (step, len(scores)), True
            is_closed = is_last or step < curve.current or len(scores) == len(curve.names)
            if is_closed and step >= self._next_step:
                self._next_step = step + 1
                others = {name: value for name, value in scores.items() if name != TRAINING_LOSS}
                logged = {"logged": others} if others and score.name not in scores else {}
                loss = {"loss": scores[TRAINING_LOSS]} if TRAINING_LOSS in scores else {}
                self._metrics.event("step", time=when, step=step, clock=clock, **loss, **logged)

    def _write_late_scores(self) -> None:
        for name in self.curve.names:
            rounds = self.curve.rounds_with(name)
            for step in (step for step in rounds if self._newest.get(name, -1) < step < self._next_step):
                self._metrics.event("late", step=step, logged={name: self.curve.scores_at(step)[name]})
                self._is_perf_stale = True
            self._newest[name] = max(rounds, default=-1)

    def _write_caveats(self, found: dict[str, str]) -> None:
        if found != self._caveats:
            self._caveats = found
            write_json(self._folder / caveats.FILE, {"caveats": found})

    def _write_state(self) -> None:
        self.state |= {"matched": dict(self.curve.matched), "has_crashes": self.curve.has_crashes}
        if not self.can_continue:
            self.state.pop("reached", None)
        elif self.curve.first_round is not None:
            self.state["reached"] = max(self.state.get("reached", 0), self.curve.current)
        if self.state != self._written:
            self._written = dict(self.state)
            write_json(self._folder / SCRIPT_STATE, self.state)

    def _write_perf(self) -> None:
        config = shared_config(self._config)
        job, conf, score = config["job"], config["conf"], self.curve.score
        perf = TrainingPerf(
            data_set="",
            model="",
            sample_mode="",
            gradient_policy="script",
            task="",
            job_name=job["job_name"],
            run_id=job["run_id"],
            seed=conf["seed"],
            config=conf,
            diverged=self._diverged,
            score=score.as_dict(),
            early_end=self.curve.early_end,
            caveats=self._caveats,
            seed_references=job.get(SEED_REFERENCES, {}),
        )
        for step in self.curve.rounds():
            if score.name in (scores := self.curve.scores_at(step)):
                seconds = self.curve.seconds_at(step)
                perf.add(step, seconds, **scores, wall=seconds)
        if perf.perf:
            dump_perf(self._folder / "training_perf", perf.as_dict())
        self._is_perf_stale = False


class KeptLines:
    """Appends a script's lines to lines.jsonl, so that other patterns and later attempts can read them.

    Beyond `MAX_KEPT_BYTES`, it takes only the lines that the curve may need. At four times that size, it is emptied.
    """

    def __init__(self, folder: Path, curve: Curve, continues: bool) -> None:
        self._curve, self._file = curve, open(folder / LINES, "ab+")  # noqa: SIM115 - until `close`
        self._file.seek(0)
        self._size = self._file.truncate(self._file.read().rfind(b"\n") + 1 if continues else 0)
        self.is_complete = self._size <= MAX_KEPT_BYTES

    def add(self, text: str, seconds: float, source: str) -> None:
        if self._size > MAX_KEPT_BYTES and source != CRASH:
            self.is_complete, text = False, "\n".join(self._curve.candidates(text))
        if self._size > 4 * MAX_KEPT_BYTES:
            self._file.truncate(0)
        elif text or source == CONTINUES:
            self._size += self._file.write(json.dumps([seconds, source, text]).encode() + b"\n")
            self._file.flush()

    def close(self) -> None:
        self._file.close()


def kept_blocks(folder: Path) -> Iterator[tuple[float, str, str]]:
    """Yield the blocks of lines.jsonl, up to one that a crash has cut off."""
    with suppress(FileNotFoundError, ValueError), open(folder / LINES, "rb") as file:
        yield from map(json.loads, file)


def curve_of(lines: bytes, conf: Mapping[str, Any]) -> Curve:
    """Return the curve that the patterns of a job_conf read from the content of lines.jsonl."""
    curve = Curve(conf)
    for seconds, source, text in map(json.loads, lines.splitlines()):
        curve.read(text, seconds, source)
    return curve


def read_again(
    lines: bytes, config: Mapping[str, Any], state: Mapping[str, Any], earlier: Mapping[str, str], folder: Path
) -> None:
    """Write the record of a finished run to a folder, from its kept lines and the patterns of `config`.

    Args:
        state, earlier: the run's script.json and its caveats.
    """
    record = ScoreRecord(folder, config, curve_of(lines, config["conf"]))
    record.state |= {"last_line": state["last_line"], "began": state["began"]}
    of_scores = (caveats.NO_SCORES, caveats.DOUBTFUL_SCORES, caveats.THINNED)
    record.close(True, {label: text for label, text in earlier.items() if label not in of_scores})
