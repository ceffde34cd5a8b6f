"""Jobs that do not wait for all: a node or server that is far behind holds up nobody, and ends with the others."""

from pathlib import Path
from typing import Any

import pytest

from tests.support import forked
from tests.support.jobs import events, own_choice, write_spec

COMMON = {"dataset": "digits", "aggregator": "median", "batch_size": 1, "steps": 10, "schedule": "held",
          "security": "none"}
SERVERS = {"model": {"mlp": {"hidden": [8000]}}, "num_workers": 3, "num_servers": 4, "f_servers": 1}
"""Ten rows of 2.4 MB are more than the kernel's buffers hold for a receiver that does not read."""
# The schedule of a job whose process `held` stays in its third step until `other` has written a line.
HELD = """
import pathlib, sys, time

def held(step, steps):
    while sys.argv[2] == "{held}" and step == 2 and '{line}' not in pathlib.Path(sys.argv[1], "{other}", "metrics.jsonl").read_text():
        time.sleep(0.05)
    return 1.0
"""
JOBS: dict[str, tuple[dict[str, Any], dict[str, Any]]] = {
    "learn": (
        {"algorithm": {"learn": {"asynchronous": True, "non_iid": True}}, "model": "softmax", "num_workers": 4, "f": 1},
        {"held": 4, "other": "worker_1", "line": '"step": 10'}),
    "the workers wait": ({**SERVERS, "algorithm": "byzsgd"}, {"held": 3, "other": "ps", "line": '"event": "end"'}),
    "the workers leave": (
        {**SERVERS, "algorithm": {"byzsgd": {"variant": "median"}}},
        {"held": 3, "other": "worker_1", "line": '"event": "end"'}),
}  # fmt: skip


@pytest.mark.parametrize("name", JOBS)
def test_who_is_behind_ends_with_the_others(name: str, tmp_path: Path) -> None:
    """It takes up their models, and leaves out the steps that they have done."""
    conf, held = JOBS[name]
    own_choice(tmp_path, "schedule", "held", HELD.format(**held))
    spec = write_spec(tmp_path, "behind", {**COMMON, **conf}, conf["num_workers"], allow=["held"],
                      ps_ip=[f"localhost:{conf.get('num_servers', 1)}"])
    run_dir = forked.follow(spec)
    assert [event["step"] for event in events(run_dir, "step")] == list(range(1, 11))
    its = [event["loss"] for event in events(run_dir, "step", "ps_4" if "num_servers" in conf else "worker_4")]
    assert len(its) == 10 and len(set(its)) <= 5
