"""Fonts for labels in scripts that Matplotlib's own font lacks."""

import logging
import re
import warnings
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import cache

FALLBACKS = (
    "Noto Sans CJK SC", "Noto Sans CJK JP", "WenQuanYi Micro Hei", "Droid Sans Fallback", "PingFang SC",
    "Hiragino Sans", "Arial Unicode MS", "Noto Sans Devanagari", "Noto Sans Thai",
)  # fmt: skip
_MISSING_GLYPH = r"Glyph (\d+) .*missing from"


def families() -> list[str]:
    """Return DejaVu Sans, followed by the fallback fonts that are installed."""
    from matplotlib.font_manager import fontManager

    installed = set(fontManager.get_font_names())
    return ["DejaVu Sans", *(name for name in FALLBACKS if name in installed)]


@contextmanager
def missing_glyphs(report: bool = True) -> Iterator[None]:
    """Replace Matplotlib's warning per missing glyph by one message with a remedy, or by none without `report`."""
    lookups = logging.getLogger("matplotlib.font_manager")
    with warnings.catch_warnings(record=True) as caught, ExitStack() as stack:
        warnings.filterwarnings("always", _MISSING_GLYPH)
        stack.callback(lookups.setLevel, lookups.level)
        lookups.setLevel(logging.ERROR)  # It warns about each fallback without a bold face, even an unused one.
        yield
    missing = set()
    for warning in caught:
        if found := re.match(_MISSING_GLYPH, str(warning.message)):
            missing.add(chr(int(found[1])))
        else:
            warnings.warn_explicit(warning.message, warning.category, warning.filename, warning.lineno)
    if missing and report:
        _warn_once("".join(sorted(missing)))


@cache
def _warn_once(characters: str) -> None:
    logging.getLogger("kuiper").warning(
        "no font was found for %r, so figures show placeholders\n"
        "  -> install Noto Sans CJK and clear Matplotlib's font cache, or write an HTML report",
        characters,
    )
