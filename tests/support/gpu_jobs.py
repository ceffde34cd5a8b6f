"""Jobs for the emulated GPU."""

import json
from pathlib import Path
from typing import Any

from kuiper import registry
from tests.emulated_gpu import emulated_gpu
from tests.support import forked
from tests.support.families import COMMON
from tests.support.jobs import events, write_spec

Conf = dict[str, Any]
SERVER = {"algorithm": "parameter_server", "num_workers": 3, "steps": 3}
ATTACKED = {**SERVER, "num_workers": 7, "num_byzantine": 1, "attack": "ipm", "aggregator": "median"}


def be_on_gpu(*arguments: Any) -> None:
    """Replace `forked.be`. Each process imports this file to find it, which costs less than a test file."""
    with emulated_gpu():
        forked.be(*arguments)


def spec_of(conf: Conf, folder: Path, processes: int = 0) -> Path:
    """Write the spec of three steps, with a checkpoint after the second."""
    short = {f"{registry.unit(conf)}s": 3, "checkpoint_interval": 2, "device": "cpu"}
    servers = [f"localhost:{min(2, conf.get('num_servers', 1))}"]
    allowed = {"allow": ["plain_pytorch"]} if conf.get("task") == "segmentation" else {}
    return write_spec(folder, "job", COMMON | conf | short, processes, ps_ip=servers, **allowed)


def losses(run_dir: Path, device: str = "cuda: emulated") -> list[float]:
    """Return the losses of all steps and evaluations of a run, which must have had this device."""
    assert json.loads((run_dir / "environment.json").read_text())["device"] == device
    found = [event["loss"] for kind in ("step", "evaluation") for event in events(run_dir, kind)]
    return [-1.0 if loss is None else loss for loss in found]  # a round without clients has none
