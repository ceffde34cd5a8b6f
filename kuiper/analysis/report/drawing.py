"""Figures of a report as files, and as SVG that takes its colours from the page."""

import io
import re
from pathlib import Path
from typing import Any

from kuiper.analysis.fonts import missing_glyphs
from kuiper.analysis.report.document import Picture
from kuiper.analysis.style import COLOURS, FAINT, FORMATS, GREY, INK, SIZES, Width, settings
from kuiper.record.atomic import write_bytes

THEMED = {
    INK: "ink", GREY: "grey", FAINT: "faint", "#B0B0B0": "edge", "#FFFFFF": "paper",
    **{colour: f"line-{index}" for index, colour in enumerate(COLOURS)},
}  # fmt: skip
"""Colours of figures, and the CSS variables that stand for them."""
_COLOUR = re.compile("|".join(THEMED), re.IGNORECASE)
_REFERENCE = re.compile(r'(?<= id=")|(?<=url\(#)|(?<=xlink:href="#)')
_DIGITS = re.compile(r"(\d+\.\d\d)\d+")


def write_figures(pictures: list[Picture], folder: Path, form: str) -> dict[str, list[Path]]:
    """Write every figure as wide as a column and as a page; return their files by name, the column's first.

    Args:
        form: pdf, svg or png.

    Raises:
        RecordError: a file cannot be written.
    """
    folder.mkdir(exist_ok=True)
    written: dict[str, list[Path]] = {}
    for picture in pictures:
        for width in Width:
            path = folder / f"{picture.name}-{width}.{form}"
            write_bytes(path, render(picture, width, FORMATS[path.suffix]))
            written.setdefault(picture.name, []).append(path)
    return written


def render(picture: Picture, width: Width, form: str, text_as_text: bool = False) -> bytes:
    """Return a figure as a file's content.

    Args:
        text_as_text: in SVG, where a page has the fonts.
    """
    import matplotlib

    changed: dict[Any, Any] = settings(SIZES[width]) | {"svg.hashsalt": ""}  # equal figures, equal bytes
    if text_as_text:
        changed["svg.fonttype"] = "none"
    date = {"svg": "Date", "pdf": "CreationDate"}.get(form)
    content = io.BytesIO()
    with missing_glyphs(report=not text_as_text), matplotlib.rc_context(changed):
        picture.draw(width).savefig(content, format=form, dpi=SIZES[width].dpi, metadata={date: None} if date else None)
    return content.getvalue()


def inline(picture: Picture, width: Width) -> str:
    """Return a figure as an SVG element for a page, without a background, its ids its own."""
    text = render(picture, width, "svg", text_as_text=True).decode()
    text = text[text.index("<svg") :]
    text = re.sub(r"<metadata>.*?</metadata>", "", text, flags=re.DOTALL)
    text = re.sub(r"<!--.*?-->\s*", "", text, flags=re.DOTALL)

    def restyled(tag: re.Match[str]) -> str:
        markup = _REFERENCE.sub(f"{picture.name}-{width}-", tag[0])
        markup = _COLOUR.sub(lambda found: f"var(--{THEMED[found[0].upper()]})", markup)
        return _DIGITS.sub(r"\1", markup).replace("'DejaVu Sans'", "'DejaVu Sans', Verdana, sans-serif")

    return re.sub(r"\n\s*", "\n", re.sub(r"<[^>]*>", restyled, text))  # labels, between the tags, stay as they are
