"""Digests of logs and results: what `collect` compares before and after it brings a file."""

from __future__ import annotations

import glob
import hashlib
import json
import os

from .names import PRIVATE

COLLECTED = "*", "wandb/offline-run-*/**", "tensorboard/*", "pretrained/**"
"""Files of a process that are brought to the submitter; what wandb has uploaded is not among them."""


def main(folders: list[str]) -> int:
    """Print {folder: {file: [bytes, sha256]}}; no keys, no secrets, no checkpoints."""
    report: dict[str, dict[str, list[object]]] = {}
    for folder in folders:
        report[folder] = {}
        patterns = [os.path.join(glob.escape(folder), pattern) for pattern in COLLECTED]
        for path in sorted(path for pattern in patterns for path in glob.glob(pattern, recursive=True)):
            name = os.path.relpath(path, folder)
            if name in PRIVATE or not os.path.isfile(path) or os.path.islink(path):
                continue
            with open(path, "rb") as file:
                data = file.read()
            report[folder][name] = [len(data), hashlib.sha256(data).hexdigest()]
    print(json.dumps(report))
    return 0
