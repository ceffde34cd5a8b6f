"""The command line: one file per subcommand, which imports what it needs when it runs."""

import gc
import sys

GC_THRESHOLD = 100_000
"""New objects between two garbage collections. Most objects of a command belong to modules and stay alive."""


def main() -> None:
    """Run the command line and exit with its code."""
    thresholds = gc.get_threshold()
    gc.set_threshold(GC_THRESHOLD)
    try:
        from kuiper.cli.app import run

        run()
    finally:
        if "triton" in sys.modules:  # Its bindings report frozen objects as leaks.
            gc.unfreeze()
        else:
            gc.freeze()  # or Python scans every object again as it exits
        gc.set_threshold(*thresholds)
