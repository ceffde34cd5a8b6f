"""A report as files."""

import re
from pathlib import Path
from typing import Any

from kuiper.analysis import formats
from kuiper.analysis.report.content import arrange
from kuiper.analysis.report.document import Report
from kuiper.analysis.report.drawing import write_figures
from kuiper.analysis.report.page import page
from kuiper.analysis.report.scores import tables
from kuiper.analysis.report.texts import latex, markdown
from kuiper.analysis.study import Runs
from kuiper.analysis.tables import parquet
from kuiper.record.atomic import write_bytes

FORMATS = {"html": ".html", "md": ".md", "latex": ".tex", "csv": ".csv", "parquet": ".parquet"}
"""Formats, and how the names of their files end."""
FIGURES = {"md": "svg", "latex": "pdf"}
"""Formats whose figures are files, and what these are unless said otherwise."""


def write(report: Report, output: Path, form: str, figures: str | None = None, mode: int = 0o644) -> list[Path]:
    """Write a report as html, md or latex, with figures in a folder beside it; return the files.

    Args:
        figures: pdf, svg or png; None: as the format needs them, and for html none, which has them in it.
        mode: the permissions of `output`.

    Raises:
        RecordError: a file cannot be written.
    """
    kind = figures or FIGURES.get(form)
    stem = output.stem
    if form == "latex":  # \includegraphics has no escapes
        stem = re.sub(r'[%#{}\\"^~$&]|[^\S ]|(?<!\S) ', lambda found: f"+{ord(found[0]):02X}", stem)
    folder = output.with_name(f"{stem}-figures")
    written = write_figures(report.pictures, folder, kind) if kind and report.pictures else {}
    beside = {name: [path.relative_to(output.parent) for path in paths] for name, paths in written.items()}
    text = page(report) if form == "html" else (markdown if form == "md" else latex)(report, beside)
    write_bytes(output, text.encode(), mode=mode)
    return [output, *(path for paths in written.values() for path in paths)]


def write_data(
    runs: Runs, output: Path, form: str, rows: str | None, columns: str | None, value: str | None, **options: Any
) -> None:
    """Write the tables of scores as csv or parquet, an entry a line.

    Raises:
        UsageError: there is no such axis or score, or pyarrow, which parquet needs, is not installed.
        RecordError: the file cannot be written.
    """
    import pandas

    runs, layout = arrange(runs, rows, columns)
    records = []
    for shared, made, _ in tables(runs, layout, value, **options):
        records += [{**shared, **record} for record in made.records()]
    write_bytes(
        output, formats.comma_separated(records).encode() if form == "csv" else parquet(pandas.DataFrame(records))
    )
