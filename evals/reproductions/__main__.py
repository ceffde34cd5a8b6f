"""Reproduce published results without computing anything twice.

python -m evals.reproductions run [STUDY ...]    # run or resume the cells that have no line yet; Ctrl-C stops
python -m evals.reproductions recheck            # repeat each study's cheapest run; see README.md
python -m evals.reproductions collect            # add the lines of finished runs, and start nothing
python -m evals.reproductions page               # write the tables of all pages from the lines

To repeat a cell, delete its line and its run in logs/reproductions.
"""

import argparse
import re
import signal
import sys
from pathlib import Path

from evals.reproductions import rechecks, runner
from evals.reproductions.controls import CONTROLS, CTMA_DIFFERENCES
from evals.reproductions.results import EVALS, Study
from evals.reproductions.studies import SUMMARIES
from evals.reproductions.tables import TABLES
from kuiper.errors import KuiperError, RecordError

PAGE = EVALS.parent / "docs" / "reproductions.md"
PAGES = (PAGE, *sorted(EVALS.glob("*/README.md")))
UNRECORDED = "This table is not computed from committed records."
"""A table that says this stays as it is until all its runs have a line."""
SPECS = {name: (table.spec,) for name, table in TABLES.items()} | {name: one.specs for name, one in SUMMARIES.items()}
SPECS["ctma_differences"] = (CTMA_DIFFERENCES,)


def page(path: Path = PAGE) -> str:
    """Return a page with current tables."""

    def filled(found: re.Match[str]) -> str:
        try:
            if table := TABLES.get(found[2]):
                text = table.text(Study(EVALS / table.spec))
            elif found[2] == "rechecks":
                files = dict.fromkeys(spec for specs in SPECS.values() for spec in specs)
                text = rechecks.table({file: rechecks.Recheck(EVALS / file) for file in files})
            else:
                text = CONTROLS[found[2]]() if found[2] in CONTROLS else SUMMARIES[found[2]].text()
        except RecordError:
            if UNRECORDED not in found[0]:
                raise
            return found[0]
        return f"{found[1]}\n\n{text}\n\n<!-- end -->"

    return re.sub(r"(<!-- table (\w+) -->).*?<!-- end -->", filled, path.read_text(), flags=re.DOTALL)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("action", choices=["run", "recheck", "collect", "page"])
    parser.add_argument("studies", nargs="*", metavar="STUDY", help=f"{', '.join(SPECS)}; default: all")
    parser.add_argument("--logs", type=Path, default=Path("logs/reproductions"), help="folder of the runs")
    parser.add_argument("--parallel", type=int, default=2, help="jobs at a time")
    arguments = parser.parse_args()
    if unknown := [name for name in arguments.studies if name not in SPECS]:
        parser.error(f"there is no study {unknown[0]!r}; choose from {', '.join(SPECS)}")
    if arguments.parallel < 1:
        parser.error("--parallel must be at least 1")
    specs = dict.fromkeys(spec for name in arguments.studies or SPECS for spec in SPECS[name])
    kind = rechecks.Recheck if arguments.action == "recheck" else Study
    studies = [kind(EVALS / spec) for spec in specs]
    if arguments.action == "page":
        for path in PAGES:
            path.write_text(page(path))
    elif arguments.action == "collect":
        print(f"{len(runner.collect(studies, arguments.logs.absolute()))} runs remain")
    else:
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        if not runner.run(studies, arguments.logs.absolute(), arguments.parallel):
            sys.exit("some runs did not succeed; `python manager.py list --all` shows them")


if __name__ == "__main__":
    try:
        main()
    except KuiperError as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        sys.exit(130)
