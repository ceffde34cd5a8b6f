"""Warnings about settings that are valid but probably not what the user wants."""

from kuiper.config.bounds import attackers, client_data, ending, guarantees, own_server, privacy, schedule
from kuiper.config.sizes import Conf, smallest_shard


def warnings(conf: Conf) -> list[str]:
    """Return warnings about settings that run but may surprise."""
    found = []
    if conf["clock"] == "wall" and conf.get("availability", {}).get("_name_", "always") != "always":
        found.append(f"availability {conf['availability']['_name_']} has no effect: the clock is wall, not virtual")
    shard, size = smallest_shard(conf), conf["batch_size"]
    if shard is not None and size > shard:
        found.append(f"batch_size is {size}, and a node has {shard} samples: each batch holds samples more than once")
    found += [*client_data.warnings(conf), *ending.warnings(conf), *attackers.warnings(dict(conf))]
    found += [*own_server.warnings(conf), *guarantees.warnings(conf)]
    found += schedule.warnings(conf, schedule.known_factors(conf))
    return [*found, *privacy.warnings(conf)]
