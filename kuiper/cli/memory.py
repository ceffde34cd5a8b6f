"""The memory estimate of a plan, as text."""

from collections.abc import Iterator, Mapping
from itertools import groupby
from typing import Any

from kuiper.cluster.prepare.memory import gigabytes
from kuiper.config.bounds.state_size import StateSize


def memory_lines(memory: Mapping[str, Any]) -> Iterator[str]:
    """Yield the lines for a `memory_report`. Consecutive processes with equal estimates share one."""
    if memory["parameters"] is None:
        yield "memory     not known: only building the model tells its size; --measure does that"
    else:
        yield f"memory     estimated peak per process, for {memory['parameters']:,} parameters"
    for text, group in groupby(memory["processes"], _peak):
        names = [process["name"] for process in group]
        yield f"  {names[0] if len(names) == 1 else f'{names[0]} to {names[-1]}':<10} {text}"
    for host in memory["hosts"] if memory["parameters"] is not None else ():
        if host["available"]:
            yield f"  in total   {gigabytes(host['bytes'])} of {gigabytes(host['available'])} on {host['host']}"
        elif len(memory["processes"]) > 1:
            yield f"  in total   {gigabytes(host['bytes'])} on {host['host']}"
    for gpu in (each for each in memory["gpus"] if len(each["processes"]) > 1):
        available = f" of {gigabytes(gpu['available'])}" if gpu["available"] else ""
        yield f"  in total   {gigabytes(gpu['bytes'])}{available} on the GPU of {', '.join(gpu['processes'])}"
    if memory["state"]:
        yield f"  state      {StateSize(**memory['state'])}{', per process' if memory['processes'][1:] else ''}"
    if memory["unknown"] == ["dataset"]:
        yield "  left out   the dataset: only loading it tells its size; --measure does that"
    for what in memory["assumed"]:
        yield f"  assumed    {what}"
    if memory["problem"]:
        yield f"  {'too large' if memory['refused'] else 'warning':<10} " + memory["problem"].replace(
            "\n", "\n" + " " * 11
        )


def _peak(process: Mapping[str, Any]) -> str:
    copies = f"{process['model_copies']:g} copies of the model"
    if process["bytes"] is None:
        return copies
    on_gpu = f" and {gigabytes(process['gpu_bytes'])} on its GPU" if process["gpu_bytes"] else ""
    return f"{gigabytes(process['bytes'])}{on_gpu}, with {copies}"
