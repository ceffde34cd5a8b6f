"""Device profiles: speed, bandwidth and latency of each simulated node.

Times follow FedScale's model of a client: 3 (forward and backward) x samples x ms_per_sample
for compute, 8 x bytes / (1000 x kbit_per_s) for a transfer, in seconds.
"""

from dataclasses import dataclass

import numpy as np

from kuiper import random
from kuiper.files import traces
from kuiper.files.client_maps import ClientIds
from kuiper.files.user_paths import in_full

_OORT_KBIT = 65536.0
"""Size of every model in Oort's formula."""


@dataclass(frozen=True)
class Profiles:
    """Profiles of nodes 0..n-1, and the bandwidth of the server's port.

    Attributes:
        ms_per_sample: (n,) milliseconds for one forward pass of one sample.
        kbit_per_s: (n,) bandwidth in each direction; inf for a free network.
        latency: (n,) seconds, one way.
        server_kbit_per_s: shared by the nodes that use it at once; inf for no limit.
    """

    ms_per_sample: np.ndarray
    kbit_per_s: np.ndarray
    latency: np.ndarray
    server_kbit_per_s: float

    def compute(self, nodes: np.ndarray, samples: float | np.ndarray) -> np.ndarray:
        """Return the seconds (k,) that each node needs to train on so many samples, a number for all or (k,)."""
        return 3.0 * samples * self.ms_per_sample[nodes] / 1000.0

    def download(self, nodes: np.ndarray, size: int | np.ndarray) -> np.ndarray:
        """Return the seconds (k,) that each node needs to receive `size` bytes while all of `nodes` do so."""
        share = self.server_kbit_per_s / max(len(nodes), 1)
        return self.latency[nodes] + transfer(size, np.minimum(self.kbit_per_s[nodes], share))

    def upload(self, nodes: np.ndarray, ready: np.ndarray, size: int | np.ndarray) -> np.ndarray:
        """Return when each node's `size` bytes have arrived, given when each is ready (k,), both in seconds.

        The server's port serves transfers in order of arrival, at full rate: the last byte arrives
        at the same instant as under fair sharing. Ties are served in the order of `nodes`.
        """
        rate = np.minimum(self.kbit_per_s[nodes], self.server_kbit_per_s)
        arrival = ready + self.latency[nodes] + transfer(size, rate)
        if self.server_kbit_per_s == np.inf:
            return arrival
        service = transfer(size, np.full(len(nodes), self.server_kbit_per_s))
        port_free = -np.inf
        for index in np.argsort(arrival, kind="stable"):
            port_free = max(arrival[index], port_free + service[index])
            arrival[index] = port_free
        return arrival


def transfer(size: float | np.ndarray, kbit_per_s: np.ndarray) -> np.ndarray:
    """Return the seconds that `size` bytes take at a bandwidth."""
    return 8.0 * size / (1000.0 * kbit_per_s)


def uniform(
    nodes: int,
    seed: int,
    *,
    ms_per_sample: float = 1.0,
    kbit_per_s: float | None = None,
    latency: float = 0.0,
    server_kbit_per_s: float | None = None,
) -> Profiles:
    """Give every node the same device; a bandwidth of null is infinite."""
    ones = np.ones(nodes)
    return Profiles(
        ms_per_sample * ones, _or_infinite(kbit_per_s) * ones, latency * ones, _or_infinite(server_kbit_per_s)
    )


def lognormal(
    nodes: int,
    seed: int,
    *,
    ms_per_sample: float = 1.0,
    ms_sigma: float = 0.5,
    kbit_per_s: float | None = 10_000.0,
    kbit_sigma: float = 0.5,
    latency: float = 0.0,
    server_kbit_per_s: float | None = None,
) -> Profiles:
    """Draw speed and bandwidth per node: the given median times exp(sigma z), z standard normal."""
    speed = ms_per_sample * np.exp(ms_sigma * random.normals(seed, "device compute", np.arange(nodes)))
    bandwidth = _or_infinite(kbit_per_s) * np.exp(
        kbit_sigma * random.normals(seed, "device bandwidth", np.arange(nodes))
    )
    return Profiles(speed, bandwidth, latency * np.ones(nodes), _or_infinite(server_kbit_per_s))


def trace(
    nodes: int,
    seed: int,
    clients: ClientIds | None = None,
    *,
    path: str,
    variant: str = "fedscale",
    clock_factor: float | None = None,
    latency: float = 0.0,
    server_kbit_per_s: float | None = None,
) -> Profiles:
    """Read the devices of a trace, see `kuiper.files.traces.capacities`; node i has the device with key i mod n.

    Where keys begin at 1, as Oort's do, it is key max(1, i mod n); where they are no numbers, the devices count in the
    order of the file.

    Args:
        clients: of a client map. If the trace names them, each gets the entry with its id.
        path: of the file, absolute or from `~`.
        variant: 'fedscale': a client takes 3 samples ms / 1000 + 8 (down + up bytes) / (1000 kbit/s) seconds. 'oort':
            3 samples / ms + 65536 / kbit/s, which divides by the milliseconds and moves 65536 kbit whatever the model.
        clock_factor: all seconds are multiplied by it; by default 1, or Oort's 2.5. Oort multiplies its own by 1.162
            for ShuffleNet, 2.437 for ResNet and 6.047 for ALBERT.

    Raises:
        SpecError: the file is missing or malformed.
    """
    devices = traces.capacities(in_full("path", path, "devices"), clients)
    keys = np.arange(nodes) % len(devices)
    if 0 not in devices:
        keys = np.maximum(keys, 1)
    if not set(keys.tolist()) <= devices.keys():
        devices, keys = dict(enumerate(devices.values())), np.arange(nodes) % len(devices)
    ms, kbit = np.array([devices[key] for key in keys.tolist()]).T
    port = _or_infinite(server_kbit_per_s)
    if variant == "oort":
        factor = 2.5 if clock_factor is None else clock_factor
        one_way = factor * _OORT_KBIT / kbit / 2  # a constant, so it is a latency
        return Profiles(1000.0 * factor / ms, np.full(nodes, np.inf), latency + one_way, port)
    factor = 1.0 if clock_factor is None else clock_factor
    return Profiles(factor * ms, kbit / factor, np.full(nodes, latency), port)


def _or_infinite(kbit_per_s: float | None) -> float:
    return np.inf if kbit_per_s is None else kbit_per_s
