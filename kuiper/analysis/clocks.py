"""The clock on which runs are compared, and what a reader must know about their times."""

import math
from collections.abc import Iterable, Sequence

from kuiper.analysis.labels import differing_keys
from kuiper.analysis.runs import FOREIGN, Run, X
from kuiper.errors import UsageError
from kuiper.registry import has_server
from kuiper.results.corrections.work_rule import counts_operations, ignores_operations
from kuiper.results.disturbances import MOVE, STALL, affecting, disturbances_text
from kuiper.results.notes import Note
from kuiper.results.phases import PHASE_TIMES

TIMES = (X.TIME, X.TRAIN, X.WALL)
MARKS = {STALL: "stalled", MOVE: "moved"}
SHARED_GPU, UNCOUNTED = UNRANKED = "shared GPU", "computation not counted"
"""The marks of times that are not ranked."""
MOST_RUNS = 3  # that a note names
_SCRIPT_TIME = "script's time"
_AGGREGATION = {"aggregator", "pre_aggregator", "server_update", "peer_update"}


def time_axis(runs: Iterable[Run]) -> X:
    """Return `train_clock` if every evaluated run has it, and otherwise `clock`. In simulated time they are equal."""
    real = [run for run in runs if run.rounds and not run.virtual]
    return X.TRAIN if real and all(run.train_clock for run in real) else X.TIME


def clock_of(run: Run, x: X) -> str:
    """Return the name of a run's clock on an axis, or "" if it has none. Only times of one name are ever compared."""
    if x not in TIMES or not run.along(x):
        return ""
    own = "wall time" if x is X.WALL else "simulated time" if run.virtual else "real time"
    return {"script": _SCRIPT_TIME, FOREIGN: "file's time"}.get(run.program, own)


def clocks_of(runs: Iterable[Run], x: X) -> list[str]:
    """Return the different clocks that some runs have on an axis."""
    return [*filter(None, dict.fromkeys(clock_of(run, x) for run in runs))]


def shares_axis(runs: Sequence[Run], x: X) -> bool:
    """Return True if all evaluated runs have a record of an axis, and for times the same clock."""
    return all(run.along(x) for run in runs if run.rounds) and len(clocks_of(runs, x)) < 2


def require_one_clock(runs: Iterable[Run], x: X) -> None:
    """Raise UsageError if runs have different clocks on an axis."""
    if len(clocks := clocks_of(runs, x)) > 1:
        remedy = "compare the runs by rounds, with --x round or rounds_to_target"
        raise UsageError(f"the runs have different clocks, which do not compare: {', '.join(clocks)}", remedy)


def time_text(runs: Sequence[Run], x: X) -> str:
    """Return the sentence of a caption that says what the times on an axis count, without capital or period."""
    clocks = clocks_of(runs, x)
    if clocks[1:]:
        return "times on different clocks are not compared"
    if clocks == [_SCRIPT_TIME]:
        return "a script's time is real, and includes its start-up and evaluation"
    if x is X.WALL:
        return "time is wall time, with evaluations and checkpoints"
    simulated = [run.config for run in runs if run.virtual and run.clock]
    if not simulated:
        return f"time {'excludes' if x is X.TRAIN else 'includes'} evaluations and checkpoints"
    distinct = {repr([config["conf"].get(key) for key in _AGGREGATION]): config for config in simulated}
    differ = any(key.partition(".")[0] in _AGGREGATION for key in differing_keys(list(distinct.values())))
    return "time is simulated" + (", and aggregation takes no time" if differ else "")


def phase_times(run: Run) -> dict[str, float]:
    """Return the mean seconds per step of each phase. Real peers work in other processes than the one on record."""
    last, algorithm = run.evaluations[-1] if run.evaluations else {}, run.config["conf"].get("algorithm")
    if not (algorithm and last.get("round") and (has_server(algorithm) or run.config["job"].get("mode") == "simulate")):
        return {}
    totals = last.get("phases", {})
    return {name: totals[phase] / last["round"] for name, phase in PHASE_TIMES.items() if phase in totals}


def time_marks(run: Run, step: float = math.inf, x: X = X.TIME) -> list[str]:
    """Return the labels of what has distorted the time of a run at a step."""
    is_shared = run.has_shared_gpu and (x is X.WALL or not run.virtual)
    return _disturbance_marks(run, step) + [SHARED_GPU] * is_shared + [UNCOUNTED] * (x != X.WALL and is_uncounted(run))


def is_uncounted(run: Run) -> bool:
    """Return True if a run has begun, and its virtual clock could not count the operations of its step."""
    return counts_operations(run.config) and bool(run.conditions["split"]) and not run.conditions["compute_factor"]


def _disturbance_marks(run: Run, step: float = math.inf) -> list[str]:
    """Return "stalled" and "moved", as far as the time of a run at a step includes a stall or a change of hosts."""
    kinds = {each["kind"] for each in affecting(run.disturbances, step)}
    if run.config["job"].get("moves") and not run.train_clock:  # Before 0.6, the step of a move was not recorded.
        kinds.add(MOVE)
    return [mark for kind, mark in MARKS.items() if kind in kinds]


def disturbance_notes(runs: Iterable[Run]) -> list[Note]:
    """Return a sentence that explains the marks of stalls and moves, if any run has one."""
    runs = [run for run in runs if _disturbance_marks(run)]
    texts = [
        f"{run.config['job']['job_name']} "
        + (disturbances_text(affecting(run.disturbances, math.inf), run.unit) or "moved to other hosts")
        for run in runs
    ]
    more = [f"{len(texts) - MOST_RUNS} more runs"] if len(texts) > MOST_RUNS else []
    text = f"Disturbed times: {'; '.join([*texts[:MOST_RUNS], *more])}."
    return [Note("disturbed", text, (run.folder for run in runs))] if texts else []


def work_notes(runs: Sequence[Run]) -> list[Note]:
    """Return a note on the runs whose virtual clock did not count the operations of their own step."""
    plain = [run for run in runs if is_uncounted(run) or ignores_operations(run.config)]
    text = f"In {len(plain)} of {len(runs)} runs, the virtual clock charged a method's own step like a plain one."
    advice = "Compare by rounds." if any(map(is_uncounted, plain)) else "Submit them again to count its operations."
    return [Note(UNCOUNTED, text, (run.folder for run in plain), advice=advice)] if plain else []
