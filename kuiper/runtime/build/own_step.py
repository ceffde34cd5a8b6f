"""Build the user's training step and the inputs of its trial, and report what the trial has shown."""

import logging
import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np
import torch

from kuiper import random, registry
from kuiper._base.score.names import NUMBERS
from kuiper._base.user_code import trial_calls
from kuiper.boundary.calling import UserFunction
from kuiper.boundary.functions import EXCHANGING, LOCAL_UPDATE, ON_NODES, TRAIN_STEP
from kuiper.compat.keys import with_defaults
from kuiper.config.bounds.peer_rounds import round_key
from kuiper.data import Dataset
from kuiper.data.masking import hide
from kuiper.data.silos import ClientData
from kuiper.data.source import Batch, cloned, to_device
from kuiper.errors import SpecError
from kuiper.learner import FlatModel
from kuiper.learner.module.probe import eager
from kuiper.learner.user_code.calls import NodeCalls
from kuiper.learner.user_code.operations import compute_factor, plain_operations
from kuiper.learner.user_code.steps import UserStep, UserUpdate, autocast
from kuiper.learner.user_code.work import TRAINED_SAMPLES
from kuiper.results.corrections.work_rule import WORK_RULE
from kuiper.results.notes import first_few
from kuiper.runtime.build import inferred
from kuiper.runtime.build.torch_objects import own_function, plain_optimizers
from kuiper.spec.job_conf import JobConf
from kuiper.tasks import ready_steps

log = logging.getLogger(__name__)

DEFAULT_LOCAL_STEPS = 20
"""The length of a trial call for a federated algorithm that declares no `local_steps`."""


def user_step(conf: Mapping[str, Any], allow: Sequence[str], calls: NodeCalls) -> UserStep | None:
    """Return the `train_step` or `local_update` of a job's configuration; None if it has neither."""
    key = LOCAL_UPDATE if conf.get(LOCAL_UPDATE) else TRAIN_STEP
    if not (given := conf.get(key)):
        return None
    target = partial(getattr(ready_steps, given)) if isinstance(given, str) else own_function(key, conf, allow)
    function = calls.functions[key] = node_function(key, target, conf)
    calls.messages.exchanges = registry.exchanges(conf)
    first_round_only = bool(conf["server_message"] and "received" in function.takes) or calls.messages.exchanges > 1
    arguments = function, calls, getattr(torch, conf["precision"]), first_round_only
    if key == TRAIN_STEP:
        return UserStep(*arguments, discards_quietly=given == "lightning")  # A Trainer discards them too.

    def make_optimizer(module: torch.nn.Module) -> torch.optim.Optimizer:
        return plain_optimizers(conf["optimizer"], allow, module)[0]

    step = UserUpdate(*arguments, make_optimizer=make_optimizer, max_norm=conf["clip_grad_norm"])
    step.keep_optimizer(not registry.is_federated(conf))
    return step


def node_function(key: str, target: partial[Any], conf: Mapping[str, Any]) -> UserFunction:
    """Return a function of `ON_NODES`. In a job without messages, `received` and `upload` keep their defaults."""
    signature = ON_NODES[key]
    with_messages = signature.with_messages if any(conf[each] for each in EXCHANGING) else ()
    offered = (*signature.offered, *with_messages)
    remedy = "keep a node's values in the `state` of train_step or local_update"
    names, passed = signature.if_placeholder, len(signature.positional)
    function = UserFunction(key, target, offered, conf["seed"], if_placeholder=names, passed=passed, shared=remedy)
    function.takes |= function.required_after(passed).intersection(signature.with_messages)
    return function


