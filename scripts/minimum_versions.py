"""Print a constraints file that pins requirements to their lower bounds in setup.cfg: minimum_versions.py EXTRA,EXTRA.

torch and torchvision keep their pins from constraints.txt, because another release can cost gigabytes of downloads.
"""

import re
import sys
from configparser import ConfigParser
from pathlib import Path

from install_torch import PINNED


def lower_bounds(extras: str) -> list[tuple[str, str]]:
    """Return the names and lower bounds of the core requirements and of the given extras."""
    setup = ConfigParser()
    setup.read(Path(__file__).parents[1] / "setup.cfg")
    names = filter(None, extras.split(","))
    lists = [setup["options"]["install_requires"], *(setup["options.extras_require"][one] for one in names)]
    return sorted(set(re.findall(r"^([\w.-]+)>=([\d.]+)", "\n".join(lists), re.MULTILINE)))


if __name__ == "__main__":
    for name, bound in lower_bounds(sys.argv[1]):
        print(f"{name}=={PINNED.get(name, bound)}")
