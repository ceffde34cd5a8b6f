"""The scores of a script by round, read from its lines as they arrive."""

import math
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from kuiper._base.score import ACCURACY, Score
from kuiper._base.score.names import TRAINING, TRAINING_LOSS, VALIDATION, is_minimized, label_of, named_metric
from kuiper.record.ending import Ending
from kuiper.results.caveats import DOUBTFUL_SCORES, NO_SCORES, THINNED
from kuiper.results.script_scores import is_numbered
from kuiper.script.patterns import STEP, Pattern, candidate_lines, score_names
from kuiper.work.startup.sitecustomize import CRASH

MAX_VALUES = 10_000
"""A score with more values keeps every second one, as often as needed, and always its latest."""
MAX_ROUND = 2**53
CONTINUES = "continues"
"""The source of a block that marks the start of an attempt which continues from a checkpoint."""
QUOTED = 160
"""The number of characters to which a line is shortened in messages."""
_NARROW = "add words that only one of the lines has to its pattern, or begin that with the line before it and \\n"
_COLOUR = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")
_BAR_END = re.compile(r"\[\d[\d:]+[<,][^\]]*/[^\]]*\]")  # tqdm's [00:01<00:09, 6.6it/s, ...]
_NOT_TITLE = re.compile(r"(?:%\||it \[).*|[^A-Za-z]")  # all but the letters before a bar
_LAST_WORD = re.compile(r"[A-Za-z]*$")


def is_accuracy(name: str) -> bool:
    """Return True for the names of the scores that are in percent."""
    return name.removeprefix(VALIDATION).removeprefix(TRAINING) in ("top_1", "top_5")


def primary_score(conf: Mapping[str, Any]) -> Score:
    """Return the primary metric of a script's resolved job_conf."""
    name, lower = named_metric(conf["primary_metric"]) or (ACCURACY.name, None)
    label = ACCURACY.label if name == ACCURACY.name else label_of(name)
    return Score(name, label, "%" if is_accuracy(name) else "", is_minimized(name) if lower is None else lower)


def plain_text(text: str) -> str:
    """Return output without its colour codes."""
    return _COLOUR.sub("", text) if "\x1b" in text else text


def shortened(line: str) -> str:
    """Return a line of output in a form that is safe to show."""
    text = " ".join("".join(each if each.isprintable() else " " for each in plain_text(line)[:1000]).split())
    return text if len(text) <= QUOTED else f"{text[: QUOTED - 3]}..."


def _quoted(lines: Sequence[str]) -> str:
    return " and ".join(repr(shortened(line)) for line in lines)


class _Series:
    """The values of one name.

    Attributes:
        points: the value and the seconds of its line, by round.
        stride: only every so-manyth value is kept.
        conflicts: the rounds that have had different values.
        quote: the lines of the first of these.
        flaw: why the values form no single curve, with the remedy; "" if they do.
    """

    def __init__(self) -> None:
        self.points: dict[int, tuple[float, float]] = {}
        self.stride = 1
        self.last_line = self.quote = self.flaw = ""
        self.conflicts: set[int] = set()
        self._count = 0

    @property
    def is_ambiguous(self) -> bool:
        """True after a flaw, or if most rounds have had different values. There is no such score then."""
        return bool(self.flaw) or 2 * len(self.conflicts) > self._count

    def add(self, step: int, value: float, seconds: float) -> None:
        if (self._count - 1) % self.stride:  # The previous value was kept only because it was the latest.
            self.points.popitem()
        elif len(self.points) >= MAX_VALUES and self._count % (2 * self.stride) == 1 % (2 * self.stride):
            self.points = dict(list(self.points.items())[::2])
            self.stride *= 2
        self.points[step] = value, seconds
        self._count += 1

    def cut(self, first: int) -> None:
        """Drop the values from a round on."""
        self.points = {step: point for step, point in self.points.items() if step < first}
        self.conflicts = {step for step in self.conflicts if step < first}
        self._count = max(0, (len(self.points) - 1) * self.stride + 1)


class _Value(NamedTuple):
    """A number from a line.

    Attributes:
        is_overwritten: True if any next value of its name and round replaces it.
        bar: the title of its progress bar, whose next redraw replaces it; None if it is in none.
    """

    step: int
    number: float
    seconds: float
    line: str
    is_overwritten: bool
    bar: str | None = None


