"""Differences between the environments of runs that are compared."""

from collections import defaultdict
from collections.abc import Sequence

from kuiper.analysis.runs import Run, read_json
from kuiper.identity.environment import drift
from kuiper.results.notes import CPU_FALLBACK, Note


def environment_notes(runs: Sequence[Run]) -> list[Note]:
    """Return a sentence where runs had other libraries, processors or devices, which may change their numbers."""
    known = [(run.program, one) for run in runs if (one := read_json(run.folder / "environment.json")).get("packages")]
    first = dict(reversed(known))  # Another program has its own libraries.
    changed = dict.fromkeys(line for program, one in known for line in drift(first[program], one, speed=True))
    devices = dict.fromkeys(str(one["device"]) for _, one in known if one.get("device"))
    if len(devices) > 1:
        changed[" and ".join(devices)] = None
    text = f"The runs had different environments: {', '.join(changed)}."
    return [Note("different environments", text, (run.folder for run in runs))] if changed else []


def fallback_notes(runs: Sequence[Run]) -> list[Note]:
    """Return each warning of processes that fell back to the CPU, with the number of runs that have it."""
    folders = defaultdict(list)
    for run in runs:
        for warning in filter(None, {read_json(path).get("warning") for path in run.folder.glob("*/device.json")}):
            folders[str(warning)].append(run.folder)
    return [
        Note(CPU_FALLBACK, f"CPU fallback in {len(some)} of {len(runs)} runs:", some, advice=f"{text}.", about=text)
        for text, some in sorted(folders.items())
    ]
