"""Warnings about settings with which an algorithm runs, but for which its paper gives no guarantee."""

from collections.abc import Iterator

from kuiper import registry
from kuiper.registry import Conf


def warnings(conf: Conf) -> Iterator[str]:
    """Warn if too many workers or servers of ByzSGD may be Byzantine."""
    nodes, servers = conf["num_workers"], registry.servers(conf)
    if servers > 1:
        for name, count, f, plus in ("workers", nodes, conf["f"], 0), ("servers", servers, registry.f_servers(conf), 1):
            if f and count <= 3 * f + plus:
                yield (
                    f"{f} of {count} {name} may be Byzantine: "
                    f"the asynchronous guarantee needs more than {3 * f + plus} {name}"
                )
