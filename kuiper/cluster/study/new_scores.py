"""Apply edited `script.scores` to the lines that finished runs have kept, instead of running them again."""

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
from kuiper.cluster.runs.submits import Reader
from kuiper.config.compose import dump
from kuiper.errors import HostError
from kuiper.results import caveats
from kuiper.script.record import FILES, LINES, read_again, reading_of
from kuiper.spec.hostnames import LOCAL


def has_other_scores(run: Job, config: Mapping[str, Any]) -> bool:
    """Return True if a finished run's scores were read in another way than a job's configuration asks for."""
    if not run.kind.prints_scores:
        return False
    state, wanted = _state(run), reading_of(config["conf"])
    return any(state.get(key) != value for key, value in wanted.items())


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


def apply_scores(run: Job, config: Mapping[str, Any]) -> None:
    """Replace the scores of a finished run by those that a job's patterns read from its lines."""
    first = run.processes[0]
    here = make_folder(run.paths.process(first.name).folder)
    lines = (here / LINES).read_bytes() if (here / LINES).exists() else RunState(run.run_dir, run).read(LINES)
    stored = ledger.config_of(run)
    stored["conf"]["script"]["scores"] = config["conf"]["script"]["scores"]
    stored["conf"]["primary_metric"] = config["conf"]["primary_metric"]
    left = (run.final or {}).get("caveats", {}).get(caveats.PROCESSES_LEFT)  # It may be from another rank.
    earlier = ({caveats.PROCESSES_LEFT: left} if left else {}) | caveats.recorded(here)
    with tempfile.TemporaryDirectory() as made:
        read_again(lines, stored, _state(run), earlier, Path(made))
        contents = {name: path.read_bytes() for name in FILES if (path := Path(made, name)).exists()}
    contents = {caveats.FILE: json.dumps({"caveats": {}}).encode()} | contents
    if first.host != LOCAL and not run.origin:  # Otherwise `collect` would bring the earlier scores back.
        with suppress(HostError):
            folder = run.at(first).folder
            if run.host(first).exists(folder / SCRIPT_STATE):
                run.host(first).run(["rm", "-f", "--", str(folder / "training_perf")], 30)
                run.host(first).put_all([(data, folder / name, 0o644) for name, data in contents.items()])
    if "training_perf" not in contents:
        (here / "training_perf").unlink(missing_ok=True)
    write_bytes(run.paths.config, dump(stored).encode())
    state = contents.pop(SCRIPT_STATE)
    for name, data in contents.items():
        write_bytes(here / name, data)
    evaluation = watch.copied_evaluation(run)
    scores = {
        "evaluation": evaluation,
        "diverged": (evaluation or {}).get("diverged"),
        "caveats": caveats.recorded(here),
    }
    ledger.update([run], final={**(run.final or {}), **scores})
    write_bytes(here / SCRIPT_STATE, state)  # last, so that an interrupted change is repeated
