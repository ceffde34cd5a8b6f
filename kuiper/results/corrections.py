"""Find the stored runs whose results a later release has corrected."""

from __future__ import annotations

import json
import math
import re
from contextlib import suppress
from pathlib import Path

from kuiper.results.blank_statistics import POSSIBLY_WRONG, WRONG, blank_statistics, release_of, stored_text
from kuiper.results.peer_validation import validated_on_all_classes


def release_faults(run_dir: Path) -> dict[str, str]:
    """Return the caveats that faults of its release give a run, by label."""
    faults = validated_on_all_classes(run_dir) | _too_few_local_steps(run_dir) | blank_statistics(run_dir)
    return faults | _normalized_only_for_training(run_dir)


def _normalized_only_for_training(run_dir: Path) -> dict[str, str]:
    """Before 0.9.0, and in forks of such runs, a `Normalize` in `augment` left the test images unchanged."""
    config = stored_text(run_dir / "config.yaml")
    built_in = r"(?m)^  dataset:\n(?:    .*\n)*?    _target_: kuiper\..*\n"
    normalize = r"(?:    .*\n)*?    .*_target_: torchvision\.transforms\.(?:v2\.)?Normalize$"
    if "\n  keeps_frozen:" in config or not re.search(built_in + normalize, config):
        return {}
    return {WRONG: "the Normalize in dataset.augment changed only the training images; submit the spec again"}


def _too_few_local_steps(run_dir: Path) -> dict[str, str]:
    """Before 0.6.0, a client with less than one batch could take fewer steps than `local_epochs`."""
    config = stored_text(run_dir / "config.yaml")
    written = re.search(r"(?m)^  algorithm:\n(?:    .*\n)*?    local_epochs: ([\d.]+)$", config)
    if not written or (epochs := float(written[1])) <= 1 or not re.match(r"0\.[1-5]\.", release := release_of(run_dir)):
        return {}
    batch = math.prod(map(int, re.findall(r"(?m)^  (?:batch_size|grad_accumulation): (\d+)$", config)))
    lower, upper = _smallest_client(run_dir, is_even="\n    _even_: true\n" in config)

    def is_affected(samples: float) -> bool:
        return round(epochs * samples / batch, 9) <= math.ceil(epochs) - 1

    fault = f"kuiper {release} took fewer steps than local_epochs on clients with less than one batch"
    if is_affected(upper):
        return {WRONG: f"{fault}; submit the spec again"}
    return {POSSIBLY_WRONG: f"{fault}, if there were any; submit the spec again"} if is_affected(lower) else {}


def _smallest_client(run_dir: Path, is_even: bool) -> tuple[float, float]:
    """Return bounds on the size of the smallest client. labels.json of a large job has only some nodes and classes."""
    with suppress(KeyError, TypeError, ValueError):
        labels = json.loads(stored_text(run_dir / "ps" / "labels.json"))
        size = min(map(sum, labels["counts"]))
        lower = size if len(labels["nodes"]) == labels["all_nodes"] else size - 1 if is_even else 1
        return lower, size if len(labels["classes"]) == labels["all_classes"] else math.inf
    return 1, math.inf
