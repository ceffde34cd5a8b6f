"""The code blocks of a documentation page."""

from __future__ import annotations

import re

from tests.support.jobs import ROOT

BLOCK = re.compile(r"^```(\w+)\n(.*?)^```$", re.DOTALL | re.MULTILINE)
SPEC_NAME = re.compile(r"# (\w+\.yml)\n")


def blocks(page: str) -> list[tuple[str, str]]:
    """Language and text of each block of a page, in order."""
    return BLOCK.findall((ROOT / page).read_text())


def split_at_hosts(page: str) -> tuple[list[tuple[str, str]], list[tuple[str, str]]]:
    """Split a page's blocks at the first that needs SSH hosts; tests/cluster/test_tutorial.py runs the second part."""
    found = blocks(page)
    first = next(index for index, (_, text) in enumerate(found) if "manager.py trust" in text)
    return found[:first], found[first:]
