"""Check before a job starts that the file which names its clients has as many as the job, large enough."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kuiper.cluster.checks.location import location_of
from kuiper.config.bounds import client_data
from kuiper.errors import SpecError
from kuiper.files.user_paths import expanded
from kuiper.spec.client_count import samples_by_client
from kuiper.spec.schema import Problem

if TYPE_CHECKING:
    from kuiper.spec.job import Spec


def client_problems(spec: Spec, config: Mapping[str, Any]) -> Iterator[Problem]:
    """Yield a problem if fewer clients than `num_workers` hold as many samples as `partition` asks for.

    A malformed file is a problem too. A missing file is reported by another check.
    """
    conf = config["conf"]
    file = None if client_data.is_used(conf) else _client_file(conf["dataset"], conf["partition"])
    try:
        sizes = _sizes(file, os.path.getmtime(file)) if file else []
    except OSError:
        return
    except SpecError as error:
        key = "partition.path" if "_client_map_" in conf["partition"] else "dataset.root"
        yield Problem(location_of(spec, config, key), "", f"job_conf.{key}: {error.message}", error.remedy)
        return
    nodes, partition = conf["num_workers"], conf["partition"]
    least, most = partition.get("min_samples", 1), partition.get("max_samples")
    few_enough = [size for size in sizes if most is None or size <= most]
    many_enough = [size for size in reversed(sizes) if size >= least]
    left = sum(size >= least for size in few_enough)
    if not sizes or left >= nodes:
        return
    remedies = [f"`num_workers: {left}`"] if left else []
    bounds = f"{least} samples or more" if most is None else f"{least} to {most} samples"
    wrong = f"{left} of the {len(sizes)} clients in {file} have {bounds}"
    if len(sizes) < nodes and left:
        key, wrong = "num_workers", f"is {nodes}, and {wrong}"
    else:
        key = "partition.min_samples" if len(few_enough) > left else "partition.max_samples"
        wrong = f"is {least if key.endswith('min_samples') else most}, and {wrong}, where num_workers is {nodes}"
        for name, counted in (("min_samples", few_enough), ("max_samples", many_enough)):
            if len(counted) > left:  # other clients take part if this bound is moved
                bound = counted[min(nodes, len(counted)) - 1]
                count = sum(size >= bound if name == "min_samples" else size <= bound for size in counted)
                remedies.append(f"`{name}: {bound}`, which leaves {count} clients")
    called = f"job_conf.{spec.document.words.get(key, key)}"
    yield Problem(location_of(spec, config, key), called, wrong, f"write {', or '.join(remedies)}")


def _client_file(dataset: Mapping[str, Any], partition: Mapping[str, Any]) -> Path | None:
    """Return the file that names the client of each sample, None where none is known."""
    if "_client_map_" in partition:
        return Path(expanded(partition[partition["_client_map_"]]))
    listings = dataset.get("_clients_", ()) if partition.get("_by_client_") else ()
    return next(filter(Path.is_file, (Path(expanded(dataset["root"]), name) for name in listings)), None)


@cache
def _sizes(file: Path, changed: float) -> list[int]:
    """Return the samples of each client, the most first; a file is read once for all jobs of a command."""
    return sorted(samples_by_client(str(file)).values(), reverse=True)
