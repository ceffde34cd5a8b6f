"""CPU time of `dataset: table` on clean CSV files, against pandas: `python evals/data/csv_speed.py`."""

from __future__ import annotations

import argparse
import os
import statistics
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import numpy as np
import pandas
import torch
from job import write_results

from kuiper.data.table.files import table
from kuiper.data.table.store import Layout, Store
from kuiper.files.table import read_batches

FEATURES = [f"x{number}" for number in range(10)]


def frames(rows: int) -> dict[str, pandas.DataFrame]:
    """Return tables of ten features and a class name, by the way in which their numbers are written."""
    rng = np.random.default_rng(0)
    values, labels = rng.normal(size=(rows, len(FEATURES))), rng.choice(["cat", "dog", "bird"], rows)
    kinds = {"17 digits": values, "4 decimals": values.round(4), "integers": (1000 * values).astype(int)}
    return {kind: pandas.DataFrame(each, columns=FEATURES).assign(label=labels) for kind, each in kinds.items()}


def read(file: Path) -> None:
    """Parse, check and digest the columns."""
    layout = Layout({}, {"label": "label"}, {"features": FEATURES})
    Store(read_batches(file, layout._to_read), layout, [file], "memory")


def build(file: Path, test: Path) -> None:
    """Build the standardized dataset as the first job on a host does, with an empty cache."""
    with tempfile.TemporaryDirectory() as os.environ["KUIPER_CACHE"]:
        table(1, str(file), str(test))


def cpu_seconds(function: Callable[[], object]) -> float:
    start = time.process_time()
    function()
    return time.process_time() - start


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--repeats", type=int, default=5)
    arguments = parser.parse_args()
    torch.set_num_threads(1)
    lines = [
        f"# CPU seconds for a CSV file of {arguments.rows:,} rows",
        "",
        f"| Numbers | MB | pandas {pandas.__version__} | Reading | Ratio | Whole dataset | Ratio |",
        "|---|--:|--:|--:|--:|--:|--:|",
    ]
    with tempfile.TemporaryDirectory() as folder:
        file, test = Path(folder, "train.csv"), Path(folder, "test.csv")
        for kind, frame in frames(arguments.rows).items():
            frame.to_csv(file, index=False)
            frame[:1000].to_csv(test, index=False)
            readers = partial(pandas.read_csv, file), partial(read, file), partial(build, file, test)
            runs = [[cpu_seconds(reader) for reader in readers] for _ in range(arguments.repeats)]
            base, *ours = map(statistics.median, zip(*runs, strict=True))
            cells = " | ".join(f"{seconds:.2f} | {seconds / base:.1f}" for seconds in ours)
            lines.append(f"| {kind} | {file.stat().st_size / 1e6:.0f} | {base:.2f} | {cells} |")
    write_results(__file__, lines)


if __name__ == "__main__":
    main()