def mixed_batch(data: Dataset, size: int) -> Batch:
    """Return a batch with several classes, as a loss on pairs of samples needs. It is the same in every process.

    The first samples of a dataset often have one class. Where clients keep their data, the server has no sample at all,
    so the batch is synthetic and holds each of some classes twice.
    """
    if not isinstance(data, ClientData):
        batch = data.train.take(np.resize(random.chosen(0, "trial batch", len(data.train), size), size))
        return hide(*batch, data.masked, data.vocabulary, 0, 0, 0) if data.masked else batch
    inputs, targets = data._first_batch(size)
    if data.train.labels is not None and torch.is_tensor(targets) and targets.shape == (size,):
        targets = (torch.arange(size) % min(data.classes, max(2, size // 2))).to(targets.dtype)
    return inputs, targets


def trial_decides_cohort(config: Mapping[str, Any], step: UserStep | None) -> bool:
    """Return True if the work or the upload of a trial call may decide whose updates count.

    A server that does not wait for all clients chooses among them by estimates, which begin with these values.
    """
    conf = with_defaults(config["conf"])
    algorithm = conf["algorithm"]
    measures_work = isinstance(step, UserUpdate) and WORK_RULE in config["job"]
    if not (step and (measures_work or "upload" in step.facts.takes) and registry.has_server(algorithm)):
        return False
    asks_more = registry.overcommit(conf) > 1 and algorithm.get("clients_per_round") != conf["num_workers"]
    is_asynchronous = algorithm.get("asynchronous") or "concurrency" in algorithm
    may_go_offline = conf.get("availability", {}).get("_name_", "always") != "always"
    is_unknown = not algorithm["_target_"].startswith("kuiper.")
    return bool(asks_more or conf["quorum"] or conf["deadline"] or is_asynchronous or may_go_offline or is_unknown)


def batches_per_call(conf: Mapping[str, Any], data: Dataset, most: int) -> int:
    """Return the number of batches that a `local_update` gets in a trial call.

    With `local_epochs`, it is that of a client with an equal share of the samples, or with `most` if that is less.
    """
    algorithm = conf["algorithm"]
    if epochs := algorithm.get("local_epochs"):
        samples = min(most, len(data.train) * (1 - conf["client_holdout"]) / conf["num_workers"])
        return max(1, math.ceil(round(max(epochs, epochs * samples / conf["batch_size"]), 9)))
    if registry.is_federated(conf) or round_key(algorithm):
        return int(algorithm.get("local_steps", DEFAULT_LOCAL_STEPS))
    return int(min(algorithm.get("local_steps") or 1, conf["steps"] or math.inf))


def set_compute_factor(step: UserStep, model: FlatModel, example: Batch) -> None:
    """Compare the operations of the trial with those of a plain step. No trial reaches a round's later exchanges."""
    device = model.theta.device
    with trial_calls(), eager(), autocast(device, model.precision):
        plain = plain_operations(model.module, cloned(to_device(example[0], device)))
    factor = None if model.messages.exchanges > 1 else compute_factor(step.operations, plain)
    step.facts = replace(step.facts, compute_factor=factor)


def report_findings(model: FlatModel, values: JobConf) -> None:
    """Tell the user where the function's behaviour in the trial step changes what a setting does.

    Raises:
        SpecError: the function cannot fine-tune, and the job has no loss to do it with.
    """
    own = model.step.facts
    sent = {name: each.numel() for name, each in model.statistics.items() if isinstance(each, torch.nn.Parameter)}
    if sent and values.buffers != "local":
        inferred.log.info(
            "model: the job changes the frozen parameters %s, so they are sent like running buffers, with any "
            "privacy noise; this adds %d bytes to an uncompressed model",
            *(first_few(list(sent)), 4 * sum(sent.values())),
        )
    if own.reads_statistics:
        log.warning(
            "buffers: %s calls the BatchNorm layer %s in eval mode, which reads its running statistics, so this job "
            "aggregates them instead of re-estimating them; write `buffers: aggregate` to confirm that",
            *("server_message" if model.messages.read_statistics else own.key, own.reads_statistics),
        )
    has_own_loader = own.work and own.work.samples and NUMBERS + TRAINED_SAMPLES not in own.numbers
    if values.fine_tune_steps > 1 and has_own_loader and own.can_fine_tune:
        log.warning(
            "fine_tune_steps: sets only the length of `batches`, and local_update trains on `local_data`, so "
            "fine-tuning is one call of it; write `fine_tune_steps: 1` to confirm that, or fine-tune in an "
            "`evaluate` that takes `local_data`"
        )
    if not own.can_fine_tune:
        reason = f"is {values.fine_tune_steps}, and local_update does not train on so few batches"
        if not values.loss:
            raise SpecError(
                reason, "raise it, or name a `task`, whose loss is then used for plain steps", key="fine_tune_steps"
            )
        log.warning(
            "fine_tune_steps: %s, so fine-tuning takes plain steps on the task's loss; raise it to use your function",
            reason,
        )
