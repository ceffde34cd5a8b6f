"""The clock on which runs are compared, and what a reader must know about their times."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence

from kuiper.analysis.labels import differing_keys
from kuiper.analysis.runs import Run, X
from kuiper.results.corrections import MEASURED_WORK, StoredRun
from kuiper.results.disturbances import MOVE, STALL, affecting, disturbances_text
from kuiper.results.notes import Note

TIMES = (X.TIME, X.TRAIN, X.WALL)
MARKS = {STALL: "stalled", MOVE: "moved"}
MOST_RUNS = 3  # that a note names
SCRIPT_TIME = "a script's time is real, and includes its start-up and evaluation"
_AGGREGATION = {"aggregator", "pre_aggregator", "server_update", "peer_update"}


def time_axis(runs: Iterable[Run]) -> X:
    """Return `train_clock` if every evaluated run has it, and otherwise `clock`. In simulated time they are equal."""
    real = [run for run in runs if run.rounds and not run.virtual]
    return X.TRAIN if real and all(run.train_clock for run in real) else X.TIME


def time_text(runs: Sequence[Run], x: X) -> str:
    """Return the sentence of a caption that says what the times on an axis count, without capital or period."""
    trainings = [run for run in runs if not run.is_script]
    if len(trainings) == len(runs):
        return _training_time_text(runs, x)
    return f"{_training_time_text(trainings, x)}; {SCRIPT_TIME}" if trainings else SCRIPT_TIME


def _training_time_text(runs: Sequence[Run], x: X) -> str:
    if x is X.WALL:
        return "time is wall time, with evaluations and checkpoints"
    real = f"{'train_clock, without' if x is X.TRAIN else 'clock, with'} pauses for evaluations and checkpoints"
    simulated = [run.config for run in runs if run.virtual]
    if not simulated:
        return f"time is {real}"
    distinct = {repr([config["conf"].get(key) for key in _AGGREGATION]): config for config in simulated}
    differ = any(key.partition(".")[0] in _AGGREGATION for key in differing_keys(list(distinct.values())))
    text = "time is simulated" + (", and aggregation takes no time" if differ else "")
    return text if len(simulated) == len(runs) else f"{text}; that of real runs is {real}"


def time_marks(run: Run, step: float = math.inf) -> list[str]:
    """Return "stalled" and "moved", as far as the time of a run at a step includes a stall or a change of hosts."""
    kinds = {each["kind"] for each in affecting(run.disturbances, step)}
    if run.config["job"].get("moves") and not run.train_clock:  # Before 0.6, the step of a move was not recorded.
        kinds.add(MOVE)
    return [mark for kind, mark in MARKS.items() if kind in kinds]


def disturbance_notes(runs: Iterable[Run]) -> list[Note]:
    """Return a sentence that explains the marks of `time_marks`, if any run has one."""
    runs = [run for run in runs if time_marks(run)]
    texts = [
        f"{run.config['job']['job_name']} "
        + (disturbances_text(affecting(run.disturbances, math.inf), run.unit) or "moved to other hosts")
        for run in runs
    ]
    more = [f"{len(texts) - MOST_RUNS} more runs"] if len(texts) > MOST_RUNS else []
    text = f"Disturbed times: {'; '.join([*texts[:MOST_RUNS], *more])}."
    return [Note("disturbed", text, (run.folder for run in runs))] if texts else []


def one_pass_notes(runs: Sequence[Run]) -> list[Note]:
    """Return a note on the runs whose virtual clock did not measure the work of their `local_update`."""
    older = [run.folder for run in runs if MEASURED_WORK.detect(StoredRun(run.folder, run.config))]
    text = f"In {len(older)} of {len(runs)} runs, {MEASURED_WORK.sentence}."
    advice = "If yours makes more or fewer passes, submit these runs again."
    return [Note("one pass", text, older, advice=advice)] if older else []
