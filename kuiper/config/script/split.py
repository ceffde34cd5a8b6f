"""The reference `${split}`, by which a script gets the study's split of the samples as a file."""

import hashlib
import json
from collections.abc import Mapping
from typing import Any

from kuiper.errors import SpecError
from kuiper.spec.job import Spec

SPLIT_KEYS = ("partition", "num_workers", "validation", "client_holdout", "data_seed", "partition_among")
"""The settings that a script gets through that file."""
ATTACKER_KEYS = ("num_byzantine", "byzantine", "byzantine_data", "partition_among")
"""Those that decide the samples of attackers."""
DATA_KEYS = (*SPLIT_KEYS, *ATTACKER_KEYS, "dataset", "client_dataset", "client_test", "task", "loss")


def values_of(job_conf: Mapping[str, Any], keys: tuple[str, ...]) -> dict[str, Any]:
    """Return the entries of a job_conf that set one of some keys, or a parameter of it."""
    return {key: value for key, value in job_conf.items() if key.partition(".")[0] in keys}


def split_entry(spec: Spec) -> dict[str, str]:
    """Return the part of `job.split` that is equal for all seeds.

    Raises:
        SpecError: the job has no dataset to split.
    """
    settings = values_of(spec.job_conf, DATA_KEYS)
    if spec.varied is None or not values_of(settings, ("dataset",)) or settings.get("client_dataset"):
        remedy = "make the script one of study.methods, and set `dataset` in job_conf, without `client_dataset`"
        raise SpecError("refers to ${split}, and the job has no dataset that kuiper splits", remedy)
    return {"settings": hashlib.sha256(json.dumps(sorted(settings.items()), default=str).encode()).hexdigest()[:20]}
