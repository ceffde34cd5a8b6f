"""Decide where a script job runs."""

from dataclasses import replace
from typing import Any

from kuiper.spec.hostnames import LOCAL
from kuiper.spec.job import Spec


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
