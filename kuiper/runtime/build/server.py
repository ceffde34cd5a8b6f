"""Build the part of a job that runs the user's server step and messages, or the user's code on peers."""

from __future__ import annotations

import logging
from functools import partial

from kuiper import registry
from kuiper.aggregation.rule import Rule
from kuiper.algorithms.federated import FedAvg
from kuiper.algorithms.federated.fedbuff import FedBuff
from kuiper.algorithms.own_server import OwnServer
from kuiper.algorithms.parts import Recording, Training
from kuiper.algorithms.sent_weights import SentWeights
from kuiper.algorithms.server_audit import AuditedJob, ServerAudit
from kuiper.attacks.adversary import Adversary
from kuiper.boundary.functions import EXCHANGE, SERVER_MESSAGE
from kuiper.config.arguments import Takes, scoring_reads, sends_own_weights
from kuiper.config.bounds import exchanges
from kuiper.config.bounds import own_server as bounds
from kuiper.config.bounds.peer_rounds import accepts_peer_update
from kuiper.config.bounds.step_needs import lineage_of
from kuiper.config.instantiate import factory
from kuiper.data.silos import ClientData
from kuiper.errors import SpecError
from kuiper.learner import Learner
from kuiper.learner.peer_code import PeerCode
from kuiper.learner.server_code import ServerCode
from kuiper.results.scoring_plan import ScoringPlan
from kuiper.runtime.build import torch_objects
from kuiper.runtime.build.metrics import server_score
from kuiper.runtime.build.model import ModelBuilder

log = logging.getLogger(__name__)


