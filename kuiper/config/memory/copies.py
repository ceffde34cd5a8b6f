"""Count the model-sized vectors that a process holds at its peak, from the `_copies_` of the job's choices."""

import math
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any, NamedTuple

from kuiper import registry
from kuiper._base.roles import OBSERVER, SERVER, WORKER
from kuiper.config.bounds import privacy
from kuiper.config.bounds.rows import arrival
from kuiper.config.memory.sizes import FLOAT
from kuiper.config.sizes import Conf, declared

if TYPE_CHECKING:
    from kuiper.topology import Exchange

LARGE = 1 << 20
"""`kuiper._base.memory.pieces.LARGE`, which cannot be imported without torch."""
OWN = 2
"""Copies in every process: the module's parameters, and the initial model."""
RECEIVED = 2
"""Buffers for each vector that a process receives over the network, because one is reused only a step later."""
SORTED_BYTES = 12 << 24
"""The values and int64 indices of one block that `kuiper.aggregation.batched` sorts on a GPU."""
WITH_SERVER, WITH_PEERS = {"server": 4, "worker": 2, "input": 1}, {"worker": 2, "node": 6}
"""Assumed for an algorithm that declares no copies."""
SMALLER_MODEL = "use a smaller model, or freeze a part of it"


class Copies(NamedTuple):
    """Model-sized vectors with one purpose, and the key of job_conf that changes their number.

    Attributes:
        assumed: True if the choice is the user's own, or declares no copies.
    """

    number: float
    what: str
    key: str
    remedy: str
    assumed: bool = False


