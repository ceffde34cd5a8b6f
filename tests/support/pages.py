"""The code blocks of a documentation page."""

import re

from tests.support.jobs import ROOT

BLOCK = re.compile(r"^```(\w+)\n(.*?)^```$", re.DOTALL | re.MULTILINE)


def blocks(page: str) -> list[tuple[str, str]]:
    """Language and text of each block of a page, in order."""
    return BLOCK.findall((ROOT / page).read_text())