class ServerBuilder(ModelBuilder):
    """Builds the `OwnServer` of a job, in addition to its data and model."""

    _server: OwnServer | None = None

    @property
    def message_sizes(self) -> dict[str, int]:
        """The fields of `kuiper.config.memory.sizes.Sizes` for the user's server, as far as it has run."""
        if self._server is None:
            return {}
        (message, upload), algorithm = self._server.typical_bytes(), self.conf["algorithm"]
        copies = min(self.n, algorithm[algorithm["_cohort_"]]) if self._messages.per_client else 1
        kept = self._server.code.trained() if self._server.code.values else {}
        return {
            "messages": message * copies,
            "upload": upload,
            "server_state": sum(each.nbytes for each in kept.values()),
        }

    def own_server(self, adversary: Adversary, training: Training, recording: Recording) -> OwnServer | None:
        """Return the user's server step and messages; None for a job without them.

        Raises:
            SpecError: another setting cannot go with them.
        """
        conf, learner, messages, takes = self.conf, training.learner, self._messages, self._takes
        for key, text, remedy in bounds.refusals(conf, takes, recording.node_scoring.plan):
            raise SpecError(text, remedy, key=key)
        if not (self._server_functions or any(takes.values())):
            return None
        if not (isinstance(method := self.factory("algorithm").func, type) and issubclass(method, FedAvg)):
            raise SpecError(
                "is not derived from FedAvg, which calls the server's functions", "derive it", key="algorithm"
            )
        if registry.exchanges(conf) > 1:
            self._check_exchanges(method)
        reads = scoring_reads(conf, takes)
        messages.per_client, messages.read_in_scoring = "client" in takes[SERVER_MESSAGE], bool(reads)
        sent = SentWeights(learner.size if sends_own_weights(takes) else 0)
        silos = learner.data.silos if isinstance(learner.data, ClientData) else None
        primary = server_score(learner.model.task, conf)
        for key, text, remedy in bounds.against_server_primary(conf) if primary else ():
            raise SpecError(text, remedy, key=key)
        aggregator = conf.get("aggregator") or registry.chosen("aggregator", "average")
        server = self._server = OwnServer(
            ServerCode(learner.model, learner.private, self._server_functions, silos),
            messages,
            adversary,
            Rule(aggregator, self.values.pre_aggregator, self.f, self.seed, partial(factory, allow=self._allow)),
            partial(registry.cohort_f, self.f, self.n),
            ServerAudit(self._audited(method, adversary, training), recording.recorder),
            scales_weights=conf["attack"].get("boost") not in (None, 1),
            optimizer_has_state=partial(self._server_optimizer_has_state, training),
            sent=sent,
            primary=primary.name if primary else "",
        )
        recording.saved.server_tensors = server.code.trained
        if self.loads_test_set:
            self._report_unused(takes, training)
        return server

    def _check_exchanges(self, method: type[FedAvg]) -> None:
        """Raise SpecError if the algorithm's class or one of the user's functions would ignore the exchanges."""
        for name in ("ask", "ask_cohort", "work"):
            if getattr(method, name) is not getattr(FedAvg, name):
                text = f"is {registry.exchanges(self.conf)}, and {method.__name__} replaces `{name}`, which runs them"
                raise SpecError(text, "keep that method of FedAvg, or use one exchange", key=exchanges.KEY)
        functions = self._node_calls.functions | self._server_functions
        naming = {key: each for key, each in functions.items() if EXCHANGE in (*each.takes, *each.left_out)}
        takes = {key: EXCHANGE in each.takes for key, each in naming.items()}
        for key, text, remedy in exchanges.against_functions(self.conf, takes):
            raise SpecError(text, remedy, key=key)

    def peer_code(self, learner: Learner, plan: ScoringPlan) -> PeerCode | None:
        """Return the user's code that needs the model of a peer; None for a job without any.

        Raises:
            SpecError: another setting cannot go with it.
        """
        conf, function, takes = self.conf, self._peer_update, self._takes
        if not (function or (bounds.has_peers(conf["algorithm"]) and (self.user_step or any(takes.values())))):
            return None
        for key, text, remedy in bounds.refusals(conf, takes, plan):
            raise SpecError(text, remedy, key=key)
        if function and not accepts_peer_update(lineage_of(self.factory("algorithm").func)):
            raise SpecError("is set, and the algorithm does not call it", "write `algorithm: d_psgd`", key=function.key)
        self._messages.read_in_scoring = bool(takes["evaluate"])
        self._node_calls.among_peers = True
        self._node_calls.functions |= {function.key: function} if function else {}
        self._report_blank_statistics(learner)
        return PeerCode(learner, function, bool(takes["evaluate"]), conf["self_check"])

    def _report_blank_statistics(self, learner: Learner) -> None:
        """Warn if the spec has replaced the default that gives these functions the statistics from training."""
        keys = [key for key in bounds.READING_MODELS if self.conf[key]]
        if keys and learner.model.reestimated and self.loads_test_set:
            log.warning(
                "buffers: is reestimate, so the models that %s gets have blank BatchNorm statistics; "
                "write `buffers: aggregate`",
                keys[0],
            )

    def _audited(self, method: type[FedAvg], adversary: Adversary, training: Training) -> AuditedJob:
        conf, learner = self.conf, training.learner

        def chosen(key: str) -> list[str]:
            names = [choice["_name_"] for choice in registry.as_list(conf.get(key) or [])]
            return [f"{key} {name}" for name in names if name != "average"]

        hooks = ("weights", "mean_update", "correct", "server_step")
        plain = FedBuff if issubclass(method, FedBuff) else FedAvg
        has_own_step = any(getattr(method, hook) is not getattr(plain, hook) for hook in hooks)
        aggregation = [*chosen("pre_aggregator"), *chosen("aggregator")]
        return AuditedJob(
            rounds=training.steps,
            parameters=learner.parameters,
            aggregation=aggregation,
            stepping=[
                *chosen("server_optimizer"),
                *[f"the server's step of {conf['algorithm']['_name_']}"] * has_own_step,
            ],
            attack=conf["attack"]["_name_"] if adversary.alters_messages else "",
            is_adaptive=adversary.alters_messages and "rule" in adversary.takes,
            averages_statistics=not aggregation and learner.has_statistics,
            self_check=self.values.self_check,
        )

    def _report_unused(self, takes: Takes, training: Training) -> None:
        """Warn of messages that nothing reads, and of a server that gets blank statistics."""
        conf, readers = self.conf, [key for key, names in takes.items() if "received" in names]
        if conf["server_message"] and not readers and "send" not in takes[SERVER_MESSAGE]:
            log.warning("server_message: it only adds bytes, because no function takes `received` or `send`")
        if readers and not conf["server_message"]:
            log.warning("%s: `received` is always empty, because the job has no server_message", readers[0])
        self._report_blank_statistics(training.learner)

    def _server_optimizer_has_state(self, training: Training) -> bool:
        if "server_optimizer" not in self.conf:
            return False
        if torch_objects.is_torch_optimizer(conf := self.conf["server_optimizer"]):
            return torch_objects.server_optimizer(conf, self._allow, training.learner, training.theta).keeps_state
        return bool(self.make("server_optimizer").init(training.theta))