class CopyCounter:
    """Counts copies for the processes of one resolved job.

    Args:
        parameters: of the model; None counts as a large model.
        private: bytes of the tensors that one client keeps to itself.
        node_state: measured bytes of all that one node has in the store of states.
    """

    def __init__(
        self, config: Mapping[str, Any], parameters: int | None, private: int = 0, node_state: int = 0
    ) -> None:
        self.model_bytes, self.private = FLOAT * (parameters or 0), private
        self.node_state = node_state
        self.conf = conf = config["conf"]
        self.simulated = config["job"]["mode"] == "simulate"
        self.worker_processes = sum(process["role"] == WORKER for process in config["processes"])
        self.algorithm, self.n = conf["algorithm"], conf["num_workers"]
        self.has_server, self.cohort = registry.has_server(self.algorithm), self.algorithm.get("_cohort_")
        self.large = parameters is None or parameters >= LARGE
        counts = declared("algorithm", self.algorithm, "_copies_")
        self.assumed, self.counts = counts is None, counts or (WITH_SERVER if self.has_server else WITH_PEERS)
        self.compressed = registry.compresses(conf)
        self.robust = conf.get("aggregator", {"_name_": "average"})["_name_"] != "average" or bool(
            conf["pre_aggregator"]
        )
        self.inputs = min(self.algorithm[self.cohort], self.n) if self.cohort else self.n

    def of(self, role: str, nodes: Sequence[int], on_gpu: bool = False) -> Iterator[Copies]:
        """Yield the copies of a process with a role, or of a whole simulation."""
        yield Copies(OWN, "the model", "model", SMALLER_MODEL)
        if self.simulated:
            yield from self._servers(registry.servers(self.conf))
            yield from self._workers(range(self.n), on_gpu)
        elif role == OBSERVER:
            yield from self._observer()
        else:
            yield from self._servers(len(nodes)) if role == SERVER else self._workers(nodes, on_gpu)
        aggregates = self.simulated or role == (SERVER if self.has_server else WORKER)
        if on_gpu and self.robust and aggregates and self.model_bytes:
            number = min(3 * self.inputs, SORTED_BYTES / self.model_bytes)
            yield Copies(number, "the aggregator's temporaries", "aggregator", "`aggregator: average` needs none")

    def uses_kernels(self, trains: bool, evaluates: bool) -> bool:
        """Return True if a process loads the compiled kernels: to aggregate, to compress, or to mix large models."""
        if self.has_server:
            return bool(self.cohort) or self.compressed or (evaluates and not self.sums)
        mixes = self.large and "topology" in self.conf
        return trains and (mixes or self.compressed or registry.uses(self.algorithm, "aggregator"))

    @cached_property
    def sums(self) -> bool:
        """True if updates are added up as they are computed, as `sums` of the algorithms decides."""
        conf = self.conf
        if "sum" not in self.counts or self.robust or self.compressed or conf["num_byzantine"] or conf["on_nan"]:
            return False
        needs_each = self.algorithm.get(declared("algorithm", self.algorithm, "_no_sum_with_"))
        if privacy.mechanism(conf) or conf.get("server_update") or conf.get("server_select") or needs_each:
            return False
        if self.cohort:
            return conf["clock"] == "virtual" or (self.algorithm["overcommit"] == 1 and conf["deadline"] is None)
        plain = conf["row_dtype"] == "float32" and not self._kept("worker_momentum")
        return self.simulated and self.large and plain

    @cached_property
    def streams(self) -> bool:
        """True if the optimizer steps in place, piece by piece."""
        counts = declared("optimizer", self.conf["optimizer"], "_copies_")
        return self.large and counts is not None and "temporary" not in counts and not self.conf["on_nan"]

    def _servers(self, servers: int) -> Iterator[Copies]:
        if not servers:
            return
        key, remedy = ("num_servers", "use fewer servers, or one per host") if servers > 1 else ("model", SMALLER_MODEL)
        yield self._of_algorithm(servers * self.counts.get("server", 0), "the server's vectors", key, remedy)
        if self.conf.get("server_update") or self.conf.get("server_message"):
            yield Copies(3, "the models of the server's functions", "model", SMALLER_MODEL)
        if self.cohort:
            yield self._state("server_optimizer", int("server_optimizer" in self.conf), in_place=False)
        else:
            yield self._state("optimizer", servers, self.streams and not registry.uses(self.algorithm, "servers"))
        if self.sums:
            senders = 0 if self.simulated else self.worker_processes
            yield Copies(self.counts["sum"] * (1 + senders), "sums of updates", "model", SMALLER_MODEL)
            return
        key = f"algorithm.{self.cohort}" if self.cohort else "num_workers"
        remedy = "lower it, or use a smaller model"
        if self.robust and "sum" in self.counts and (self.simulated or self.cohort):
            remedy += "; `aggregator: average` keeps only the sum"
        inputs = arrival(self.conf).rows if self.conf["clock"] == "virtual" else self.inputs
        each = self.counts.get("input", 0) if self.simulated else max(self.counts.get("input", 0), RECEIVED * servers)
        yield self._of_algorithm(inputs * each, "the updates of a step", key, remedy)
        if history := declared("aggregator", self.conf.get("aggregator", {}), "_copies_"):
            seen = min(self.n, inputs * (self.conf["rounds"] or self.n))
            number = servers * seen * history["node"] + inputs * history["input"]
            yield Copies(number, "the aggregator's history", "aggregator", "choose another, or use fewer clients")
        if self.conf["num_byzantine"] and self.conf["attack"].get("_acts_on_") == "gather":
            yield Copies(inputs + 4, "the attack's vectors", key, remedy)

    def _workers(self, nodes: Sequence[int], on_gpu: bool) -> Iterator[Copies]:
        count, counts = len(nodes), self.counts
        spread = "run it as real processes on several hosts" if self.simulated else "spread them over more hosts"
        fewer = f"use fewer workers or a smaller model, or {spread}"
        streams = self.streams and "streamed" in counts
        at_once = count if not self.has_server else self.inputs if self.simulated else 1
        yield self._of_algorithm(counts.get("worker", 0), "a worker's vectors", "model", SMALLER_MODEL)
        each = counts["streamed"] if streams else counts.get("node", 0)
        if self.cohort:
            yield self._client_state(count, each)
        else:
            yield self._of_algorithm(count * each, "the state of the nodes", "num_workers", fewer)
            if self.node_state and self.model_bytes:
                stored = min(count * self.node_state, self.conf.get("client_state_memory", math.inf))
                yield Copies(
                    stored / self.model_bytes, "the state of your functions", "client_state_memory", "lower it"
                )
        if self.algorithm.get("_own_models_"):
            yield self._state("optimizer", count, streams)
            if not self.simulated:
                yield Copies(count, "the models that the observer gets", "num_workers", fewer)
            if on_gpu and streams:  # The CPU mixes in place.
                yield Copies(count, "the differences to neighbours", "num_workers", fewer)
            edges, neighbours = self._edges(nodes)
            number = edges * counts.get("edge", 0) + neighbours * RECEIVED * counts.get("sent", 1)
            key = "topology" if "topology" in self.conf else "num_workers"
            remedy = "use a sparser graph, or fewer workers" if key == "topology" else fewer
            yield self._of_algorithm(number, "the vectors of neighbours", key, remedy)
        elif self.cohort or not self.has_server:
            yield self._state("optimizer", 1, self.streams)
        if self.has_server and not self.simulated:
            yield Copies(RECEIVED * registry.servers(self.conf), "received models", "model", SMALLER_MODEL)
        if self.sums and not self.simulated:
            yield Copies(counts["sum"], "sums of updates", "model", SMALLER_MODEL)
        for group in ("worker_momentum", "compressor"):
            kept = 0 if self.algorithm.get("_own_models_") else self._kept(group)
            temporary = (declared(group, self.conf.get(group, {}), "_copies_") or {}).get("temporary", 0)
            if group == "compressor" and self._compresses_in_place(on_gpu):
                kept, temporary = 0, 0  # the errors are the node's buffer, and messages are decoded in pieces
            elif group == "compressor" and self.has_server and self.large and not on_gpu:
                temporary = min(temporary, 2)  # the errors are updated in place
            what = f"the vectors of the {group.replace('_', ' ')}"
            holders = at_once if self.cohort else count  # that of other clients is in `_client_state`
            yield Copies(holders * kept + at_once * temporary, what, group, f"write `{group}: none`, or {fewer}")

    def _compresses_in_place(self, on_gpu: bool) -> bool:
        """Return what `AllReduce._compresses_in_place` does for a built-in compressor."""
        has_pieces = not on_gpu or self.conf.get("compressor", {}).get("_averages_factors_", False)
        return bool(self.algorithm.get("_reduces_")) and self.streams and has_pieces

    def _client_state(self, count: int, each: float) -> Copies:
        """Return the state of those of some clients that can train in the job's rounds, up to the limit in memory."""
        asked = math.ceil(self.inputs * registry.overcommit(self.conf)) + self.algorithm.get("concurrency", 0)
        each = max(each, self.private / self.model_bytes if self.model_bytes else 0) + self._kept("compressor")
        each = max(each, self.node_state / self.model_bytes if self.model_bytes else 0)
        number = each * min(count, asked * (self.conf["rounds"] or count))
        if self.model_bytes:
            number = min(number, self.conf.get("client_state_memory", math.inf) / self.model_bytes)
        remedy = "lower it: the rest of the state goes to disk"
        return self._of_algorithm(number, "the state of the clients", "client_state_memory", remedy)

    def _observer(self) -> Iterator[Copies]:
        honest = self.n - self.conf["num_byzantine"] if self.algorithm.get("_own_models_") else 1
        evaluated = min(honest, self.algorithm.get("evaluated_peers") or honest)
        some = "evaluated_peers" in self.algorithm
        key, remedy = ("algorithm.evaluated_peers", "evaluate fewer peers") if some else ("num_workers", "lower it")
        once = (self.conf["steps"] or self.conf["rounds"] or math.inf) <= self.conf["eval_interval"]
        yield Copies(evaluated * (1 if once else RECEIVED) + 1 + (evaluated > 1), "the evaluated models", key, remedy)

    def _of_algorithm(self, number: float, what: str, key: str, remedy: str) -> Copies:
        return Copies(number, what, key, remedy, self.assumed)

    def _kept(self, group: str) -> float:
        """Return the copies that a built-in choice keeps from step to step."""
        choice = self.conf.get(group, {})
        counts = declared(group, choice, "_copies_") or {}
        return sum(number for name, number in counts.items() if name == "plus" or choice.get(name))

    def _state(self, group: str, models: int, in_place: bool) -> Copies:
        """Return the state of an optimizer for some models. A step that is not in place holds the old state too."""
        choice = self.conf.get(group, {})
        counts = declared(group, choice, "_copies_")
        kept = self._kept(group)
        if counts is None:  # as much as Adam, unless it is PyTorch's SGD
            kept = bool(choice.get("momentum")) if choice.get("_target_", "").endswith(".SGD") else 2
        number = kept if in_place else 2 * kept + (kept if counts is None else counts.get("temporary", 0))
        remedy = "choose one with less state, such as sgd without momentum, or use fewer workers or a smaller model"
        return Copies(models * number, f"the state of the {group.replace('_', ' ')}", group, remedy, counts is None)

    def _edges(self, nodes: Sequence[int]) -> tuple[int, int]:
        """Return the edges to some peers in a step, and their senders in other processes."""
        count, others = len(nodes), self.n - len(nodes)
        if not (others or self.counts.get("edge")) or not self.algorithm.get("_uses_"):
            return 0, 0
        if self.algorithm.get("_draws_peers_"):
            return count, min(count, others)
        if self._graph is None:
            return count * (self.n - 1), others
        import numpy as np  # the topology has imported it

        senders = self._graph.senders[np.isin(self._graph.receivers, nodes)]
        return len(senders), len(np.setdiff1d(senders, nodes))

    @cached_property
    def _graph(self) -> Exchange | None:
        """The edges of the first step; None if all peers are connected. A graph of the user's own counts as a ring."""
        if "topology" not in self.conf:
            return None
        from kuiper.topology import Topology

        group: Conf = self.conf["topology"]
        if group.get("_inline_") or not group["_target_"].startswith("kuiper."):
            group = registry.table("topology")["ring"]
        made = Topology(registry.function(group), self.n, self.conf["seed"], group["weights"])
        return None if made.is_complete else made.exchange(1)
