"""Make the files that `${split}` stands for, with the code that splits the data of kuiper's own jobs."""

import hashlib
import json
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from kuiper import registry
from kuiper.cluster.prepare.trial_build import build_once
from kuiper.config.script.split import ATTACKER_KEYS, DATA_KEYS, values_of
from kuiper.results.conditions import SPLIT

if TYPE_CHECKING:
    from kuiper.spec.job import Spec

_FILES: dict[str, bytes] = {}
"""The content of each file that this process has made, by its digest."""


def add_splits(jobs: Sequence[tuple[Spec, dict[str, Any]]]) -> None:
    """Split the data for the scripts that ask for it, and add the digests to their `job.split`.

    Raises:
        SpecError: the data cannot be loaded or split on this machine.
    """
    waiting: dict[tuple[str, int], tuple[Spec, list[dict[str, Any]]]] = {}
    for spec, config in jobs:
        if entry := config["job"].get(SPLIT):
            waiting.setdefault((entry["settings"], config["conf"]["seed"]), (spec, []))[1].append(entry)
    if not waiting:
        return
    trainings = [_training(spec) for spec, _ in waiting.values()]
    first, config = trainings[0]
    built = build_once(first, config | {"splits": [each["conf"] for _, each in trainings]})
    for (_, entries), (samples, indices) in zip(waiting.values(), built["splits"], strict=True):
        content = json.dumps(indices, separators=(",", ":")).encode()
        digest = hashlib.sha256(content).hexdigest()[:20]
        _FILES[digest] = content
        for entry in entries:
            entry |= {"samples": samples, "file": digest}


def split_file(config: Mapping[str, Any]) -> bytes:
    """Return the content of the file for a configuration that `add_splits` has completed."""
    return _FILES[config["job"][SPLIT]["file"]]


def _training(script: Spec) -> tuple[Spec, dict[str, Any]]:
    """Return the spec and the configuration of a plain job with the data and the seed of a script's."""
    from kuiper.config.compose import compose  # imports Hydra

    attackers = values_of(script.job_conf, ATTACKER_KEYS)  # These would need an attack to compose.
    data = values_of(script.job_conf, (*DATA_KEYS, "model", "seed"))
    job_conf = {"algorithm": registry.plain_averaging(), "rounds": 1, "model": "mlp"}
    job_conf |= {key: data[key] for key in data if key not in attackers}
    spec = replace(script, job_conf=job_conf, varied=None)
    config = compose(spec, simulate=True)
    return spec, config | {"conf": config["conf"] | attackers}
