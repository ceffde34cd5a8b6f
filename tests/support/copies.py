"""Copies of this repository for tests, with what is compiled already: each would else be compiled anew, for a minute."""

import shutil
import subprocess
from contextlib import suppress
from pathlib import Path

from kuiper.cluster.prepare.code import _copy_bytecode
from tests.support.jobs import ROOT


def copy_repository(folder: Path, below: str = "") -> Path:
    """Copy the files that git tracks or would, as they are now; those below a folder of the repository only."""
    if below:  # source only: this needs no git, so `make test` also passes in an unpacked archive
        listed = [str(path.relative_to(ROOT)) for path in (ROOT / below).rglob("*") if "__pycache__" not in path.parts]
    else:
        words = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        listed = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, check=True).stdout.split("\0")
    names = [name for name in listed if name and (ROOT / name).is_file()]
    for parent in {(folder / name).parent for name in names}:
        parent.mkdir(parents=True, exist_ok=True)
    for name in names:
        path = folder / name
        shutil.copy2(ROOT / name, path)
        if path.suffix == ".py":
            with suppress(OSError):
                _copy_bytecode(ROOT / name, path, path.read_bytes())
    return folder
