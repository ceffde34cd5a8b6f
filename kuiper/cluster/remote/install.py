"""Write this program into a folder, where it came as text in a command (see `kuiper/cluster/hosts/agent.py`)."""

from __future__ import annotations

import os
import sys

from .files import write_bytes


def main(words: list[str]) -> int:
    """Write all into FOLDER, where others may write the same at once; __main__.py comes last, and then it is whole."""
    sources: dict[str, str] = sys.modules["remote"].sources
    os.makedirs(words[0], exist_ok=True)
    for name in sorted(sources, key=lambda name: (name == "__main__.py", name)):
        write_bytes(os.path.join(words[0], name), sources[name].encode())
    return 0
