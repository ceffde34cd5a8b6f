"""A report as one HTML file that needs no network and no script."""

import re
from collections.abc import Iterator, Sequence
from html import escape

from kuiper.analysis.formats import SECOND_LINE, spans
from kuiper.analysis.report.document import Grid, Listing, Picture, Report, Section
from kuiper.analysis.report.drawing import inline
from kuiper.analysis.report.look import CSS
from kuiper.analysis.style import Width

POLICY = "default-src 'none'; style-src 'unsafe-inline'"
LONG = 40  # characters from which on an entry is broken into lines
NUMBER = re.compile(r"[-−≤≥]?[\d.]+(e[-+]?\d+)?([\s%×].*)?$")
FOLDED = 30  # rows from which on a table of the last section is folded


def page(report: Report) -> str:
    """Return the page. Every text of the report is escaped."""
    return "\n".join(_lines(report))


def _lines(report: Report) -> Iterator[str]:
    yield '<!doctype html>\n<html lang="en">\n<head>\n<meta charset="utf-8">'
    yield f'<meta http-equiv="Content-Security-Policy" content="{POLICY}">'
    yield '<meta name="viewport" content="width=device-width, initial-scale=1">'
    yield f"<title>{escape(report.title)}</title>\n<style>{CSS}</style>\n</head>\n<body>"
    yield f"<header>\n<h1>{escape(report.title)}</h1>"
    yield f'<p class="facts">{escape(" · ".join(report.facts))}</p>\n</header>'
    sections = report.in_reading_order()
    links = (f'<a href="#{_anchor(section)}">{escape(section.title)}</a>' for section in sections)
    yield f"<nav>{' '.join(links)}</nav>\n<main>"
    for section in sections:
        yield f'<section id="{_anchor(section)}">\n<h2>{escape(section.title)}</h2>'
        for part in section.stacked:
            yield from _part(part)
        yield "</section>"
    yield "</main>\n</body>\n</html>\n"


def _anchor(section: Section) -> str:
    return "".join(letter if letter.isalnum() else "-" for letter in section.title.lower())


def _part(part: str | Grid | Picture | Listing) -> Iterator[str]:
    if isinstance(part, Picture):
        yield "<figure>"
        for width in Width:
            drawn = inline(part, width)
            yield drawn.replace(
                "<svg ", f'<svg class="{width}" role="img" aria-label="{escape(part.full_caption)}" ', 1
            )
        yield f"<figcaption>{escape(part.full_caption)}</figcaption>\n</figure>"
    elif isinstance(part, Listing):
        yield f"<details>\n<summary>{escape(part.title)}</summary>\n<pre>{escape(part.text)}</pre>\n</details>"
    elif isinstance(part, Grid):
        folded = len(part.rows) > FOLDED and part.caption.startswith("All ")
        yield f"<details>\n<summary>{escape(part.caption)}</summary>" if folded else ""
        yield from _table(part)
        yield "</details>" if folded else ""
    else:
        yield f"<p>{escape(part)}</p>"


def _table(grid: Grid) -> Iterator[str]:
    texts = [index < grid.keys or _is_text([row[index][0] for row in grid.rows]) for index in range(len(grid.header))]
    yield f'<p class="caption">{escape(grid.caption)}</p>\n<div class="table">\n<table>\n<thead>'
    if grid.above:
        upper = (f'<th colspan="{count}" scope="colgroup">{escape(name)}</th>' for name, count in spans(grid.above))
        yield f"<tr>{''.join(upper)}</tr>"
    yield "<tr>"
    for name, is_text in zip(grid.header, texts, strict=True):
        yield f'<th scope="col"{_kind(text=is_text)}>{escape(name)}</th>'
    yield "</tr>\n</thead>\n<tbody>"
    for row in grid.rows:
        cells = []
        for index, (text, best) in enumerate(row):
            if index < grid.keys:
                cells.append(f'<th scope="row" class="text">{escape(text)}</th>')
            else:
                text, _, second = text.partition(SECOND_LINE)
                kind = _kind(text=texts[index], best=best, long=len(text) > LONG)
                cells.append(f"<td{kind}>{escape(text)}{second and f'<small>{escape(second)}</small>'}</td>")
        yield f"<tr>{''.join(cells)}</tr>"
    yield "</tbody>\n</table>\n</div>"
    if grid.notes:
        yield f'<ul class="notes">{"".join(f"<li>{escape(str(note))}</li>" for note in grid.notes)}</ul>'


def _kind(**kinds: bool) -> str:
    """Return a class attribute of those that hold; "" without any."""
    holding = " ".join(name for name, holds in kinds.items() if holds)
    return f' class="{holding}"' if holding else ""


def _is_text(column: Sequence[str]) -> bool:
    """Return True for a column without numbers."""
    return not any(NUMBER.match(entry) for entry in column)
