"""Recognise the spec of a script job, and decide where it runs."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from kuiper.spec.hostnames import LOCAL
from kuiper.spec.job import Spec
from kuiper.spec.study import Study


def names_script(job_conf: Mapping[str, Any], study: Study | None, folder: Path) -> bool:
    """Return True if job_conf or a study sets `script`. A group of that name beside the spec keeps its meaning."""
    keys = [*(key for key, value in job_conf.items() if value is not None), *(study.conf_keys if study else ())]
    return any(str(key).partition(".")[0] == "script" for key in keys) and not (folder / "groups" / "script").is_dir()


def placed(spec: Spec, stays_here: bool) -> Spec:
    """Return the spec of a script job with its mode. As for training, "simulate" means one process on any host.

    Args:
        stays_here: True if the user has asked for this machine, whatever the hosts are.
    """
    if spec.study and spec.study.on_workers:
        return spec
    options = (spec.document.data.get("launcher") or {}).get(next(iter(spec.launcher), ""))
    if spec.launcher and not (options or {}).get("workers"):
        return replace(spec, mode="simulate", runs_on=next(iter(spec.worker_ips), None))
    if not spec.ps_ip or (stays_here and not spec.worker_ips):
        return replace(spec, mode="simulate")
    if stays_here:
        here: dict[str, Any] = {"host": LOCAL, "gpus": (), "port": None, "python": None}
        servers, workers = ([replace(each, **here) for each in entries] for entries in (spec.ps_ip, spec.worker_ips))
        return replace(spec, mode="cluster", ps_ip=servers, worker_ips=workers)
    return spec
