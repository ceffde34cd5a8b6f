"""Apply edited `script.scores` and `script.rounds` to the lines that runs have kept, instead of running them again."""

import json
import tempfile
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from kuiper.agent.protocol import SCRIPT_STATE
from kuiper.cluster.files import make_folder, read_json, write_bytes
from kuiper.cluster.runs import ledger, watch
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.run_state import RunState
from kuiper.cluster.runs.states import State
from kuiper.cluster.runs.submits import Reader
from kuiper.config.compose import dump
from kuiper.errors import HostError
from kuiper.results import caveats
from kuiper.script.record import FILES, LINES, curve_of, read_again, reading_of
from kuiper.spec.hostnames import LOCAL

_EXIT, _ERROR = "exit.json", "error.json"


def has_other_scores(run: Job, config: Mapping[str, Any]) -> bool:
    """Return True if a finished run's scores were read in another way than a job's configuration asks for."""
    if not run.kind.prints_scores:
        return False
    state, wanted = _state(run), reading_of(config["conf"])
    if not state.get("has_crashes"):
        del wanted["rounds"]
    return any(state.get(key) != value for key, value in wanted.items())


def has_only_crashed(run: Job) -> bool:
    """Return True for a script that has exited with 0, and has failed for a crash."""
    return run.kind.prints_scores and bool(_state(run).get("has_crashed"))


def has_crash(run: Job, config: Mapping[str, Any]) -> bool:
    """Return True if a crash would fail a run under a job's configuration. The run must have kept its lines."""
    return bool(_state(run).get("has_crashes") and curve_of(_lines(run), config["conf"]).crash)


def can_read_again(run: Job, reader: Reader, sharing: Collection[Reader]) -> bool:
    """Return True if a run has kept all its lines, and belongs to this reader alone. Others keep their own scores."""
    is_own = run.lock == reader.name and set(sharing) <= {reader, Reader(reader.name, None)}
    if not (is_own and _state(run).get("has_lines")):
        return False
    first = run.processes[0]
    with suppress(HostError):
        return (run.paths.process(first.name).folder / LINES).exists() or run.host(first).exists(
            run.at(first).folder / LINES
        )
    return False


def _state(run: Job) -> dict[str, Any]:
    return read_json(run.paths.process(run.processes[0].name).folder / SCRIPT_STATE) or RunState(run.run_dir, run).json(
        SCRIPT_STATE
    )


def _lines(run: Job) -> bytes:
    here = run.paths.process(run.processes[0].name).folder / LINES
    return here.read_bytes() if here.exists() else RunState(run.run_dir, run).read(LINES)


def apply_scores(run: Job, config: Mapping[str, Any]) -> None:
    """Give a finished run the scores that a job's patterns read from its lines, and record it as succeeded."""
    first = run.processes[0]
    here = make_folder(run.paths.process(first.name).folder)
    stored = ledger.config_of(run)
    stored["conf"]["script"]["scores"] = config["conf"]["script"]["scores"]
    stored["conf"]["script"].pop("rounds", None)
    stored["conf"]["script"] |= {"rounds": rounds} if (rounds := config["conf"]["script"].get("rounds")) else {}
    stored["conf"]["primary_metric"] = config["conf"]["primary_metric"]
    left = (run.final or {}).get("caveats", {}).get(caveats.PROCESSES_LEFT)  # It may be from another rank.
    earlier = ({caveats.PROCESSES_LEFT: left} if left else {}) | caveats.recorded(here)
    with tempfile.TemporaryDirectory() as made:
        read_again(_lines(run), stored, _state(run), earlier, Path(made))
        contents = {name: path.read_bytes() for name in FILES if (path := Path(made, name)).exists()}
    contents = {caveats.FILE: json.dumps({"caveats": {}}).encode()} | contents
    if has_only_crashed(run):
        ended = read_json(here / _EXIT) or RunState(run.run_dir, run).json(_EXIT)
        success = {"reason": "finished", "code": 0, "first_error": None, "error_cause": ""}
        contents = {_EXIT: json.dumps(ended | success).encode()} | contents
    if first.host != LOCAL and not run.origin:  # Otherwise `collect` would bring the earlier scores back.
        with suppress(HostError):
            folder = run.at(first).folder
            if run.host(first).exists(folder / SCRIPT_STATE):
                run.host(first).run(["rm", "-f", "--", str(folder / "training_perf"), str(folder / _ERROR)], 30)
                run.host(first).put_all([(data, folder / name, 0o644) for name, data in contents.items()])
    (here / _ERROR).unlink(missing_ok=True)
    if "training_perf" not in contents:
        (here / "training_perf").unlink(missing_ok=True)
    write_bytes(run.paths.config, dump(stored).encode())
    state = contents.pop(SCRIPT_STATE)
    for name, data in contents.items():
        write_bytes(here / name, data)
    evaluation = watch.copied_evaluation(run)
    scores: dict[str, Any] = {
        "state": State.SUCCEEDED.value,
        "reason": "",
        "causes": [],
        "evaluation": evaluation,
        "diverged": (evaluation or {}).get("diverged"),
        "caveats": caveats.recorded(here),
    }
    ledger.update([run], final={**(run.final or {}), **scores})
    write_bytes(here / SCRIPT_STATE, state)  # last, so that an interrupted change is repeated
