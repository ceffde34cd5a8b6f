"""The inputs of a build: the settings of the job, and the site at which one process builds it."""

import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property, partial
from pathlib import Path
from typing import Any

import numpy as np
import torch

from kuiper import random, registry
from kuiper.boundary.seeding import undoing_reseeds
from kuiper.compat.changed_defaults import has_old_defaults
from kuiper.compat.keys import as_stored, data_seed, with_defaults
from kuiper.config.bounds.default_f import ask_in_gossip
from kuiper.config.bounds.topology import built_in_topology, f_follows_graph
from kuiper.config.instantiate import factory
from kuiper.config.targets import mentioned
from kuiper.data import Dataset
from kuiper.data.silos import Report
from kuiper.devices.matching import for_clients
from kuiper.errors import SpecError
from kuiper.learner.device import configure_kernels
from kuiper.link.clock import Clock, VirtualClock, WallClock
from kuiper.models.pretrained.model import PRETRAINED
from kuiper.models.pretrained.preprocessor import Preprocessor
from kuiper.spec.job_conf import VALUES, JobConf
from kuiper.topology.needs import require
from kuiper.topology.topology import METROPOLIS, Topology


@dataclass(frozen=True, eq=False, repr=False)
class Settings:
    """The resolved configuration of a job, and the values that follow from it without any data.

    Attributes:
        config: the content of config.yaml.
        conf: its job_conf, with a default for each missing key. Read groups from it.
        values: the plain values of `conf` as typed attributes.
        preprocessor: the tokenizer or image processor of a pretrained model, which reads its files on first use.
            None for any other model.
    """

    config: Mapping[str, Any]
    conf: dict[str, Any]
    values: JobConf
    preprocessor: Preprocessor | None

    @classmethod
    def of(cls, config: Mapping[str, Any], *, uses_loader_workers: bool = True) -> Settings:
        """Return the settings of a configuration, and make the modules beside its spec importable."""
        if config["job"]["allow"] and config["job"]["spec_folder"] not in sys.path:
            sys.path.append(config["job"]["spec_folder"])
        conf = with_defaults(config["conf"])
        values = JobConf(**{name: conf[name] for name in VALUES})
        if not uses_loader_workers:
            values = replace(values, loader_workers=0)
        return cls(config, conf, values, _preprocessor(conf["model"], values))

    def changed(self, **keys: Any) -> Settings:
        """Return a copy in which some keys of `conf` and `values` are replaced."""
        values = replace(self.values, **{name: value for name, value in keys.items() if name in VALUES})
        return replace(self, conf={**self.conf, **keys}, values=values)

    def for_data(self, data: Dataset) -> Settings:
        """Return the settings with the partition that `as_given` stands for. A single node gets all samples."""
        if not self.conf["partition"].get("_as_given_"):
            return self
        by_client = data.train_clients is not None and (self.n > 1 or data.train_clients.max() == 0)
        return self.changed(partition=registry.table("partition")["natural" if by_client else "iid"])

    @property
    def allow(self) -> Sequence[str]:
        """The prefixes of the user's modules from which targets may be imported."""
        return self.config["job"]["allow"]

    @property
    def seed(self) -> int:
        return self.values.seed

    @property
    def data_seed(self) -> int:
        return data_seed(self.conf)

    @property
    def n(self) -> int:
        """The number of workers, peers or clients."""
        return self.values.num_workers

    @cached_property
    def f(self) -> int:
        """The number of Byzantine workers that aggregators expect; in gossip, among a node's neighbours."""
        if not f_follows_graph(self.conf):
            return self.values.num_byzantine if self.values.f is None else self.values.f
        graph = self.topology()
        is_unchecked = built_in_topology(self.conf) is None and not has_old_defaults(self.config)
        if is_unchecked and (question := ask_in_gossip(self.conf, graph, self.byzantine.tolist())):
            raise SpecError(*question, key="f")
        return graph.most_attackers(self.byzantine)

    @property
    def servers(self) -> np.ndarray:
        """The node ids of the servers."""
        return np.arange(self.n, self.n + registry.servers(self.conf))

    @property
    def byzantine(self) -> np.ndarray:
        """The node ids of the Byzantine workers, in ascending order."""
        return self._listed_or_drawn(self.values.byzantine, "byzantine", np.arange(self.n), self.values.num_byzantine)

    @property
    def byzantine_servers(self) -> np.ndarray:
        """The node ids of the Byzantine servers, in ascending order."""
        listed, count = self.values.byzantine_servers, self.values.num_byzantine_servers
        return self._listed_or_drawn(listed, "byzantine servers", self.servers, count)

    def topology(self) -> Topology:
        """Build the communication graph, and check that it has the properties that the algorithm needs."""
        group, algorithm, graph = self.conf["topology"], self.conf["algorithm"], self.factory("topology")
        if group.get("_inline_"):
            from kuiper.topology.own_graph import OwnTopology  # SciPy and NetworkX are slow to import.

            topology: Topology = OwnTopology(graph, self.n, self.seed, group.get("weights"))
        else:
            topology = Topology(graph, self.n, self.seed, group.get("weights", METROPOLIS))
        require(topology, algorithm.get("_graph_", ()), algorithm["_name_"])
        return topology

    def _listed_or_drawn(self, listed: list[int] | None, purpose: str, nodes: np.ndarray, count: int) -> np.ndarray:
        chosen = nodes[random.chosen(self.seed, purpose, len(nodes), count)] if listed is None else listed
        return np.sort(np.asarray(chosen, np.int64))

    def sample_device(self, device: str) -> str:
        """Return the device on which the user's code gets its samples, given that of the model."""
        return "cpu" if self.values.sample_device == "cpu" else device

    def factory(self, group: str) -> partial[Any]:
        """Return the target of a group, with the spec's arguments."""
        return factory(as_stored(self.conf[group]), self.allow)

    def import_targets(self, group: str) -> None:
        """Import the modules that a group names, and undo any `manual_seed` that they call at import."""
        choice = self.conf[group]
        for target in mentioned(choice) if choice.get("_inline_") else [choice["_target_"]]:
            if target.rpartition(".")[0] not in sys.modules:
                with undoing_reseeds():
                    factory({"_target_": target}, self.allow)

    def clock(self, compute_factor: float | None = None) -> Clock:
        """Create the job's clock: the wall clock, or a virtual one on which the devices compute so much longer."""
        if self.values.clock == "wall":
            return WallClock()
        clients = self.conf["partition"], self.n, self.seed
        availability = for_clients(self.factory("availability"), *clients) if "availability" in self.conf else None
        profiles = for_clients(self.factory("devices"), *clients)
        profiles = replace(profiles, ms_per_sample=profiles.ms_per_sample * (compute_factor or 1.0))
        clock = VirtualClock(profiles, max(1, len(self.servers)), availability)
        if cost := registry.compression_cost(self.conf):
            clock._set_coding_cost(cost["encode"], cost["decode"])
        return clock


