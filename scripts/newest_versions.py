"""Print the requirements in setup.cfg without their upper bounds: newest_versions.py EXTRA,EXTRA."""

import sys

from install_torch import PINNED
from minimum_versions import lower_bounds

if __name__ == "__main__":
    for name, bound in lower_bounds(sys.argv[1]):
        print(f"{name}=={PINNED[name]}" if name in PINNED else f"{name}>={bound}")
