"""Send records to trackers and read them back."""

import struct
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from kuiper.record import Recorder

CONFIG = {"job": {"job_name": "j", "run_id": "20260131-142501-7f3a", "mode": "cluster"},
          "conf": {"seed": 3, **{group: {"_name_": f"a_{group}"} for group in
                                 ("algorithm", "aggregator", "attack", "model", "dataset")}}}


def record(folder: Path, names: list[str], steps: range, config: dict[str, Any] = CONFIG,
           before_end: Callable[[], Any] = lambda: None, scale: float = 1.0, also_evaluated: int | None = None) -> None:
    """A short run in `folder`; if `steps` begin later than 1, it is resumed from the step before them."""
    with Recorder(folder, "ps") as recorder:
        recorder.track(names, config)
        if steps[0] > 1:
            recorder.resume(steps[0] - 1, None)
        for step in steps:
            with recorder.phase("compute"):
                pass
            odd = {"clients": [1, 2], "odd": float("nan")}
            recorder.step(step, clock=0.5 * step, loss=scale / step, bytes_in=7, **odd)
            if step in (also_evaluated, steps[-1]):
                recorder.evaluation(step, 2.0, top_1=50.0, top_5=90.0, loss=0.25, digest="ff", validation_top_1=40.0)
        before_end()
        recorder.end(steps[-1])


def losses(last: int) -> list[tuple[int, float]]:
    return [(step, pytest.approx(1 / step)) for step in range(1, last + 1)]


def records(folder: Path) -> Iterator[Any]:
    """What a run of wandb wrote: protocol buffers in LevelDB's log format, in blocks of 32 KiB."""
    from wandb.proto import wandb_internal_pb2

    [path] = folder.glob("*.wandb")
    data, at, parts = path.read_bytes(), 7, b""
    while at + 7 <= len(data):
        if 32768 - at % 32768 < 7:
            at += 32768 - at % 32768
            continue
        _, size, kind = struct.unpack_from("<IHB", data, at)
        parts += data[at + 7 : at + 7 + size]
        at += 7 + size
        if kind in (1, 4):  # whole, or the last part
            found = wandb_internal_pb2.Record()
            found.ParseFromString(parts)
            yield found
            parts = b""


def event_files(folder: Path, tag: str) -> list[tuple[int, float]]:
    """Step and value of every point in a process's event files, by TensorBoard's reader that purges nothing."""
    from tensorboard.backend.event_processing.event_file_loader import LegacyEventFileLoader

    files = sorted((folder / "tensorboard").iterdir())
    return [(event.step, value.simple_value) for path in files for event in LegacyEventFileLoader(str(path)).Load()
            for value in event.summary.value if value.tag == tag]
