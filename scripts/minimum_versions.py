"""Print a constraints file that pins requirements to their lower bounds in setup.cfg: minimum_versions.py EXTRA,EXTRA.

torch and torchvision keep their pins from constraints.txt, because another release can cost gigabytes of downloads.
"""

from __future__ import annotations

import re
import sys
from configparser import ConfigParser
from pathlib import Path

from install_torch import PINNED


def main(extras: str) -> None:
    """Print the bounds of the core requirements and of the given extras."""
    setup = ConfigParser()
    setup.read(Path(__file__).parents[1] / "setup.cfg")
    lists = [setup["options"]["install_requires"], *(setup["options.extras_require"][one] for one in extras.split(","))]
    for name, bound in sorted(set(re.findall(r"^([\w.-]+)>=([\d.]+)", "\n".join(lists), re.MULTILINE))):
        print(f"{name}=={PINNED.get(name, bound)}")


if __name__ == "__main__":
    main(sys.argv[1])
