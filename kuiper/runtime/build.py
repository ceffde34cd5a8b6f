"""Objects from a resolved configuration: the parts of a job, its adversary, its algorithm."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from functools import cached_property, partial
from pathlib import Path
from typing import Any

import numpy as np
import torch

from kuiper import random, registry
from kuiper.aggregation.rule import Rule
from kuiper.aggregation.split import SplitRule
from kuiper.algorithms.base import Algorithm
from kuiper.algorithms.evaluation import Evaluator
from kuiper.algorithms.federated import FederatedMethod
from kuiper.algorithms.parts import Aggregation, AttackState, JobParts, Messaging, Nodes, Recording, Training
from kuiper.attacks.adversary import Adversary
from kuiper.attacks.poisoning import window
from kuiper.compression import Compressor, SplitCompressor
from kuiper.config.bounds.own_step import LIGHTNING_OPTIMIZER, is_constant
from kuiper.config.bounds.personal import scores_held_out
from kuiper.config.instantiate import call, factory, offer
from kuiper.data import Dataset
from kuiper.data.preprocessing import preprocessing_of
from kuiper.data.seeding import seed_globals
from kuiper.data.targets import kind_of
from kuiper.errors import SpecError
from kuiper.learner import Batches, FlatModel, Learner
from kuiper.learner._node_states import NodeStates
from kuiper.learner._own_code import TRAIN_STEP, OwnCode
from kuiper.learner.node_scores import NODES, NodeScoring
from kuiper.learner.personal import ALL, PersonalLearner
from kuiper.learner.saved import ModelWriter, source_digests
from kuiper.link.clock import Clock, VirtualClock, WallClock
from kuiper.models.pretrained.export import Exporter
from kuiper.models.weights import load_weights
from kuiper.optim import SGD, Optimizer, SplitOptimizer
from kuiper.optim.model_optimizer import ModelOptimizer
from kuiper.optim.torch_optimizer import learning_rates
from kuiper.record import Recorder
from kuiper.record.checkpoints import CheckpointManager
from kuiper.roles import SERVER
from kuiper.runtime import torch_objects
from kuiper.runtime.build_data import DataBuilder
from kuiper.runtime.build_metrics import with_metrics
from kuiper.score import Score
from kuiper.selection.forced import Forced
from kuiper.tasks import Classification, Task, ready_steps
from kuiper.tasks._own_step import StepTask
from kuiper.tasks.custom import Custom
from kuiper.topology import Topology
from kuiper.topology.graphs import complete
from kuiper.topology.needs import require
from kuiper.topology.topology import METROPOLIS


class Builder(DataBuilder):
    """Builds from one resolved configuration, as written to config.yaml by the submitter."""

    _shortcuts = True
    """False once the self-check has found that the model needs plain autograd."""

    def adversary(self) -> Adversary:
        group = self.conf["attack"]
        attack = self.factory("attack") if group.get("_target_") else None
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
            timing=self.conf.get("byzantine_timing"),
        )

    def sides(self) -> np.ndarray:
        """Return the side (n,) of each peer, True or False, of the cut that honest nodes cross most slowly."""
        from kuiper.topology.spectrum import halves

        graph = self.parts.get("topology") or Topology(complete, self.n, self.seed)
        return halves(graph, np.setdiff1d(np.arange(self.n), self.byzantine()))

    def server_adversary(self) -> Adversary | None:
        """Return the Byzantine servers; None where there are none."""
        count, group = self.conf.get("num_byzantine_servers"), self.conf.get("server_attack")
        if not count:
            return None
        listed = self.conf["byzantine_servers"]
        if listed is None:
            listed = self.servers[random.chosen(self.seed, "byzantine servers", len(self.servers), count)]
        kind = "none" if group is None else registry.acts_on(group)
        attack = factory(group, self.config["job"]["allow"]) if group and group.get("_target_") else None
        nodes = np.sort(np.asarray(listed, np.int64))
        timing = self.conf.get("byzantine_timing")
        return Adversary(nodes, kind, attack, self.seed, nodes=len(self.servers), publishes=True, timing=timing)

    def clock(self) -> Clock:
        if self.conf["clock"] == "wall":
            return WallClock()
        availability = self.make("availability", self.n, self.seed) if "availability" in self.conf else None
        return VirtualClock(self.make("devices", self.n, self.seed), max(1, len(self.servers)), availability)

    def learner(self, adversary: Adversary, device: str, data: Dataset | None = None) -> Learner:
        """The learner on `device`, of the job's dataset unless its samples are given.

        The adversary gets to know the rule, which goes by what the model's rows hold.
        """
        return self._learner(self._batches(adversary, device, data or self.dataset()), device)

    def _learner(self, batches: Batches, device: str) -> Learner:
        data, adversary = batches.data, batches.adversary
        by_class = [name for name in self.conf.get("scores", ()) if name not in ("nodes", "client_models")]
        learner = Learner(self.model(data, device), data, batches, self.conf["engine"], by_class)
        adversary.rule = self.rule(learner)
        return learner

    @cached_property
    def _own(self) -> OwnCode | None:
        return torch_objects.own_code(self.conf, self.config["job"]["allow"])

    @cached_property
    def task(self) -> Task:
        """The task of the job, with the user's metrics."""
        return with_metrics(self._task(), self.conf, self.config["job"]["allow"])

    def _task(self) -> Task:
        own, conf = self._own, self.conf
        scored = self._task_with_loss() if own is None or conf["loss"] else None
        if own is None:
            assert scored is not None
            return scored
        test_loss = own.test_loss if own.key == TRAIN_STEP and not conf["evaluate"] else None
        return StepTask(test_loss, scored, ready_steps.model_outputs if conf[TRAIN_STEP] == "model_loss" else None)

    def _task_with_loss(self) -> Task:
        if "task" not in self.conf:  # of runs that older versions made
            return Classification(self.conf["loss"])
        loss, built_in = self.conf["loss"], self.conf["task"]["_losses_"]
        if isinstance(loss, str):
            return offer(self.factory("task"), loss=loss)
        function = torch_objects.loss_function(loss, self.config["job"]["allow"])
        if not built_in:
            return offer(self.factory("task"), loss=function)
        return Custom(function, scored_as=offer(self.factory("task"), loss=built_in[0]))

    @property
    def leading(self) -> Score:
        """The primary metric of the job's records."""
        return self.task.leading.of_clients() if scores_held_out(self.conf) else self.task.leading

    def model(self, data: Dataset, device: str) -> FlatModel:
        conf, precision = self.conf, getattr(torch, self.conf["precision"])
        emulated = device != "cpu" and not torch.cuda.is_bf16_supported(including_emulation=False)
        if precision is torch.bfloat16 and emulated:
            raise SpecError(
                f"precision: {torch.cuda.get_device_name()} only emulates bfloat16, which is slower",
                "write `precision: float32`",
            )
        self.task.output_shape(data.targets, data.classes)  # which refuses the targets of another task
        module = self.module(data.shape, data.classes, offered(data))
        ready_steps.check_lightning(module, conf.get(TRAIN_STEP), bool(self._own))
        built_in = self._channels_last
        return FlatModel(
            module,
            self.task,
            device,
            buffers=conf["buffers"] != "reestimate",
            precision=precision,
            example=(*data._first_batch(2 if built_in else conf["batch_size"]), data.classes),
            channels_last=built_in,
            running_buffers=conf.get("running_buffers", ()),
            unused_parameters=conf.get("unused_parameters", "zero"),  # older checkpoints have no room for flags
            accumulation=conf.get("grad_accumulation", 1),
            eval_batch_size=conf.get("eval_batch_size") or (conf["batch_size"] if self.preprocessor else None),
            _own=self._own,
            _shortcuts=self._shortcuts,
        )

    @property
    def _channels_last(self) -> bool:
        """True if only kuiper's own code sees the model's tensors, so that their memory format is free."""
        target = self.conf["model"]["_target_"]
        return (
            target.startswith("kuiper.models.") and not target.startswith("kuiper.models.pretrained") and not self._own
        )

    def module(self, shape: tuple[int, ...], classes: int, offered: Mapping[str, Any]) -> torch.nn.Module:
        """Return the model with its initial weights: drawn by seed, or those of a file."""
        seed_globals(int(random.keys(self.seed, "initial weights")))
        random.seed_torch(self.seed, "initial weights")
        module = call(self.conf["model"], self.factory("model"), {"shape": shape, "classes": classes}, **offered)
        if not isinstance(module, torch.nn.Module):
            raise SpecError(f"model: the function returns {type(module).__name__}", "return a torch.nn.Module")
        if weights := self.config["job"].get("weights"):
            load_weights(module, Path(weights["file"]), self.conf["init_from"])
        return module

    def model_writer(self, data: Dataset, folder: Path, module: torch.nn.Module | None = None) -> ModelWriter:
        """Return what writes the trained model to a folder; a cell of a study saves none unless the spec says so."""
        job, conf = self.config["job"], self.conf
        keep = conf.get("save_model") or ("none" if job.get("cell") else "last")
        about = {
            "model": {
                key: conf["model"][key] for key in ("_name_", "_target_", "_inline_", "_args_") if key in conf["model"]
            }
            | registry.target_parameters(conf["model"]),
            "shape": data.shape,
            "classes": data.classes,
            "offered": offered(data),
            "names": data.names,
            "task": conf["task"]["_name_"] if "task" in conf else "classification",
            "dataset": conf["dataset"]["_name_"],
            "unit": registry.unit(conf),
        }
        if module is not None and (sources := source_digests(module, conf["model"]["_target_"])):
            about["sources"] = sources
        exporter = Exporter(module, self.preprocessor, data.names) if self.preprocessor and module else None
        return ModelWriter(folder, keep, about, self.task.leading, exporter, preprocessing_of(data, about["dataset"]))

    def optimizer(self, learner: Learner) -> Optimizer:
        group, model, max_norm = self.conf["optimizer"], learner.model, self.conf.get("clip_grad_norm")
        if learner._updates_only:  # It has no state and takes no step: algorithms only read its learning rate.
            made: Optimizer = SGD(self._learning_rates(learner)[0])
            return SplitOptimizer(made, model.parameters) if model.keeps_statistics else made
        if torch_objects.is_torch_optimizer(group):
            made = torch_objects.optimizer(group, self.config["job"]["allow"], model)
        else:
            made = self.make("optimizer")
        if model.flags or max_norm:
            flagged = tuple(part.numel() for part in model.parts) if model.flags else ()
            return ModelOptimizer(made, model.parameters, flagged, max_norm)
        return SplitOptimizer(made, model.parameters) if model.keeps_statistics else made

    def _learning_rates(self, learner: Learner) -> list[float]:
        """Return the learning rates of the optimizer that the user's `local_update` gets."""
        own = learner.model._own
        return learning_rates([own.make_optimizer(learner.model.module)]) if own and "optimizer" in own.takes else [1.0]

    def schedule(self, learner: Learner, optimizer: Optimizer) -> Callable[[int, int], float]:
        """Return the factor of the learning rate as a function of the step and the length of the job."""
        group = self.conf["schedule"]
        of_lightning = self.conf["optimizer"]["_target_"] == LIGHTNING_OPTIMIZER and is_constant(group)
        if not (group.get("_inline_") or of_lightning):
            return self.factory("schedule")
        in_rounds = registry.unit(self.conf) == "round"
        if group.get("step_every") == "epoch" and in_rounds:
            raise SpecError("schedule.step_every: is epoch, and this job counts in rounds", "give a number of rounds")
        inner = optimizer.optimizer if isinstance(optimizer, SplitOptimizer) else optimizer
        rates = self._learning_rates(learner) if learner._updates_only else getattr(inner, "learning_rates", [inner.lr])
        steps, per_epoch = self.steps(learner), len(learner.data.trainable) / learner.batch_size / self.n
        if of_lightning:
            found = torch_objects.lightning_schedule(learner.model, rates, steps, None if in_rounds else per_epoch)
            return found or self.factory("schedule")
        return torch_objects.schedule(group, self.config["job"]["allow"], rates, steps, per_epoch)

    def rule(self, learner: Learner) -> Rule | SplitRule | None:
        """The job's rule behind its pre-aggregators; None for an algorithm that uses none."""
        if "aggregator" not in self.conf:
            return None
        build = partial(factory, allow=self.config["job"]["allow"])
        rule = Rule(self.conf["aggregator"], self.conf["pre_aggregator"], self.f, self.seed, build)
        return SplitRule(rule, learner.parameters) if learner.size > learner.parameters else rule

    def model_rule(self, learner: Learner, rule: Rule | SplitRule | None) -> Rule | SplitRule | None:
        """Return the rule for the models of servers: one of its own, or that for gradients with their f."""
        own, f = self.conf["algorithm"].get("model_rule"), registry.f_servers(self.conf)
        if own is None:
            return None if rule is None else rule.copy(f)
        made = Rule(own, [], f, self.seed, partial(factory, allow=self.config["job"]["allow"]))
        return SplitRule(made, learner.parameters) if learner.size > learner.parameters else made

    def compressor(self, learner: Learner) -> Compressor | None:
        """Return the compressor of what workers or peers send; None where rows travel as they are."""
        if "compressor" not in self.conf:
            return None
        shapes = [each.shape for name, each in learner.model.trainable.items() if name not in learner.private]
        made = offer(self.factory("compressor"), seed=self.seed, shapes=shapes)
        split = made is not None and learner.size > learner.parameters
        return SplitCompressor(made, learner.parameters) if split else made

    def steps(self, learner: Learner) -> int:
        """Steps or rounds; an epoch is one pass of all nodes together over the training set."""
        conf = self.conf
        if conf["epochs"] is not None:
            samples = len(learner.batches.data.trainable)
            return max(1, math.ceil(conf["epochs"] * samples / (learner.batch_size * self.n)))
        return conf["steps"] or conf["rounds"]

    def job(
        self,
        adversary: Adversary,
        learner: Learner,
        recorder: Recorder,
        checkpoints: CheckpointManager,
        saved: ModelWriter | None = None,
    ) -> JobParts:
        if (own := learner.model._own) is not None:
            own.states = NodeStates(self.conf["client_state_memory"], recorder.metrics.path.parent)
            own.last_step = self.steps(learner)
        if private := self.private_tensors(learner.model):
            learner = PersonalLearner(learner, private)
            adversary.rule = self.rule(learner)
        servers = adversary.of(SERVER)
        servers.rule = self.model_rule(learner, adversary.rule)
        job = JobParts.of(
            self.nodes(adversary),
            self.training(learner),
            self.messaging(learner),
            self.aggregation(adversary.rule, servers.rule),
            self.recording(recorder, checkpoints, saved or ModelWriter()),
            AttackState(adversary.states, servers.states, adversary.rules, servers.rules),
        )
        if job.scores_nodes and (job.node_scoring.held_out or not job.own_models):
            Evaluator.of(job).node_scorer().check()
        return job

    def private_tensors(self, model: FlatModel) -> list[str]:
        """Return the names of the tensors that the algorithm keeps on its clients."""
        algorithm = self.factory("algorithm")
        method: Any = algorithm.func
        if not hasattr(method, "private_tensors"):
            return []
        if not issubclass(method, FederatedMethod):
            raise SpecError("algorithm: only federated algorithms can have private tensors", "derive it from FedAvg")
        options = algorithm.keywords | {"_calls_": model.calls, "_running_": list(model.statistics)}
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
            schedule=self.schedule(learner, optimizer),
            own_models=bool(self.conf["algorithm"].get("_own_models_")),
            local_statistics=self.conf["buffers"] == "local",
        )

    def messaging(self, learner: Learner) -> Messaging:
        conf = self.conf
        return Messaging(
            quorum=self.n - self.f if conf["quorum"] == "n-f" else conf["quorum"],
            deadline=conf["deadline"],
            row_dtype=getattr(torch, conf["row_dtype"]),
            compressor=self.compressor(learner),
            counts_known=self.config["job"]["mode"] == "simulate" or conf["clock"] == "virtual",
            in_process=self.config["job"]["mode"] == "simulate",
            central_dp=self.make("central_dp") if "central_dp" in conf else None,
        )

    def aggregation(self, rule: Rule | SplitRule | None, model_rule: Rule | SplitRule | None) -> Aggregation:
        group = self.conf.get("aggregator")
        averages = group is not None and group["_name_"] == "average" and not self.conf["pre_aggregator"]
        return Aggregation(rule, averages, registry.trusted(group) if group else None, self.conf["on_nan"], model_rule)

    def recording(self, recorder: Recorder, checkpoints: CheckpointManager, saved: ModelWriter) -> Recording:
        return Recording(
            recorder=recorder,
            eval_interval=self.conf["eval_interval"],
            checkpoints=checkpoints,
            saved=saved,
            scores_nodes="nodes" in self.conf.get("scores", ()) or scores_held_out(self.conf),
            node_scoring=NodeScoring(
                scores_held_out(self.conf),
                self.conf.get("scored_clients", NODES),
                self.conf.get("fine_tune_steps", 0),
                self.conf.get("fine_tune_lr"),
                "client_models" in self.conf.get("scores", ()),
            ),
            client_state_memory=self.conf.get("client_state_memory", math.inf),
            unit=registry.unit(self.conf),
            eval_at_time=tuple(self.conf.get("eval_at_time") or ()),
            eval_at_bytes=tuple(self.conf.get("eval_at_bytes") or ()),
        )

    def algorithm(self, job: JobParts, records: bool) -> Algorithm:
        algorithm: Algorithm = self.factory("algorithm")(job, records=records, **self.parts)
        if self._own is not None and not records:
            algorithm._check_own_code()
        return algorithm

    @cached_property
    def parts(self) -> dict[str, Any]:
        """Objects of the groups that the algorithm uses, by group; its roles in a process share them."""
        chosen, allow = self.config["conf"], self.config["job"]["allow"]  # `self.conf` hides some of the user's groups
        parts: dict[str, Any] = {
            group: self.topology() if group == "topology" else factory(chosen[group], allow)()
            for group in registry.groups_passed(self.conf["algorithm"])
        }
        attack = self.conf["attack"]
        if "selection" in registry.also_acts_on(attack).values():
            rounds = window(attack.get("start"), attack.get("end"), attack.get("every"))
            parts["selector"] = Forced(parts["selector"], self.byzantine(), attack["forced"], rounds)
        return parts

    def topology(self) -> Topology:
        """Return the graph of the job, which has what its algorithm needs."""
        group, algorithm = self.conf["topology"], self.conf["algorithm"]
        topology = Topology(self.factory("topology"), self.n, self.seed, group.get("weights", METROPOLIS))
        require(topology, algorithm.get("_graph_", ()), algorithm["_name_"])
        return topology


def offered(data: Dataset) -> dict[str, Any]:
    """Return what a function that makes a model is given besides the shape and the classes, if it has parameters."""
    per_token = kind_of(data.targets) == "tokens"
    return {"tokens": data.vocabulary, "per_token": per_token, "causal": data.next_token}
