"""The finished runs that a study reuses, but that were logged to another wandb group or to none.

A wandb run belongs to one group, so the study's group gets a copy. `submit` lists these runs in the study's folder, and
`kuiper.record.trackers.upload` uploads the copies from their records.
"""

import hashlib
import json
import os
from pathlib import Path
from typing import Any, NamedTuple

FILE = "wandb-copies.json"


class Copy(NamedTuple):
    """A run as a study would have logged it.

    Attributes:
        folder: of the run's rank 0.
        job: entries that replace those of the `job` section of its configuration. `wandb` names the destination.
    """

    folder: Path
    job: dict[str, Any]

    @property
    def id(self) -> str:
        """The id of the wandb run. It differs between destinations, so that each group gets one copy."""
        destination = json.dumps([self.job["wandb"][name] for name in ("entity", "project", "group")])
        return f"{self.folder.parent.name}-{hashlib.sha256(destination.encode()).hexdigest()[:6]}"

    @property
    def receipt(self) -> Path:
        """The file that exists once the copy is complete."""
        return self.folder / f"wandb-{self.id}.uploaded"

    def as_json(self, study_folder: Path) -> dict[str, Any]:
        return {"folder": os.path.relpath(self.folder, study_folder), "job": self.job}


def pending_copies(study_folder: Path) -> list[Copy]:
    """Return the copies that a study's group still lacks."""
    try:
        listed = json.loads((study_folder / FILE).read_bytes())["copies"]
    except OSError, ValueError:  # The next submit writes it again.
        return []
    copies = [Copy(Path(os.path.normpath(study_folder / each["folder"])), each["job"]) for each in listed]
    return [copy for copy in copies if copy.folder.is_dir() and not copy.receipt.exists()]
