"""A report as Markdown or LaTeX, whose figures are files beside it."""

import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from urllib.parse import quote

from kuiper.analysis.formats import escaped, latex_caption, latex_notes, latex_table, markdown_text
from kuiper.analysis.report.document import Grid, Listing, Picture, Report, without_repeats

Figures = Mapping[str, Sequence[Path]]
"""Files of each picture, relative to the report: as wide as a column, and as a page."""


def markdown(report: Report, figures: Figures) -> str:
    """Return the report as Markdown."""
    lines = [f"# {markdown_text(report.title)}", "", markdown_text(" · ".join(report.facts)), ""]
    for section in report.in_reading_order():
        lines += [f"## {markdown_text(section.title)}", ""]
        for part in section.stacked:
            lines += [*_markdown(part, figures), ""]
    return "\n".join(lines)


def _markdown(part: str | Grid | Picture | Listing, figures: Figures) -> Iterator[str]:
    if isinstance(part, Picture):
        caption = markdown_text(part.full_caption)
        yield f"![{caption}]({quote(figures[part.name][-1].as_posix())})\n\n{caption}"
    elif isinstance(part, Listing):
        fence = "`" * max(3, 1 + max(map(len, re.findall("`+", part.text)), default=0))
        yield f"{markdown_text(part.title)}:\n\n{fence}\n{part.text}\n{fence}"
    elif isinstance(part, Grid):
        yield from [f"{markdown_text(part.caption)}\n"] if part.caption else []
        yield f"| {' | '.join(markdown_text(name) for name in part.flat_header)} |"
        yield f"|{'|'.join('---' if index < part.keys else '---:' for index in range(len(part.header)))}|"
        for row in part.rows:
            yield f"| {' | '.join(markdown_text(text, best) for text, best in row)} |"
        yield from (f"\n{markdown_text(str(note))}" for note in part.notes)
    else:
        yield markdown_text(part)


def latex(report: Report, figures: Figures) -> str:
    """Return the tables and figures for a paper's source, to be taken in with \\input."""
    lines = [
        "% Needs \\usepackage{booktabs} and \\usepackage{graphicx}.", f"% {' '.join(report.title.split())}",
        *(f"% {' '.join(str(warning).split())}" for warning in report.warnings),
    ]  # fmt: skip
    for section in without_repeats(report.sections):  # The warnings are only comments here.
        lines += ["", f"% {' '.join(section.title.split())}"]
        for part in section.parts:
            if isinstance(part, Picture):
                lines += _latex_figure(part, figures[part.name])
            elif isinstance(part, Grid):
                lines += latex_table(part, "r")
            elif isinstance(part, str):
                lines.append(escaped(part))
    return "\n".join(lines) + "\n"


def _latex_figure(part: Picture, files: Sequence[Path]) -> list[str]:
    column, page = (path.as_posix() for path in files)
    facts, comments = latex_notes(part.notes)
    caption, below = latex_caption(part.caption, facts)
    return [
        *comments, r"\begin{figure*}", r"\centering",
        rf"\includegraphics[width=\textwidth]{{{page}}}  % in one column: {column}",
        caption, *below, r"\end{figure*}",
    ]  # fmt: skip