@dataclass(frozen=True)
class Site:
    """The properties of a process that affect its build. The defaults describe a simulation on the CPU.

    Attributes:
        device: the device of the model.
        folder: the folder of a process that is about to run. The build writes its progress and verdict there.
        runs_self_check: False to skip the self-check, as a process does in which no node trains.
        clients: the clients whose `client_dataset` is loaded here, or None for all.
        readable_clients: the clients whose files are on this machine, or None for all. The others get the data of
            the first one.
        loads_test_set: True if the server's test set is loaded here. Only such a process warns of the server's code.
        exchange_reports: takes the reports on the data that is loaded here, and returns those of all processes.
    """

    device: str = "cpu"
    folder: Path | None = None
    runs_self_check: bool = True
    clients: Sequence[int] | None = None
    readable_clients: Collection[int] | None = None
    loads_test_set: bool = True
    exchange_reports: Callable[[dict[str, Report]], dict[str, Report]] = dict


def configure_torch(settings: Settings, device: str) -> None:
    """Apply the job's settings for threads and GPU kernels."""
    torch.set_num_threads(settings.conf["threads"])
    torch.autograd.set_multithreading_enabled(False)  # backward() runs on one device
    if device != "cpu":
        configure_kernels(settings.values.tf32, settings.values.cudnn_benchmark, settings.values.deterministic)


def _preprocessor(model: registry.Conf, values: JobConf) -> Preprocessor | None:
    if model["_target_"] != PRETRAINED:
        return None
    loads_head = model.get("weights", True) and model.get("pooling") != "mean" and not values.init_from
    return Preprocessor(model["name"], model.get("revision"), model.get("trust_remote_code", False), loads_head)
