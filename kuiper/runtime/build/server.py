"""Build the part of a job that runs the user's server step and messages."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from functools import partial
from types import MappingProxyType
from typing import Any

from torch.utils._pytree import tree_leaves

from kuiper import registry
from kuiper.aggregation.rule import Rule
from kuiper.algorithms.federated import FedAvg
from kuiper.algorithms.own_server import OwnServer
from kuiper.algorithms.parts import Recording, Training
from kuiper.algorithms.server_audit import AuditedJob, ServerAudit
from kuiper.attacks.adversary import Adversary
from kuiper.config.bounds import own_server as bounds
from kuiper.config.instantiate import factory
from kuiper.data.silos import ClientData
from kuiper.errors import SpecError
from kuiper.learner.server_code import ServerCode
from kuiper.runtime.build import torch_objects
from kuiper.runtime.build.model import ModelBuilder
from kuiper.runtime.build.trial_rounds import TrialRounds, announce, first_difference

log = logging.getLogger(__name__)


class ServerBuilder(ModelBuilder):
    """Builds the `OwnServer` of a job, in addition to its data and model."""

    message_sizes: Mapping[str, int] = MappingProxyType({})
    """The fields of `kuiper.config.memory.sizes.Sizes` that the trial rounds have measured."""

    def own_server(self, adversary: Adversary, training: Training, recording: Recording) -> OwnServer | None:
        """Return the user's server step and messages, after their trial rounds; None for a job without them.

        Raises:
            SpecError: another setting cannot go with them.
        """
        conf, learner, messages, takes = self.conf, training.learner, self._messages, self._takes()
        message, update = self._server_functions
        if not (message or update or any(takes.values())):
            return None
        for key, text, remedy in bounds.refusals(conf, takes):
            raise SpecError(f"{key}: {text}", remedy)
        if not (isinstance(method := self.factory("algorithm").func, type) and issubclass(method, FedAvg)):
            raise SpecError("algorithm: is not derived from FedAvg, which calls the server's functions", "derive it")
        reads = bounds.scoring_reads(conf, takes)
        messages.per_client, messages.read_in_scoring = (
            bool(message and "client" in message.function.takes),
            bool(reads),
        )
        aggregator = conf.get("aggregator") or registry.chosen("aggregator", "average")
        server = OwnServer(
            ServerCode(learner.model, learner.private, message, update),
            messages,
            adversary,
            Rule(aggregator, self.values.pre_aggregator, self.f, self.seed, partial(factory, allow=self._allow)),
            partial(registry.cohort_f, self.f, self.n),
            ServerAudit(self._audited(method, adversary, training), recording.recorder),
            scores_at_clients="state" in reads or ("received" in reads and isinstance(learner.data, ClientData)),
        )
        recording.saved.server_tensors = server.code.trained
        cohort = min(self.n, conf["algorithm"][conf["algorithm"]["_cohort_"]])
        rounds = TrialRounds(server, learner, training.theta, cohort)
        serves = self.loads_test_set
        found = rounds.run(updates=bool(message) or serves)
        if serves and update and self.values.self_check and (name := first_difference(found, rounds.run(True))):
            self.unchecked = f"two trial rounds do not repeat their own result for the server's {name}"
            log.warning("self_check: %s; keep in `state` all that must last from round to round", self.unchecked)
        server.audit.state = {}
        self.message_sizes = {
            "messages": messages.message_format.size * (cohort if messages.per_client else 1),
            "upload": messages.upload_format.size,
            "server_state": sum(getattr(leaf, "nbytes", 0) for leaf in tree_leaves(found["state"])),
        }
        if serves:
            announce("server_message", messages.message_format)
            announce("upload", messages.upload_format)
            self._report_unused(server, takes, adversary)
            self._report_defence(found["recorded"], training)
        return server

    def _audited(self, method: type[FedAvg], adversary: Adversary, training: Training) -> AuditedJob:
        conf, learner = self.conf, training.learner

        def chosen(key: str) -> list[str]:
            names = [choice["_name_"] for choice in registry.as_list(conf.get(key) or [])]
            return [f"{key} {name}" for name in names if name != "average"]

        hooks = ("weights", "mean_update", "correct", "server_step")
        has_own_step = any(getattr(method, hook) is not getattr(FedAvg, hook) for hook in hooks)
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
            averages_statistics=not aggregation and learner.size - learner.model.flags > learner.parameters,
            self_check=self.values.self_check,
        )

    def _takes(self) -> bounds.Takes:
        takes: dict[str, set[str]] = {key: set() for key in bounds.ARGUMENTS}
        if (step := self.user_step) is not None:
            takes[step.facts.key] = {"received", "upload"} & step.facts.takes
        return takes | ({"evaluate": set(self._evaluate.takes)} if self._evaluate else {})

    def _report_unused(self, server: OwnServer, takes: bounds.Takes, adversary: Adversary) -> None:
        """Warn of messages that nothing reads, and of settings that do not reach them.

        Raises:
            SpecError: the attack has nothing to act on.
        """
        conf, uploaded = self.conf, self._messages.upload_format.tensors
        readers = [key for key, names in takes.items() if "received" in names]
        if conf["server_message"] and not readers:
            log.warning("server_message: it only adds bytes, because no function takes `received`")
        if readers and not conf["server_message"]:
            log.warning("%s: `received` is always empty, because the job has no server_message", readers[0])
        if uploaded and not conf["server_update"]:
            log.warning("local_update: its `upload` only adds bytes, because the job has no server_update")
        forges = adversary.acts_on in ("rows", "gather")
        scales = conf["attack"].get("boost") not in (None, 1)
        spared = [name for name, (_, dtype) in uploaded.items() if scales or (forges and not dtype.is_floating_point)]
        if bounds.shares_no_weights(conf["algorithm"]):
            if forges and len(spared) == len(uploaded):
                raise SpecError(
                    f"attack: is {conf['attack']['_name_']}, and clients send no weights and no floating-point upload",
                    "fill `upload` in local_update, or choose an attack on data",
                )
            chosen = conf.get("aggregator", {}).get("_name_", "average") != "average" or conf["pre_aggregator"]
            if chosen and not server.has_aggregated:
                log.warning(
                    "aggregator: no weights travel, and server_update did not call `aggregate` in the trial rounds"
                )
        if spared:
            reason = "attack.boost scales only the weights" if scales else "they are not floating-point"
            log.warning("attack: it does not alter the uploads %s, because %s", str(spared)[1:-1], reason)

    def _report_defence(self, recorded: Mapping[str, Any], training: Training) -> None:
        """Warn of settings with which a `server_update` cannot judge or exclude clients as its author may expect."""
        if self.conf["server_update"] and training.learner.model.reestimated:
            log.warning(
                "buffers: is reestimate, so the models that server_update gets have the initial BatchNorm statistics; "
                "write `buffers: aggregate`"
            )
        rejects = "server_rejected" in recorded and "server_optimizer" in self.conf
        if rejects and self._server_optimizer_has_state(training):
            log.warning(
                "server_optimizer: its state includes the updates of clients that server_update rejects afterwards; "
                "write `server_optimizer: average`, and keep momentum in `state`"
            )

    def _server_optimizer_has_state(self, training: Training) -> bool:
        if torch_objects.is_torch_optimizer(conf := self.conf["server_optimizer"]):
            return torch_objects.server_optimizer(conf, self._allow, training.learner, training.theta).keeps_state
        return bool(self.make("server_optimizer").init(training.theta))
