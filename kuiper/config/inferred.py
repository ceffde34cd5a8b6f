"""The settings that kuiper infers from other keys, each with its value and reason. Imports no torch.

Composition takes its defaults from here. `settings` returns what a composed job uses: `check` shows that, and a run
records it outside its identity.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kuiper import registry
from kuiper.boundary.functions import STEPS
from kuiper.compat.keys import with_defaults
from kuiper.config import inline, sizes, targets
from kuiper.config.bounds import attack_share, metrics
from kuiper.config.bounds.peer_rounds import round_key
from kuiper.config.scoring import expected_plan
from kuiper.registry import Conf
from kuiper.results.scoring_plan import DECLARED, EVALUATED, FINE_TUNED, PRIVATE, SENT, ScoringPlan
from kuiper.results.settings import Setting, Settings

_OWN_MODEL_KEYS = {PRIVATE: "algorithm", FINE_TUNED: "fine_tune_steps", EVALUATED: "evaluate", SENT: "server_message"}
_OWN_MODEL_KEYS[DECLARED] = "personal_model"


@dataclass(frozen=True)
class Facts:
    """Properties of a job's code and data. None means that only building the job can tell.

    Attributes:
        takes_samples: True if the aggregator takes that argument.
        reads_statistics: the key of a function that called a BatchNorm layer in eval mode under `reestimate`, or "".
    """

    has_batch_norm: bool | None
    has_unequal_clients: bool | None
    takes_samples: bool
    scoring: ScoringPlan
    reads_statistics: str = ""


def read_facts(config: Conf) -> Facts:
    """Return the facts that a resolved configuration and the signatures of the user's functions show."""
    conf, folder = with_defaults(config["conf"]), Path(config["job"]["spec_folder"])
    rules = registry.parts([], conf["aggregator"]) if "aggregator" in conf else []
    return Facts(
        has_batch_norm=sizes.has_batch_norm(conf["model"]),
        has_unequal_clients=_has_unequal_clients(conf),
        takes_samples=any("samples" in targets.unset_parameters(each, folder) for each in rules),
        scoring=expected_plan(conf, folder),
    )


def settings(config: Conf, facts: Facts | None = None) -> Settings:
    """Return the inferred settings of a resolved configuration, given the facts of its build if there was one."""
    conf, facts = with_defaults(config["conf"]), facts or read_facts(config)
    found = [
        _buffers(conf, facts),
        _order(conf),
        _weighting(conf, facts),
        _task(conf),
        _primary_metric(conf, facts.scoring),
        _timing({**config, "conf": conf}),
    ]
    return {each.key: each for each in found if each}


def default_task(conf: Conf, of_dataset: str | None, otherwise: str, is_built_in: bool) -> Setting:
    """Return the default of `task` for a written or resolved job_conf, whose dataset may be built in."""
    keeps_task = is_built_in and not (conf.get("client_dataset") or conf.get("evaluate"))
    if inline.has_no_task(conf) and not keeps_task:
        cause = "train_step" if conf.get("train_step") else "local_update"
        return Setting("task", "custom", "your functions give all scores unless the spec names a task", cause)
    if not of_dataset and (of_loss := metrics.default_task(conf, "")):
        return Setting("task", of_loss, "the loss is a binary cross entropy")
    return Setting("task", of_dataset or otherwise)


def default_engine(conf: Conf) -> str:
    """Return the engine that `engine: auto` stands for."""
    needs_one_node = any(conf[key] for key in STEPS) or conf["grad_accumulation"] > 1
    # With this loss, the sequential engine has a faster way than the batched one to compute many nodes together.
    is_stacked = conf["model"].get("_name_") == "softmax" and conf["loss"] == "cross_entropy"
    return "sequential" if needs_one_node or is_stacked else str(conf["model"].get("_engine_", "sequential"))


