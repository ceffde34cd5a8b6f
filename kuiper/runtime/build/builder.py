"""Build the adversary, the aggregators and the algorithm of a job, and assemble its `JobParts`."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import replace
from functools import cached_property, partial
from typing import Any

import numpy as np
import torch

from kuiper import registry
from kuiper._base.roles import SERVER
from kuiper.aggregation.layers import Layout, consecutive_layers
from kuiper.aggregation.rule import Rule
from kuiper.aggregation.split import SplitRule
from kuiper.algorithms.base import Algorithm
from kuiper.algorithms.evaluation import Evaluator
from kuiper.algorithms.federated import FederatedMethod
from kuiper.algorithms.federated.clients import Clients
from kuiper.algorithms.parts import Aggregation, AttackState, JobParts, Messaging, Nodes, Recording, Training
from kuiper.attacks.adversary import Adversary
from kuiper.attacks.poisoning import window
from kuiper.compat.keys import with_defaults
from kuiper.compression import Compressor, SplitCompressor
from kuiper.config import inferred
from kuiper.config.bounds import step_needs
from kuiper.config.bounds.own_server import shares_no_weights
from kuiper.config.instantiate import factory
from kuiper.config.scoring import scoring_plan
from kuiper.data import Dataset
from kuiper.devices.matching import for_clients
from kuiper.errors import SpecError
from kuiper.learner import Batches, FlatModel, Learner
from kuiper.learner.evaluation.local_samples import has_test_samples, has_validation_samples
from kuiper.learner.module.call_order import in_forward_order
from kuiper.learner.node_scores import NodeScoring
from kuiper.learner.node_states import NodeStates
from kuiper.learner.personal import ALL, PersonalLearner
from kuiper.learner.saved import ModelWriter
from kuiper.link.clock import Clock, VirtualClock, WallClock
from kuiper.optim.layout import reorder
from kuiper.optim.local_dp import _Forked
from kuiper.optim.torch_schedule import Plateau
from kuiper.privacy.gaussian import Gaussian
from kuiper.record import Recorder
from kuiper.record.checkpoints import CheckpointManager
from kuiper.record.ending import Ending
from kuiper.results.corrections import PEER_VALIDATION, PRIVATE_HEAD, PRIVATE_STATISTICS
from kuiper.results.scoring_plan import ScoringPlan
from kuiper.runtime.build import own_parts, torch_objects
from kuiper.runtime.build.schedule_report import reported
from kuiper.runtime.build.server import ServerBuilder
from kuiper.selection.forced import Forced
from kuiper.topology import Topology
from kuiper.topology.graphs import complete
from kuiper.topology.needs import require
from kuiper.topology.topology import METROPOLIS

log = logging.getLogger(__name__)


def _layouts(learner: Learner) -> list[Layout]:
    """Return the layout of the shared parameters, and that of the buffers and flags which follow them in an update."""
    model = learner.model
    others = {name: shape for name, (_, shape) in model.slices.items() if name not in learner.private}
    parameters = {name: others.pop(name) for name in model.trainable if name in others}
    if model.flags:
        others["(has gradient)"] = torch.Size([model.flags])
    return [
        Layout(consecutive_layers(shapes), partial(reorder, shapes=list(shapes.values())))
        for shapes in (parameters, others)
    ]


class Builder(ServerBuilder):
    """Builds every object of a job from its resolved configuration. The base classes build its data and model."""

    def adversary(self) -> Adversary:
        group = self.conf["attack"]
        attack = own_parts.attack("attack", self.conf, self._allow) if group.get("_target_") else None
        cohort = self.conf["algorithm"].get("_cohort_")
        servers = self.server_adversary()
        return Adversary(
            self.byzantine(),
            registry.acts_on(group),
            attack,
            self.seed,
            tolerated=partial(registry.cohort_f, self.f, self.n) if cohort else None,
            batches=group.get("batches", 0),
            nodes=self.n,
            sides=self.sides,
            servers=servers,
            timing=self.values.byzantine_timing,
        )

    def sides(self) -> np.ndarray:
        """Return each peer's side, as bool (n,), of the cut across which honest nodes mix most slowly."""
        from kuiper.topology.spectrum import halves

        graph = self.parts.get("topology") or Topology(complete, self.n, self.seed)
        return halves(graph, np.setdiff1d(np.arange(self.n), self.byzantine()))

    def server_adversary(self) -> Adversary | None:
        """Return the adversary that controls the Byzantine servers, or None if there are none."""
        values, group = self.values, self.values.server_attack
        if not (count := values.num_byzantine_servers):
            return None
        nodes = self._listed_or_drawn(values.byzantine_servers, "byzantine servers", self.servers, count)
        kind = "none" if group is None else registry.acts_on(group)
        attack = None
        if group and group.get("_target_"):
            attack = own_parts.attack("server_attack", self.conf, self._allow)
        timing = values.byzantine_timing
        return Adversary(nodes, kind, attack, self.seed, nodes=len(self.servers), publishes=True, timing=timing)

    def clock(self) -> Clock:
        if self.values.clock == "wall":
            return WallClock()
        job = self.conf["partition"], self.n, self.seed
        availability = for_clients(self.factory("availability"), *job) if "availability" in self.conf else None
        clock = VirtualClock(for_clients(self.factory("devices"), *job), max(1, len(self.servers)), availability)
        if cost := registry.compression_cost(with_defaults(self.conf)):
            clock._set_coding_cost(cost["encode"], cost["decode"])
        return clock

    def learner(self, adversary: Adversary, device: str, data: Dataset | None = None) -> Learner:
        """Build the learner on `device`, for `data` or else the job's dataset.

        This also sets `adversary.rule`, because the aggregator depends on the layout of the model's updates.
        """
        return self._learner(self._batches(adversary, device, data or self.dataset()), device)

    def _learner(self, batches: Batches, device: str) -> Learner:
        data, adversary = batches.data, batches.adversary
        by_class = [name for name in self.values.scores if name not in ("nodes", "client_models")]
        model = self.model(data, device, int(batches.sizes.max()))
        learner = Learner(model, data, batches, self.values.engine, by_class)
        self._inform(adversary, learner)
        return learner

    def _inform(self, adversary: Adversary, learner: Learner) -> None:
        """Give the adversary the aggregator and the layout of a learner's updates."""
        adversary.rule = self.rule(learner)
        adversary.layout = _layouts(learner)[0] if "model" in adversary.takes else None

    def rule(self, learner: Learner) -> Rule | SplitRule | None:
        """Return the aggregator with its pre-aggregators, or None if the algorithm uses none."""
        if "aggregator" not in self.conf or shares_no_weights(self.conf["algorithm"]):
            return None
        return self._rule(learner, self.conf["aggregator"], self.values.pre_aggregator, self.f)

    def model_rule(self, learner: Learner, rule: Rule | SplitRule | None) -> Rule | SplitRule | None:
        """Return the aggregator for the servers' models: the algorithm's `model_rule`, or `rule` with `f_servers`."""
        own, f = self.conf["algorithm"].get("model_rule"), registry.f_servers(self.conf)
        if own is None:
            return None if rule is None else rule.copy(f)
        return self._rule(learner, own, [], f)

    def _rule(
        self, learner: Learner, aggregator: registry.Conf, before: Sequence[registry.Conf], f: int
    ) -> Rule | SplitRule:
        rule = Rule(aggregator, before, f, self.seed, partial(factory, allow=self._allow))
        algorithm = self.conf["algorithm"]
        if "layers" in rule.requires or "model" in rule.takes or algorithm.get("_sends_models_"):
            (rule.layers, rule.reorder), buffers = _layouts(learner)  # It may load a vector into a module.
            rule.buffer_layout = buffers if "layers" in rule.requires else None
        if "samples" in rule.requires and algorithm.get("weighting") == "samples":
            rule.node_samples = learner.samples(np.arange(self.n))
        return SplitRule(rule, learner.parameters) if learner.size > learner.parameters else rule

    def compressor(self, learner: Learner) -> Compressor | None:
        """Return the compressor for the messages of workers or peers, or None if they are sent uncompressed."""
        if "compressor" not in self.conf:
            return None
        shapes = [each.shape for name, each in learner.model.trainable.items() if name not in learner.private]
        made = own_parts.compressor(self.conf["compressor"], self._allow, self.seed, shapes)
        split = learner.size > learner.parameters
        return SplitCompressor(made, learner.parameters) if split and made is not None else made

    def job(
        self,
        adversary: Adversary,
        learner: Learner,
        recorder: Recorder,
        checkpoints: CheckpointManager,
        saved: ModelWriter | None = None,
    ) -> JobParts:
        step = learner.model.step
        checkpoints.states.limit = self.values.client_state_memory
        states = NodeStates(checkpoints.states, step.facts.key)
        learner.model.node_calls.start(states, learner.batches, self.steps(learner))
        if private := self.private_tensors(learner.model):
            learner = PersonalLearner(learner, private)
            self._inform(adversary, learner)
        servers = adversary.of(SERVER)
        servers.rule = self.model_rule(learner, adversary.rule)
        training = self.training(learner)
        recorder._ending = self._ending(training)
        plan = self._scoring_plan(learner)
        recording = self.recording(recorder, checkpoints, saved or ModelWriter(), plan)
        peer_code = self.peer_code(learner, plan)
        own_server = None if peer_code else self.own_server(adversary, training, recording)
        job = JobParts.of(
            self.nodes(adversary),
            training,
            replace(self.messaging(learner), own_server=own_server, peer_code=peer_code),
            self.aggregation(adversary.rule, servers.rule),
            recording,
            AttackState(adversary.states, servers.states, adversary.rules, servers.rules),
        )
        if plan.client_mean or (plan.scores_clients and not job.own_models):
            Evaluator.of(job).node_scorer().check()
        return job

    def _scoring_plan(self, learner: Learner) -> ScoringPlan:
        """Return the plan with the facts that only the algorithm's class and the data can tell."""
        batches, method = learner.batches, self.factory("algorithm").func
        honest = np.setdiff1d(np.arange(self.n), batches.adversary.byzantine)
        has_personal_model = getattr(method, "personal_model", Clients.personal_model) is not Clients.personal_model
        facts = replace(
            self._scoring_facts,
            keeps_tensors=has_personal_model or isinstance(learner, PersonalLearner),
            has_test_owners=has_test_samples(batches, honest),
            has_validation=batches.data.validation is not None,
            has_validation_owners=has_validation_samples(batches, honest),
            validates_peers=not PEER_VALIDATION.is_missing_from(self.config),
        )
        return scoring_plan(self.conf, facts)

    def _ending(self, training: Training) -> Ending:
        values, pause_at = self.values, self.config["job"].get("pause_at")
        plateau = training.schedule if isinstance(training.schedule, Plateau) else None
        conditions = values.stop_at or {}, values.patience
        return Ending(training.steps, values.eval_interval, pause_at, *conditions, self._deciding_score, plateau)

    def private_tensors(self, model: FlatModel) -> list[str]:
        """Return the names of the tensors that the algorithm keeps on its clients."""
        algorithm = self.factory("algorithm")
        method: Any = algorithm.func
        if not hasattr(method, "private_tensors"):
            return []
        if not issubclass(method, FederatedMethod):
            raise SpecError(
                "only federated algorithms can have private tensors", "derive it from FedAvg", key="algorithm"
            )
        by_last_call = PRIVATE_HEAD.is_missing_from(self.config)
        calls = model.calls if by_last_call else in_forward_order(model.calls, model.forward_calls)
        options = algorithm.keywords | {"_calls_": calls, "_running_": list(model.statistics)}
        options["_shares_statistics_"] = PRIVATE_STATISTICS.is_missing_from(self.config)
        counts_layers = options.get("private_layers") and not options.get("head")
        if counts_layers and registry.exchanges(self.conf) > 1 and not model.forward_calls:
            raise SpecError(
                "counts the last layers of a forward pass, and the first exchange of a trial call makes none",
                "name the private layers in `algorithm.head`",
                key="algorithm.private_layers",
            )
        names = list(method.private_tensors(model.module, options))
        return list(model.slices) if ALL in names else names

    def nodes(self, adversary: Adversary) -> Nodes:
        return Nodes(
            nodes=np.arange(self.n),
            servers=self.servers,
            observer=self.n,
            senders=np.setdiff1d(np.arange(self.n), adversary.silent),
            byzantine=adversary.byzantine,
            f=self.f,
            f_servers=registry.f_servers(self.conf),
            byzantine_servers=adversary.of(SERVER).byzantine,
            silent_servers=adversary.of(SERVER).silent,
        )

    def training(self, learner: Learner) -> Training:
        optimizer = self.optimizer(learner)
        return Training(
            seed=self.seed,
            steps=self.steps(learner),
            theta=(learner if isinstance(learner, PersonalLearner) else learner.model).theta.clone(),
            learner=learner,
            optimizer=optimizer,
            schedule=reported(self.conf, self.schedule(learner, optimizer), self.steps(learner)),
            own_models=bool(self.conf["algorithm"].get("_own_models_")),
            local_statistics=self.values.buffers == "local",
            own_update_rule=not all(
                self.conf[key]["_target_"].startswith("kuiper.") for key in ("optimizer", "schedule")
            ),
        )

    def messaging(self, learner: Learner) -> Messaging:
        simulated = self.config["job"]["mode"] == "simulate"
        return Messaging(
            quorum=self.values.quorum,
            deadline=self.values.deadline,
            row_dtype=getattr(torch, self.values.row_dtype),
            compressor=self.compressor(learner),
            counts_known=simulated or self.values.clock == "virtual",
            in_process=simulated,
            central_dp=self._central_dp(),
        )

    def _central_dp(self) -> Gaussian | None:
        mechanism: Gaussian | None = self.make("central_dp") if "central_dp" in self.conf else None
        if mechanism is None or not (parent := self.config["job"].get("parent")):
            return mechanism
        earlier = tuple(map(tuple, parent["spent"].get("central_dp", ()))) or None
        return replace(mechanism, _first=parent["step"], _earlier=earlier, _later=parent["spent"]["later"])

    def aggregation(self, rule: Rule | SplitRule | None, model_rule: Rule | SplitRule | None) -> Aggregation:
        group = self.conf.get("aggregator")
        averages = rule is not None and inferred.averages(self.conf)
        return Aggregation(rule, averages, registry.trusted(group) if group else None, self.values.on_nan, model_rule)

    def recording(
        self, recorder: Recorder, checkpoints: CheckpointManager, saved: ModelWriter, plan: ScoringPlan
    ) -> Recording:
        return Recording(
            recorder=recorder,
            eval_interval=self.values.eval_interval,
            checkpoints=checkpoints,
            saved=saved,
            ending=recorder._ending,
            scores_nodes=plan.scores_clients,
            node_scoring=NodeScoring(
                plan, self.values.scored_clients, self.values.fine_tune_steps, self.values.fine_tune_lr
            ),
            client_state_memory=self.values.client_state_memory,
            unit=registry.unit(self.conf),
            eval_at_time=tuple(self.values.eval_at_time or ()),
            eval_at_bytes=tuple(self.values.eval_at_bytes or ()),
        )

    def algorithm(self, job: JobParts, records: bool) -> Algorithm:
        parts = dict(self.parts)
        if "server_optimizer" in parts and parts["server_optimizer"] is None:
            parts["server_optimizer"] = torch_objects.server_optimizer(
                self.conf["server_optimizer"], self._allow, job.learner, job.theta
            )
        needs = step_needs.needs_of(step_needs.lineage_of(self.factory("algorithm").func))
        if fault := step_needs.unmet(needs, self.conf):
            if needs.is_certain:
                raise SpecError(*fault[1:], key=fault[0])
            if not records:
                log.warning("%s %s; %s", *fault)
        algorithm: Algorithm = self.factory("algorithm")(job, records=records, **parts)
        algorithm._watch_subclass()
        if self.user_step is not None and not records:
            algorithm._check_own_code()
        return algorithm

    @cached_property
    def parts(self) -> dict[str, Any]:
        """The objects that the algorithm takes as arguments, by group. All roles in a process share them."""
        parts = {group: self.part(group) for group in registry.groups_passed(self.conf["algorithm"])}
        if "local_dp" in parts and (parent := self.config["job"].get("parent")):
            parts["local_dp"] = _Forked(parts["local_dp"], parent["spent"].get("local_dp"), parent["spent"]["later"])
        attack = self.conf["attack"]
        if "selection" in registry.also_acts_on(attack).values():
            rounds = window(attack.get("start"), attack.get("end"), attack.get("every"))
            parts["selector"] = Forced(parts["selector"], self.byzantine(), attack["forced"], rounds)
        return parts

    def part(self, group: str) -> Any:
        """Build one of `parts`. A torch optimizer of the server is None here, because it needs the model."""
        choice = self.config["conf"][group]  # `self.conf` hides some of the user's groups
        if group == "topology":
            return self.topology()
        if group == "selector":
            return own_parts.selector(choice, self._allow, self.seed)
        if group == "server_optimizer" and torch_objects.is_torch_optimizer(choice):
            return None
        return factory(choice, self._allow)()

    def topology(self) -> Topology:
        """Build the communication graph, and check that it has the properties that the algorithm needs."""
        group, algorithm = self.conf["topology"], self.conf["algorithm"]
        if group.get("_inline_"):
            from kuiper.topology.own_graph import OwnTopology  # SciPy and NetworkX are slow to import

            topology: Topology = OwnTopology(self.factory("topology"), self.n, self.seed, group.get("weights"))
        else:
            topology = Topology(self.factory("topology"), self.n, self.seed, group.get("weights", METROPOLIS))
        require(topology, algorithm.get("_graph_", ()), algorithm["_name_"])
        return topology
