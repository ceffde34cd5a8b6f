"""kuiper download: fetch a public dataset."""

import os
import sys
from contextlib import redirect_stdout
from pathlib import Path
from typing import Annotated

import typer

from kuiper.cli.options import AsJson, Quiet, Verbose
from kuiper.config.public_data import NAMES, public_dataset
from kuiper.display.output import note, print_json
from kuiper.errors import SpecError, UsageError


def download(
    dataset: Annotated[str, typer.Argument(metavar="DATASET", help=f"{', '.join(NAMES)}, or a job spec.")],
    root: Annotated[
        str | None,
        typer.Option(metavar="FOLDER", help="The data folder. Default: $KUIPER_DATA, or ~/.cache/kuiper/data."),
    ] = None,
    mirror: Annotated[
        str | None, typer.Option(metavar="URL", help="Fetch the published files from this web folder instead.")
    ] = None,
    as_json: AsJson = False,
    quiet: Quiet = False,
    verbose: Verbose = False,
) -> None:
    """Download a public dataset, or the one that a spec uses.

    Downloads are verified by checksum, and a dataset that is already present is kept. The command prints the dataset's
    folder. It downloads to this machine only; `download: true` in a spec's image dataset makes each host fetch a copy.
    """
    from kuiper.files.user_paths import data_folder, expanded

    if mirror and not mirror.startswith(("http://", "https://")):
        raise UsageError(f"--mirror is {mirror!r}", "give a URL that starts with https:// or http://")
    wanted = [(dataset, None)] if dataset in NAMES else _used_by(Path(dataset))
    if not wanted and not quiet:
        note(f"nothing to download: {dataset} uses none of {', '.join(NAMES)}")
    done = []
    for name, own_root in wanted:
        folder = Path(os.path.abspath(expanded(root))) if root else data_folder(own_root)
        done.append({"dataset": name, "path": str(_fetch(name, folder, mirror))})
    if as_json:
        print_json(done)
    else:
        for one in done:
            print(one["path"])


def _used_by(path: Path) -> list[tuple[str, str | None]]:
    """Return the name and root folder of each public dataset that the jobs of a spec use."""
    from kuiper.config.compose import compose
    from kuiper.config.load import load

    if not path.is_file():
        raise UsageError(f"{path} is neither a public dataset nor a job spec", f"choose one of {', '.join(NAMES)}")
    used = (public_dataset(compose(job)["conf"]["dataset"]) for job in load(path).each())
    return list(dict.fromkeys(filter(None, used)))


def _fetch(name: str, folder: Path, mirror: str | None) -> Path:
    from kuiper.data.datasets.download import download_dataset  # imports torch

    try:
        with redirect_stdout(sys.stderr):  # torchvision's progress
            return download_dataset(name, folder, mirror)
    except SpecError as error:
        message = error.message.removeprefix("dataset.download: ").strip()
        raise SpecError(message, f"{error.remedy}, or use --mirror URL") from error
