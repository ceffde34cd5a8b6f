"""Small datasets on disk, and the specs and builders of jobs that read them."""

import json
from pathlib import Path
from typing import Any

import numpy as np
import yaml
from PIL import Image

from kuiper.config.compose import compose
from kuiper.config.load import load
from tests.support.building import PartBuilder

WORDS = ["red", "green", "blue", "one", "two", "three", "four", "five", "a"]
CLASSES = ["blue", "green", "red"]
ROWS = [
    {"text": " ".join([WORDS[row % 3], *WORDS[3 : 4 + row % 5]]), "other": WORDS[3 + row % 4], "label": WORDS[row % 3]}
    for row in range(24)
]
JOB = {"algorithm": "parameter_server", "aggregator": "average", "num_workers": 2, "batch_size": 4, "steps": 3,
       "optimizer": {"sgd": {"lr": 0.1, "weight_decay": 0.1}}}


def text_table(folder: Path, **options: Any) -> dict[str, Any]:
    """Write `ROWS` as the training and the test set, and return the `dataset` of a spec."""
    path = folder / "rows.jsonl"
    path.write_text("\n".join(map(json.dumps, ROWS)))
    return {"table": {"train": str(path), "test": str(path), "text": "text", "length": 12, **options}}


def image_folder(folder: Path) -> list[Image.Image]:
    """Write four images of each class to train/ and test/, and return them in the order of `CLASSES`."""
    rng = np.random.default_rng(0)
    images = [Image.fromarray(rng.integers(0, 256, (30 + number, 50, 3), np.uint8)) for number in range(12)]
    for part in ("train", "test"):
        for number, image in enumerate(images):
            path = folder / part / CLASSES[number // 4] / f"{number:02}.png"
            path.parent.mkdir(parents=True, exist_ok=True)
            image.save(path)
    return images


def write_spec(folder: Path, allow: Any = (), **job_conf: Any) -> Path:
    spec = {"job_name": "job", "mode": "simulate", "log_path": str(folder / "logs"), "job_conf": JOB | job_conf}
    (folder / "job.yml").write_text(yaml.safe_dump(spec | {"allow": list(allow)}))
    return folder / "job.yml"


def builder(folder: Path, *overrides: str, **job_conf: Any) -> PartBuilder:
    return PartBuilder(compose(load(write_spec(folder, **job_conf), list(overrides)), simulate=True))
