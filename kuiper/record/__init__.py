"""The records of a run: training_perf, metrics.jsonl, the log and the environment."""

from kuiper.compat.names import moved_names
from kuiper.record.perf import load_perf
from kuiper.record.recorder import Recorder

__all__ = ["Recorder", "load_perf"]
__getattr__ = moved_names(__name__)
