"""All checks of the values of a job together, each where its keys passed the checks of their own."""

from typing import Any

from kuiper.boundary.functions import FUNCTIONS, STEPS
from kuiper.config import sizes
from kuiper.config.bounds import (
    attackers,
    client_data,
    collective,
    compressor,
    ending,
    exchanges,
    families,
    fragments,
    label_noise,
    memory,
    metrics,
    own_server,
    own_step,
    peer_rounds,
    personal,
    poisoning,
    privacy,
    processes,
    rule,
    run,
    schedule,
    servers,
    topology,
)
from kuiper.config.pretrained import check_pretrained
from kuiper.registry import SERVERS
from kuiper.spec.job import Spec
from kuiper.spec.problems import Report
from kuiper.spec.schema import LENGTHS

COUNTS = {"num_workers", "num_byzantine", "f"}
SPLIT = {"partition", "partition_among", "byzantine_data", "validation"}
CLIENT_SETS = {"client_holdout", "client_test"}
FINE_TUNING = {"fine_tune_steps", "fine_tune_lr"}
WATCHING = {"stop_at", "patience", "schedule"}
METRICS = {"task", "metrics", "primary_metric", "scores"}


def cross_check(conf: dict[str, Any], good: set[str], spec: Spec, simulate: bool, report: Report) -> None:
    """Report values that do not fit together; skip a check that needs a key that is not `good`.

    Args:
        conf: values and groups, resolved but for f, quorum, engine and clock.
        good: keys of `conf` that passed the checks of their own.
    """
    families.check(conf, good, report)
    for needed, check in (
        ({"algorithm", *LENGTHS}, run.length),
        ({"algorithm", "schedule"}, schedule.check_unit),
        (COUNTS, attackers.counts),
        ({"num_workers", "num_byzantine", "byzantine"}, attackers.byzantine),
        ({"algorithm", "byzantine_timing"}, attackers.timing),
        ({"algorithm", "attack", "num_byzantine", "num_workers"}, attackers.attack),
        ({"algorithm", "attack", "server_attack", "local_update"}, attackers.arguments),
        ({*COUNTS, "algorithm", "aggregator", "pre_aggregator", "attack"}, attackers.own_batches),
        ({"algorithm", "num_workers"}, run.cohort),
        ({"algorithm", "aggregator", "pre_aggregator"}, rule.trust_conflict),
        ({"algorithm", "aggregator", "pre_aggregator", "attack"}, rule.context),
        ({"algorithm", "aggregator", "pre_aggregator", "num_servers"}, rule.model_rule),
        ({"aggregator", "pre_aggregator", "dataset", "validation"}, rule.root_samples),
        ({*COUNTS, "algorithm", "aggregator", "quorum", "deadline", "byzantine", "seed", "attack"}, rule.trusted_row),
        ({*COUNTS, "quorum", "deadline", "algorithm", "aggregator", "pre_aggregator", "attack"}, rule.needed_rows),
        ({"clock", "algorithm", "transport", "num_servers"}, run.clock),
        ({"pool", "device"}, processes.pool),
        ({"device"}, processes.device),
        ({"ports"}, processes.ports),
        ({"num_workers"}, processes.processes),
        ({"algorithm", "num_servers"}, processes.servers),
        ({"algorithm", *SERVERS}, servers.counts),
        ({"algorithm", "num_workers", *SERVERS}, servers.byzantine),
        ({"algorithm", *SERVERS}, servers.attack),
        ({"algorithm", "aggregator", "pre_aggregator", *SERVERS}, servers.rule),
        ({"transport", "algorithm", "attack", "quorum", "deadline", "security"}, collective.collective),
        ({"compressor", "algorithm", "row_dtype", "transport", "attack", "num_byzantine"}, compressor.compressor),
        ({"compression_cost", "compressor"}, compressor.cost),
        ({"algorithm", "num_servers"}, run.retry),
        ({*COUNTS, "algorithm", "topology", "seed"}, topology.graph),
        ({"algorithm", "deadline", "clock", "num_workers"}, run.late_messages),
        ({"algorithm", "buffers"}, run.buffers),
        ({"algorithm", "steps", "checkpoint_interval"}, fragments.timetable),
        ({"init_from"}, run.weights),
        ({"scores", "task"}, run.scores),
        ({"optimizer"}, run.partners),
        ({"algorithm", "optimizer"}, run.momentum),
        ({"model", "dataset"}, check_pretrained),
        ({"attack", "num_byzantine"}, poisoning.trigger),
        ({"attack", "algorithm", "steps", "rounds"}, poisoning.window),
        (
            {"attack", "algorithm", "optimizer", "clip_grad_norm", "num_workers", "num_byzantine", "byzantine_timing"},
            poisoning.effects,
        ),
        ({"dataset", "validation"}, sizes.validation),
        ({"dataset", "validation", "partition", "num_workers"}, sizes.nodes),
        ({"dataset", "model", "task"}, sizes.inputs),
        ({"dataset", "model"}, sizes.images),
        ({"dataset", "validation", "partition", "num_workers", "model", "batch_size"}, sizes.batch_norm),
        ({"model", "engine", "grad_accumulation"}, sizes.engine),
        ({"task", "dataset", "partition", "attack"}, sizes.task),
        ({"task", "loss"}, sizes.task_loss),
        ({"task", "model", "loss"}, sizes.loss),
        ({"model", "dataset", "algorithm", "num_workers"}, memory.model),
        ({"dataset", "batch_size"}, memory.data),
        ({"algorithm", "aggregator", "pre_aggregator", *COUNTS, "quorum", "attack"}, memory.pairs),
        ({"label_noise", "num_workers", "task"}, label_noise.check),
        (CLIENT_SETS, personal.client_test),
        ({"algorithm", "partition", *CLIENT_SETS, *FINE_TUNING, "allow_different_data"}, personal.held_out),
        ({"algorithm", "buffers", "scores", "save_model", "eval_at_time", "eval_at_bytes"}, personal.own_models),
        (
            {"client_dataset", "client_test", "buffers", "scores", "allow_different_data", *SPLIT},
            client_data.central_data,
        ),
        ({"client_dataset", "aggregator", "pre_aggregator"}, client_data.root_data),
        ({"algorithm", "local_update", "server_update", "server_message"}, own_step.subclass),
        ({*STEPS, "engine", "loss"}, own_step.either),
        ({"local_update", "algorithm", "attack", "optimizer", "schedule", "grad_accumulation"}, own_step.local_update),
        ({*FUNCTIONS, "metrics", "algorithm", "attack", "scores", "dataset", "partition"}, own_server.check),
        ({"algorithm", *exchanges.TAKERS}, exchanges.check),
        ({"algorithm", "schedule", "peer_update"}, peer_rounds.check),
        ({"metrics"}, metrics.entries),
        ({"primary_metric", "metrics", "evaluate", "task"}, metrics.primary),
        ({"predictions"}, metrics.predictions),
        ({"task", "loss"}, metrics.binary_loss),
        ({*WATCHING, *METRICS, "algorithm", "dataset", "partition", "validation", "num_byzantine"}, ending.check),
    ):
        if needed <= good:
            check(conf, spec, simulate, report)
    privacy.check(conf, good, report)
