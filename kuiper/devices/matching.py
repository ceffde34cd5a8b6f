"""Matches the entries of a trace to the clients of a client map."""

from collections.abc import Mapping
from functools import partial
from typing import Any

from kuiper.devices import availability, profiles
from kuiper.files.client_maps import client_ids


def for_clients(make: partial[Any], partition: Mapping[str, Any], nodes: int, seed: int) -> Any:
    """Build a choice of `devices` or `availability`. A trace also gets the ids of the partition's clients."""
    if make.func in (profiles.trace, availability.trace):
        return make(nodes, seed, client_ids(partition, nodes))
    return make(nodes, seed)