def averages(conf: Conf) -> bool:
    """Return True if updates are combined by the plain mean, the only built-in aggregator that weights them."""
    return conf.get("aggregator", {}).get("_name_") == "average" and not conf["pre_aggregator"]


def _buffers(conf: Conf, facts: Facts) -> Setting:
    if facts.reads_statistics:
        return Setting("buffers", "aggregate", "it runs a BatchNorm layer in eval mode", facts.reads_statistics)
    return Setting("buffers", conf["buffers"], matters=facts.has_batch_norm)


def _order(conf: Conf) -> Setting | None:
    key, algorithm = "algorithm.order", conf["algorithm"]
    if (value := algorithm.get("order")) not in ("combine_then_adapt", "adapt_then_combine"):
        return None
    rounds = round_key(algorithm)
    cause = "peer_update" if conf["peer_update"] else rounds and f"algorithm.{rounds}"
    if cause and value == "combine_then_adapt":
        return Setting(key, "adapt_then_combine", f"with {cause}, a peer trains before it mixes", cause)
    return Setting(key, value)


def _weighting(conf: Conf, facts: Facts) -> Setting | None:
    key, value, matters = "algorithm.weighting", conf["algorithm"].get("weighting"), facts.has_unequal_clients
    if facts.takes_samples and value != "samples":
        return Setting(
            key, "uniform", "the algorithm weights all nodes equally, so `samples` holds no counts", "", matters
        )
    if value not in ("samples", "uniform") or "aggregator" not in conf:
        return None
    if value == "uniform" or averages(conf) or facts.takes_samples:
        return Setting(key, value, matters=matters)
    rule, pres = conf["aggregator"], conf["pre_aggregator"]
    if rule["_name_"] == "average":
        reason = "`average` ignores sample counts behind a pre-aggregator"
        return Setting(key, "uniform", reason, "pre_aggregator", matters, all(map(_is_built_in, pres)))
    if _is_built_in(rule):
        return Setting(key, "uniform", "robust aggregators ignore sample counts", "aggregator", matters, True)
    reason = "an aggregator gets the clients' weights only through an argument `samples`"
    return Setting(key, "uniform", reason, "aggregator", matters)


def _task(conf: Conf) -> Setting | None:
    if "task" not in conf:  # a run of 0.1.0
        return None
    value = conf["task"]["_name_"]
    default = default_task(conf, None, value, _is_built_in(conf["dataset"]))
    return default if default.value == value else Setting("task", value)


def _primary_metric(conf: Conf, plan: ScoringPlan) -> Setting | None:
    """Return the primary metric of a job whose clients have their own test sets, and whose spec names none."""
    key = "primary_metric"
    if conf.get(key) or not conf["partition"].get("_by_client_"):
        return None
    if not plan.client_mean:
        return Setting(key, "the score of the global model")
    cause = _OWN_MODEL_KEYS.get(plan.own_models, "")
    return Setting(key, plan.client_mean, "each client's own model is scored", cause)


def _timing(config: Conf) -> Setting | None:
    key, conf = "byzantine_timing", config["conf"]
    if not conf["num_byzantine"]:
        return None
    matters = attack_share.depends_on_timing(config)
    if written := conf.get(key):
        return Setting(key, written, "as written", matters=matters)
    if registry.default_timing(registry.acts_on(conf["attack"])) == "first":
        return Setting(key, "first", "forged messages arrive before all honest ones", matters=matters)
    return Setting(key, "device", "attackers that only change their data train like other nodes", "attack", matters)


def _has_unequal_clients(conf: Conf) -> bool | None:
    partition = conf["partition"]
    if sizes.has_client_datasets(conf) or not _is_built_in(partition) or sizes.may_go_by_client(conf):
        return None
    return not (
        partition.get("_even_") or partition.get("exponent") == 0 or partition.get("sizes") in ("equal", "grouped")
    )


def _is_built_in(choice: Mapping[str, Any]) -> bool:
    return str(choice["_target_"]).startswith("kuiper.")
