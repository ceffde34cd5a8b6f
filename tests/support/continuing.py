"""Read a whole run, to compare a continued or forked simulation with an uninterrupted one."""

from pathlib import Path
from typing import Any

from kuiper.record.perf import load_perf
from tests.support.jobs import events


def result(run_dir: Path) -> dict[str, Any]:
    """Everything that a run leaves behind, apart from wall times."""
    timed = {"time", "wall", "phases", "cpu", "compute", "wait", "aggregate", "communicate", "evaluate", "checkpoint", "read"}
    found = {kind: events(run_dir, kind) for kind in ("start", "step", "evaluation", "end")}
    found["perf"] = list(load_perf(run_dir / "ps" / "training_perf")["perf"].values())
    found = {kind: [{key: one[key] for key in one.keys() - timed} for one in each] for kind, each in found.items()}
    return found | {path.name: path.read_bytes() for path in (run_dir / "ps").glob("*.safetensors")}
