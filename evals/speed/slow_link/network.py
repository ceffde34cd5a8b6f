"""A loopback device of limited bandwidth, in a network namespace of this benchmark's own."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

_INSIDE = "KUIPER_BENCHMARK_NAMESPACE"


def enter_namespace() -> None:
    """Run this command again in a new network namespace, unless it is in one. It needs root and iproute2."""
    if _INSIDE not in os.environ:
        os.execvpe("unshare", ["unshare", "--net", *sys.orig_argv], os.environ | {_INSIDE: "1"})
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


@contextmanager
def limited(mbit_per_s: int) -> Iterator[None]:
    """Give two processes this bandwidth in each direction: both directions share one queue of twice the rate."""
    assert _INSIDE in os.environ, "the machine's own loopback device must not be limited"
    bucket = ["tbf", "rate", f"{2 * mbit_per_s}mbit", "burst", f"{max(128, mbit_per_s // 2)}kb", "latency", "50ms"]
    subprocess.run(["tc", "qdisc", "add", "dev", "lo", "root", *bucket], check=True)
    try:
        yield
    finally:
        subprocess.run(["tc", "qdisc", "delete", "dev", "lo", "root"], check=True)