class _Position:
    """The place of one source of lines in the run. The output and the files count their rounds separately."""

    def __init__(self) -> None:
        self.step = 0  # A score before the first round belongs to round 0.
        self.step_line = self.previous_line = ""
        self.counts: dict[str, int] = {}
        self.leads: dict[int, tuple[str, str]] = {}


class Curve:
    """Reads scores from lines, and decides when `stop_at` or `patience` ends the run.

    Attributes:
        names: those of the scores.
        score: the primary metric.
        first_round: the first number above 0 that `{step}` has read; None before that.
        current: the latest round that has begun. Rounds before it get no more scores, as a rule.
        matched: the first line that each pattern has matched.
        early_end: why the run ends, see `kuiper.results.early_end`; None while it goes on.
        is_over: True once the round of `early_end` has all its scores.
        is_continued: True if it has the lines of several attempts.
        has_crashes: True if the script has had a crash at any time.
    """

    def __init__(self, conf: Mapping[str, Any]) -> None:
        self._patterns = [Pattern(text) for text in conf["script"]["scores"]]
        self._is_numbered = is_numbered(conf["script"]["scores"])
        self.names = score_names(conf["script"]["scores"])
        self.score = primary_score(conf)
        self._series = {name: _Series() for name in (STEP, *self.names)}
        self._positions: dict[str, _Position] = {}
        self._doubts: dict[str, str] = {}
        self._conf = conf
        self._endings = self._new_endings()
        self._held: dict[str, _Value] = {}  # Values that may still be replaced reach neither trackers nor `stop_at`.
        self._awaits_round = False  # An attempt continues, and has not said from where.
        self.first_round: int | None = None
        self.current = 0
        self.matched: dict[str, str] = {}
        self.early_end: dict[str, Any] | None = None
        self.is_over = self.is_continued = self.has_crashes = False
        self._crashes: dict[str, str] = {}  # the descriptions of those since the last score, by process id
        self._scored = -1  # the round of the latest value of the primary metric

    @property
    def crash(self) -> str:
        """The description of a crash after the last score, unless the script has reached its end; else ""."""
        is_finished = self.early_end or self._scored >= (self._conf["script"].get("rounds") or math.inf)
        return "" if is_finished else next(filter(None, self._crashes.values()), "")

    @property
    def has_conflicts(self) -> bool:
        """True if a score has had different values in a round, or is left out."""
        return any(series.quote or series.flaw for series in self._series.values())

    def _new_endings(self) -> list[Ending]:
        targets, patience = (self._conf["stop_at"] or {}).items(), self._conf["patience"]
        endings = [Ending(stop_at={name: target}, score=self.score) for name, target in targets]
        return endings + ([Ending(patience=patience, score=self.score)] if patience else [])

    def candidates(self, text: str) -> list[str]:
        """Return the lines that a pattern may match."""
        return candidate_lines(plain_text(text), self._patterns)

    def read(self, text: str, seconds: float, source: str) -> None:
        """Read whole lines, which a source has written so many seconds after the command began."""
        if source == CRASH:
            pid, _, self._crashes[pid] = text.partition(" ")
            self.has_crashes = True
            return
        if source == CONTINUES:
            self.settle()
            self.is_continued = True
            self._awaits_round = self._is_numbered
            if not self._is_numbered:
                self._doubt("repeated", "the script has continued from a checkpoint, so rounds may repeat; read {step}")
            return
        position = self._positions.setdefault(source, _Position())
        for line in filter(str.strip, self.candidates(text)):
            self._read_line(position, line, seconds)
            position.previous_line = line

    def _read_line(self, position: _Position, line: str, seconds: float) -> None:
        bar_end = bar.end() if (bar := _BAR_END.search(line)) else 0
        found = [
            (start, index, values)
            for index, pattern in enumerate(self._patterns)
            if pattern.anchor in line
            for start, values in pattern.matches(line, position.previous_line)
        ]
        found.sort(key=lambda match: match[:2])
        has_one_round = len({values[STEP] for _, _, values in found if STEP in values}) == 1
        if has_one_round:
            found.sort(key=lambda match: STEP not in match[2])
        is_in_round = True
        for start, index, values in found:
            if self.is_over:
                return
            if self._patterns[index].text not in self.matched:
                self.matched[self._patterns[index].text] = shortened(line)
            if not self._is_numbered:
                self._compare_kinds(position, index, line, start, values)
                if values.keys() != {TRAINING_LOSS} and start < bar_end:
                    self._doubt("bar", "each line of a progress bar counts as a round; read {step} too:", line)
            if STEP in values:
                number = values.pop(STEP)
                is_whole = number.is_integer() and 0 <= number <= MAX_ROUND
                if not is_whole:
                    reason = f"the round is not a whole number from 0 in {_quoted([line])}"
                    names = [name for _, _, each in found for name in each if name != STEP]
                    self._leave_out(names, f"{reason}; convert it as in {{step*100}}, or do not read {{step}}")
                is_in_round = is_whole and self._begin_round(position, number, line, seconds)
            title = _NOT_TITLE.sub("", line) if self._is_numbered and start < bar_end else None
            for name, number in values.items() if is_in_round else ():
                self._take(position, name, _Value(position.step, number, seconds, line, line.endswith("\r"), title))

    def _compare_kinds(self, position: _Position, index: int, line: str, start: int, names: Iterable[str]) -> None:
        """Notice a pattern that matches after different words. Counted rounds never collide, so nothing else would."""
        word = _LAST_WORD.search(line[:start].rstrip()[-40:])
        lead = word[0] if word else ""
        first_lead, first_line = position.leads.setdefault(index, (lead, line))
        if lead != first_lead:
            self._leave_out(names, f"it matches both {_quoted([first_line, line])}; read {{step}} too, {_NARROW}")

    def _begin_round(self, position: _Position, number: float, line: str, seconds: float) -> bool:
        """Set the round of the following scores. Return False if those of this line do not count."""
        if self._awaits_round and not number:  # It evaluates the model that it has loaded.
            return False
        self.first_round = self.first_round or int(number) or None
        if self._awaits_round:
            self._continue_at(int(number))
        elif number != position.step:
            self.settle(before=number)
        if number < position.step:
            self._doubt("backwards", "the round goes backwards:", position.step_line, line)
        position.step, position.step_line = int(number), line
        if self.early_end and position.step > self.early_end["step"]:
            self.is_over = True
            return False
        if position.step > self.current:
            self.current = position.step
            self._crashes.clear()
            self._series[STEP].add(position.step, number, seconds)
        return True

    def _continue_at(self, step: int) -> None:
        """Drop the rounds that the script repeats. It may only mention the first, so that one's values are held."""
        self._awaits_round, self._scored = False, min(self._scored, step - 1)
        self._held = {
            name: _Value(step, *self._series[name].points[step], "", is_overwritten=True)
            for name in self.scores_at(step)
        }
        for series in self._series.values():
            series.cut(step)
        for position in self._positions.values():
            position.step = step
        self.current, self.early_end, self._endings = min(self.current, step - 1), None, self._new_endings()
        for earlier in self.rounds() if self._endings else ():
            self._judge(earlier, self.names)

    def _take(self, position: _Position, name: str, value: _Value) -> None:
        if self._awaits_round:  # This is the end of the last round, unless a round follows.
            if value.step not in self._series[name].points:
                self._note_progress(name, self._held.setdefault(name, value).step)
            return
        held = self._held.pop(name, None)
        is_redrawn = held and (held.is_overwritten or (held.bar is not None and held.bar == value.bar))
        position.counts[name] = position.counts.get(name, 0) + (not is_redrawn)
        if not self._is_numbered:
            value = value._replace(step=position.counts[name])
        self._note_progress(name, value.step)
        if held and not (is_redrawn and held.step == value.step):
            self._add(name, held)
        if value.is_overwritten or value.bar is not None:
            self._held[name] = value
        else:
            self._add(name, value)

    def _note_progress(self, name: str, step: int) -> None:
        if name == self.score.name and step != self._scored:
            self._scored = step
            self._crashes.clear()

    def settle(self, before: float = math.inf) -> None:
        """Let the held values of some rounds count as they were last shown."""
        for name in [name for name, value in self._held.items() if value.step < before]:
            self._add(name, self._held.pop(name))

    def _add(self, name: str, value: _Value) -> None:
        step, series = value.step, self._series[name]
        if self.early_end and step > self.early_end["step"]:
            self.is_over |= name == self.score.name or name.startswith(VALIDATION)
        elif step in series.points:  # The first value stays, since scripts repeat their best score at the end.
            first = series.points[step][0]
            if first != value.number and not (math.isnan(first) and math.isnan(value.number)):
                lines = _quoted([series.last_line, value.line])
                if step != next(reversed(series.points)):
                    self._leave_out([name], f"its rounds begin again in {lines}; make one run per job, {_NARROW}")
                series.quote = series.quote if series.conflicts else lines
                series.conflicts.add(step)
        else:
            series.add(step, value.number, value.seconds)
            series.last_line = value.line
            self.current = max(self.current, step) if name == self.score.name else self.current
            if self._endings:
                self._judge(step, [name])

    def _judge(self, step: int, added: Sequence[str]) -> None:
        """Apply each condition to a round once: at a watched validation score, or else with the primary metric too."""
        scores = self.scores_at(step)
        for ending in () if self.early_end else self._endings:
            needed = {*ending.watched, *(self.score.name for name in ending.watched if not name.startswith(VALIDATION))}
            if needed.intersection(added) and needed <= scores.keys():
                ending.judge(step, scores)
                if end := ending.early_end():
                    self.early_end = end | {"steps": None}
                    break
        if self.early_end and step == self.early_end["step"] and len(scores) == len(self.names):
            self.is_over = True

    def _leave_out(self, names: Iterable[str], flaw: str) -> None:
        for name in names:
            self._series[name].flaw = self._series[name].flaw or flaw

    def _doubt(self, kind: str, text: str, *lines: str) -> None:
        if kind not in self._doubts:
            self._doubts[kind] = f"{text} {_quoted(lines)}"

    def rounds(self, first: int = 0) -> list[int]:
        """Return the rounds from `first` on that have begun or have a score, in order."""
        return sorted({step for series in self._series.values() for step in series.points if step >= first})

    def scores_at(self, step: int) -> dict[str, float]:
        """Return the scores of a round by name."""
        return {name: self._points(name)[step][0] for name in self.names if step in self._points(name)}

    def _points(self, name: str) -> Mapping[int, tuple[float, float]]:
        return {} if self._series[name].is_ambiguous else self._series[name].points

    def seconds_at(self, step: int) -> float:
        """Return the time of a round's primary metric, or else of its last line."""
        times = {name: series.points[step][1] for name, series in self._series.items() if step in series.points}
        return times.get(self.score.name, max(times.values()))

    def rounds_with(self, name: str) -> list[int]:
        """Return the rounds that have a score, in the order of their lines."""
        return list(self._points(name))

    def _values(self, name: str) -> list[float]:
        points = self._points(name).values() if name in self._series else ()
        return [value for value, _ in points if not math.isnan(value)]

    def _conflict(self, name: str) -> str:
        series = self._series[name]
        if not series.is_ambiguous:
            return f"{name} has two values in round {min(series.conflicts)}, and the first counts: {series.quote}"
        flaw = series.flaw or f"it has different values in most rounds, as in {series.quote}; {_NARROW}"
        return f"{name} is left out, since {flaw}"

    def caveats(self, is_complete: bool) -> dict[str, str]:
        """Return the reasons to doubt the scores, by label. Some show only once the script has finished."""
        doubts = [
            *self._doubts.values(),
            *(self._conflict(name) for name in self.names if self._series[name].conflicts or self._series[name].flaw),
        ]
        for name in filter(is_accuracy, self.names):
            highest = max(self._values(name), default=math.nan)
            if highest > 100:
                doubts.append(f"{name} exceeds 100, and it is in percent")
            elif highest <= 1 and is_complete:
                doubts.append(f"{name} never exceeds 1, and it is in percent: write {{{name}*100}}")
        if is_complete and self._awaits_round:
            doubts.append(f"the script was interrupted in round {self.current}, and then ended without another round")
        unnumbered = [source for source, each in self._positions.items() if each.counts and not each.step_line]
        if is_complete and self._is_numbered and self.current and unnumbered:
            doubts.append(f"no round was read from the {unnumbered[0]}, so the scores there count as round 0")
        idle = [pattern.text for pattern in self._patterns if pattern.text not in self.matched]
        found = {}
        if is_complete and self.names and not any(map(self._points, self.names)):
            found[NO_SCORES] = "no line gave a score; correct script.scores and submit again, which reruns nothing"
        elif is_complete and idle and not self.early_end:
            doubts.append(f"{idle[0]!r} matched no line")
        if doubts:
            found[DOUBTFUL_SCORES] = "; ".join(doubts)
        if thinned := [name for name in self.names if self._series[name].stride > 1 and name != TRAINING_LOSS]:
            stride = self._series[thinned[0]].stride
            found[THINNED] = f"{thinned[0]} has over {MAX_VALUES:,} values: one in {stride} is kept, and the last"
        return found
