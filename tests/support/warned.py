"""The warnings that a spec draws, before and while it runs."""

import json
from collections.abc import Iterator
from pathlib import Path

from kuiper.cluster.prepare.compose import composed
from kuiper.config.load import load
from kuiper.files.messages import warnings_to
from kuiper.results.caveats import caveat_lines, caveats_in

_WARNING = 40  # Bunyan's level


def warnings_of_check(path: Path, *overrides: str) -> list[str]:
    """Return the warnings of `check --simulate`, apart from those on this machine's cores and memory."""
    lines: list[str] = []
    with warnings_to(lines.append):
        spec = load(path, list(overrides), simulate=True)
        composed(spec, True, lambda line, host="": lines.append(str(line)))
    return [line for line in (*spec.notes, *lines) if line.startswith("warning")]


def warnings_of_runs(folder: Path) -> Iterator[tuple[Path, str]]:
    """Yield each run below a folder with each of its logged warnings and caveats."""
    for run_dir in (path.parents[1] for path in folder.glob("**/logs/**/ps/metrics.jsonl")):
        lines = [line for log in run_dir.glob("*/log") for line in log.read_text(errors="replace").splitlines()]
        records = [json.loads(line) for line in lines if line.startswith('{"name": ')]
        warnings = [each["msg"] for each in records if each["level"] == _WARNING]
        yield from ((run_dir, text) for text in (*warnings, *caveat_lines(caveats_in(run_dir))))
