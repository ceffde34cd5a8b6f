"""Private memory as datasets grow: `python -m evals.data.memory FOLDER`."""

import argparse
import tempfile
from pathlib import Path

from evals.data.inputs import CLIENTS, FOLDER_SIZES, NORMALIZE, ROWS, prepare
from evals.data.job import peak_megabytes
from evals.machine import measured_with
from evals.pages import publish

IMAGES = {"algorithm": "parameter_server", "model": "softmax", "num_workers": 2, "batch_size": 32, "steps": 5}
FEDERATED = {
    "algorithm": {"fedavg": {"clients_per_round": 100, "overcommit": 1.3, "local_steps": 1}},
    "model": {"mlp": {"hidden": [64]}},
    "partition": "natural",
    "num_workers": CLIENTS,
    "batch_size": 16,
    "rounds": 5,
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path, help="for the generated inputs")
    folder = parser.parse_args().folder.absolute()
    prepare(folder)
    lines = ["| Dataset | Samples | Private memory (MB) |", "|---|--:|--:|"]
    with tempfile.TemporaryDirectory() as cache:
        for size in FOLDER_SIZES:
            dataset = {"image_folder": {"root": str(folder / str(size)), "size": 224, "normalize": NORMALIZE}}
            lines.append(f"| `image_folder` | {size:,} | {peak_megabytes(IMAGES | {'dataset': dataset}, cache):.0f} |")
        peak = peak_megabytes(FEDERATED | {"dataset": {"openimage": {"root": str(folder / "listed")}}}, cache)
    lines.append(f"| `openimage`, {CLIENTS:,} clients | {ROWS:,} | {peak:.0f} |")
    text = "\n".join([*lines, "", measured_with(), ""])
    publish(Path(__file__).with_name("README.md"), "memory", text.rstrip())
    print(text, end="")


if __name__ == "__main__":
    main()
