"""Private memory and time to the first step as datasets grow: `python evals/data/memory.py FOLDER`."""

from __future__ import annotations

import argparse
import tempfile
from pathlib import Path

from inputs import CLIENTS, FOLDER_SIZES, NORMALIZE, ROWS, prepare
from job import measure, write_results

IMAGES = {"algorithm": "parameter_server", "model": "softmax", "num_workers": 2, "batch_size": 32, "steps": 5}
FEDERATED = {
    "algorithm": {"fedavg": {"clients_per_round": 100, "local_steps": 1}},
    "model": {"mlp": {"hidden": [64]}},
    "partition": "natural",
    "num_workers": CLIENTS,
    "batch_size": 16,
    "rounds": 5,
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path, help="for the generated inputs")
    parser.add_argument("--all", action="store_true", help="also compute the statistics of 100,000 files (minutes)")
    arguments = parser.parse_args()
    folder = arguments.folder.absolute()
    prepare(folder)
    lines = [
        "# Memory and start-up time",
        "",
        "| Statistics | Files | Private memory (MB) | Above 1,000 files (MB) | First step (s) | Ratio to 1,000 files |",
        "|---|--:|--:|--:|--:|--:|",
    ]
    measure([IMAGES | {"dataset": "digits"}])  # brings the libraries into the page cache
    with tempfile.TemporaryDirectory() as cache:
        for statistics in ("given", "computed", "cached"):
            runs = []
            for size in FOLDER_SIZES if statistics == "given" or arguments.all else FOLDER_SIZES[:2]:
                normalize = NORMALIZE if statistics == "given" else None
                dataset = {"image_folder": {"root": str(folder / str(size)), "size": 224, "normalize": normalize}}
                runs += measure([IMAGES | {"dataset": dataset}], KUIPER_CACHE=cache)
                memory, first = runs[-1]["megabytes"], runs[-1]["first_step"]
                lines.append(
                    f"| {statistics} | {size:,} | {memory:.0f} | {memory - runs[0]['megabytes']:+.0f} "
                    f"| {first:.1f} | {first / runs[0]['first_step']:.2f} |"
                )
        [run] = measure([FEDERATED | {"dataset": {"openimage": {"root": str(folder / "listed")}}}], KUIPER_CACHE=cache)
    lines += [
        "",
        "| Listed samples | Clients | Private memory (MB) | First round (s) |",
        "|--:|--:|--:|--:|",
        f"| {ROWS:,} | {CLIENTS:,} | {run['megabytes']:.0f} | {run['first_step']:.1f} |",
    ]
    write_results(__file__, lines)


if __name__ == "__main__":
    main()
