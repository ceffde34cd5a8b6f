"""Texts and models for the tests of pretrained models."""

from pathlib import Path
from typing import Any

import torch

from tests.pretrained.jobs import CLASSES, ROWS

TEXTS, PAIRS = [row["text"] for row in ROWS], [row["other"] for row in ROWS]
LABELS = torch.tensor([CLASSES.index(row["label"]) for row in ROWS])


def model(name: Path | str, **options: Any) -> dict[str, Any]:
    return {"pretrained": {"name": str(name), **options}}
