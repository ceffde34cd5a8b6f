"""Entries of worker_ips and ps_ip, in each of the ways to write one."""

import re
from typing import Any

from kuiper.spec import schema
from kuiper.spec.hostnames import BadHost, is_ipv6, split
from kuiper.spec.schema import Key

_COUNTS = re.compile(r"\s*(\d{1,6}|\[\s*\d{1,6}\s*(,\s*\d{1,6}\s*)*\])\s*")


def as_mapping(entry: Any) -> dict[str, Any]:
    """Return `host`, `host:n`, `host:[a,b]` (a processes on GPU 0, b on GPU 1) or a mapping as {host: ..., ...}.

    Raises:
        BadHost: it is none of these.
    """
    if isinstance(entry, str):
        host, count = split(entry)
        entry = {"host": host}
        if count is not None:
            entry = {host: None}
            if _COUNTS.fullmatch(count):
                numbers = [int(number) for number in re.findall(r"\d+", count)]
                entry = {host: numbers if "[" in count else numbers[0]}
    if isinstance(entry, dict) and len(entry) == 1 and "host" not in entry:
        [(host, count)] = entry.items()
        entry = {"host": host, "processes": count}
        if isinstance(count, list):
            entry = {"host": host, "gpus": _in_turn(count)}
        if count is None or entry.get("gpus") == []:
            name = f"[{host}]" if is_ipv6(host) else host
            raise BadHost("and must count processes", f"write {name}:2, or {name}:[2,2] for two on each of two GPUs")
    if not isinstance(entry, dict):
        raise BadHost("and must name a host", "write host:n, host:[a,b] or {host: ..., processes: ...}")
    return entry


def _in_turn(counts: list[Any]) -> list[int]:
    """[2, 1] -> [0, 0, 1]: a device index per process; empty when these are not counts."""
    if any(schema.check(Key("int", low=0, high=4096), count)[1] for count in counts):
        return []
    return [device for device, count in enumerate(counts) for _ in range(count)]
