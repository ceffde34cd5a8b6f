"""TensorBoard: event files in `tensorboard/` of rank 0's folder; `tensorboard --logdir logs` shows all.

Each start of a job writes its whole history to a new file and empties the earlier ones, so every reader finds each
step once. It needs no torch, which the host of a script may lack.
"""

import os
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml
from tensorboard.compat.proto.event_pb2 import Event, SessionLog
from tensorboard.compat.proto.summary_pb2 import Summary, SummaryMetadata
from tensorboard.compat.proto.tensor_pb2 import TensorProto
from tensorboard.summary.writer.event_file_writer import EventFileWriter

from kuiper.record.privacy import epsilon_note
from kuiper.results.variables import for_trackers

_FLUSH_SECONDS = 5


class TensorBoard:
    """See `kuiper.record.trackers.Tracker`."""

    def __init__(self, writer: EventFileWriter) -> None:
        self._writer = writer

    def log(self, step: int, values: Mapping[str, float], time: float) -> None:
        scalars = [Summary.Value(tag=name, simple_value=float(value)) for name, value in values.items()]
        self._writer.add_event(Event(wall_time=time, step=step, summary=Summary(value=scalars)))

    def close(self, failed: bool) -> None:
        self._writer.close()


def start(folder: Path, config: Mapping[str, Any]) -> TensorBoard:
    events = folder / "tensorboard"
    for earlier in events.glob("events.out.tfevents.*"):
        os.truncate(earlier, 0)  # not deleted: `collect` then also empties its copy
    writer = EventFileWriter(str(events), flush_secs=_FLUSH_SECONDS)
    # A TensorBoard that is open drops the earlier steps at this event.
    writer.add_event(Event(wall_time=time.time(), step=0, session_log=SessionLog(status=SessionLog.START)))
    text = yaml.safe_dump(for_trackers(config), sort_keys=False)
    writer.add_event(_text("config", "".join(f"    {line}\n" for line in text.splitlines())))  # Markdown for code
    if note := epsilon_note(config):
        writer.add_event(_text("train/epsilon", note))
    return TensorBoard(writer)


def _text(tag: str, text: str) -> Event:
    tensor = TensorProto(dtype="DT_STRING", string_val=[text.encode()], tensor_shape={"dim": [{"size": 1}]})
    metadata = SummaryMetadata(plugin_data={"plugin_name": "text"})
    value = Summary.Value(tag=f"{tag}/text_summary", metadata=metadata, tensor=tensor)
    return Event(wall_time=time.time(), step=0, summary=Summary(value=[value]))
