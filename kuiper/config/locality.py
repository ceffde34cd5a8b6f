"""Tells whether checks on this machine hold for a job's processes."""

from kuiper.spec.job import Spec


def runs_here(spec: Spec, simulate: bool) -> bool:
    """Return True if a process of the job runs on this machine with this interpreter and no setup commands."""
    entries = [entry for entry in (*spec.ps_ip, *spec.worker_ips) if entry.host == "localhost"]
    if spec.launcher and spec.environment.mode == "auto":
        return False
    return not spec.setup_commands and (simulate or any(entry.python is None for entry in entries))
