"""Upload runs to wandb from their records: `python -m kuiper.record.trackers.upload FOLDER...`.

For a run directory, it completes the run where `wandb sync` would lose or repeat steps; `kuiper collect` prints that
command. For the folder of a study, it adds the reused runs to the study's group; `kuiper submit` prints that one.
"""

import os
import sys
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kuiper.agent.files import read
from kuiper.files.yaml_text import parse
from kuiper.record.metrics import read_metrics
from kuiper.record.trackers.points import PointReader
from kuiper.results import wandb_copies
from kuiper.results.wandb_sync import UPLOADED, record_stamp

if TYPE_CHECKING:
    from kuiper.record.trackers.wandb import Wandb


def upload(run_dir: Path) -> str | None:
    """Send the steps that the server lacks, and return the run's URL."""
    from kuiper.record.trackers.wandb import start_completing

    config = parse((run_dir / "config.yaml").read_bytes())
    folder = run_dir / config["processes"][0]["name"]
    stamp = record_stamp(folder)
    url = _send(folder, config, start_completing)
    (folder / UPLOADED).write_bytes(stamp)
    return url


def upload_copies(study_folder: Path) -> Iterator[str | None]:
    """Upload each reused run that a study's group lacks, and yield its URL."""
    from kuiper.record.trackers.wandb import start_copy

    for copy in wandb_copies.pending_copies(study_folder):
        config = parse((copy.folder.parent / "config.yaml").read_bytes())
        config["job"] |= copy.job
        url = _send(copy.folder, config, partial(start_copy, run_id=copy.id))
        copy.receipt.touch()
        yield url


def _send(folder: Path, config: dict[str, Any], start: Callable[[Path, dict[str, Any]], Wandb]) -> str | None:
    last = {event["event"]: event for event in read_metrics(folder / "metrics.jsonl")}
    config["score"] = last.get("evaluation", {}).get("score")
    tracker = start(folder, config)
    for point in PointReader.of(folder, config).new():
        tracker.log(*point)
    failed = "end" not in last
    tracker.finish(failed, stopped=failed and (read(str(folder), "exit.json") or {}).get("reason") == "stopped")
    return tracker.url


if __name__ == "__main__":
    os.environ.setdefault("WANDB_ERROR_REPORTING", "false")
    for path in map(Path, sys.argv[1:] or sys.exit(__doc__)):
        try:
            for url in upload_copies(path) if (path / "study.json").exists() else [upload(path)]:
                print(f"wandb: {url}")
        except Exception as error:  # of any kind that wandb raises
            sys.exit(f"error: cannot upload {path}: {error}")
