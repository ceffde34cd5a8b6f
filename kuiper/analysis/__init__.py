"""Finished or running runs read back: means over seeds, time to accuracy, tables, pictures."""

from kuiper.analysis.time_to_accuracy import time_to_accuracy  # eagerly: its module would hide a lazy name
from kuiper.compat.names import moved_names

__all__ = ["time_to_accuracy"]
__getattr__ = moved_names(__name__)
