"""Advice for a misplaced key: the location where it belongs."""

import difflib
from collections.abc import Mapping
from typing import Any

from kuiper import registry
from kuiper.config.choices import Catalogue, is_built_in
from kuiper.results.notes import first_few
from kuiper.spec import kuiper_conf, kuiper_keys, schema, source
from kuiper.spec.schema import GROUPS, VALUES, InvalidSpec

ALIASES = {
    "learning_rate": "lr", "wd": "weight_decay", "bs": "batch_size", "batchsize": "batch_size",
    "workers": "num_workers", "n": "num_workers", "clients": "num_workers",
    "num_clients": "num_workers", "nodes": "num_workers", "num_nodes": "num_workers",
    "num_rounds": "rounds", "num_epochs": "epochs", "num_steps": "steps",
    "max_steps": "steps", "iterations": "steps", "rule": "aggregator", "gar": "aggregator", "aggregation": "aggregator",
    "data": "dataset", "network": "model", "net": "model", "arch": "model", "random_seed": "seed",
    "lr_schedule": "schedule", "scheduler": "schedule", "lr_scheduler": "schedule", "num_malicious": "num_byzantine",
    "fw": "f", "fps": "f_servers", "num_ps": "num_servers", "batch": "batch_size", "num_iter": "steps",
    "acc_freq": "eval_interval", "opt_args": "optimizer", "initial_weights": "init_from", "pretrained": "init_from",
    "workers_num": "num_workers", "byzantine_num": "num_byzantine", "epoch_num": "epochs", "iterations_num": "steps",
    "agg": "aggregator", "boost_agg": "pre_aggregator", "ipm_epsilon": "attack.eps", "nb_steps": "steps",
    "gradient_momentum": "worker_momentum", "gradient_clip": "worker_momentum.clip", "agg_method": "algorithm",
    "agg_period": "algorithm.period", "agg_prob": "algorithm.probability", "elastic_alpha": "algorithm.alpha",
    "weighted_gossip": "algorithm.distance_penalty", "penalty": "algorithm.distance_penalty",
    "momentum_correction": "algorithm.momentum", "no_nesterov": "optimizer.nesterov", "anneal_milestones": "schedule",
    "anneal_factor": "schedule", "comm_backend": "transport", "num_threads": "threads",
    "evaluation_delta": "eval_interval", "num_malicious_nodes": "f", "timeout": "deadline",
    "num_users": "num_workers", "n_clients": "num_workers", "local_ep": "local_epochs", "eval_every": "eval_interval",
    "early_stopping": "patience", "server_lr": "server_optimizer.lr",
}  # fmt: skip
"""Names that other tools use for keys and parameters."""
_PARAMETER_ALIASES = ALIASES | {"step_size": "every", "gamma": "factor", "eta": "lr"}
"""Also the names that mean something else outside of their group."""
ELSEWHERE = {
    "master": "write the host of the server at the top level of the spec: `ps_ip: HOST`",
    "rank": "leave it out: processes get their ranks from the order of ps_ip and worker_ips",
    "bench": "leave it out: `kuiper logs JOB --phases` shows the times of every run",
    "log": "leave it out: metrics.jsonl of every run has the loss of each step",
    "log_interval": "leave it out: metrics.jsonl of every run has the loss of each step",
    "master_loc": "write the host of the server at the top level of the spec: `ps_ip: HOST`",
    "exp_id": "write the name at the top level of the spec: `job_name: NAME`",
    "experiment": "set `dataset` and `model` in job_conf",
    "use_wandb": "write `tracker: wandb` in job_conf",
    "wandb": "write `tracker: wandb` in job_conf",
    "no_gpu": "write `device: cpu` in job_conf",
    "from_checkpoint": "leave it out: `kuiper resume JOB` continues from the latest checkpoint",
    "nb_honest_clients": "write `num_workers` in job_conf, which includes the attackers",
    "fraction_train": "write the number of clients as `algorithm.clients_per_round` in job_conf",
    "fraction_fit": "write the number of clients as `algorithm.clients_per_round` in job_conf",
    "defaults": "write the defaults list at the top level of the spec file",
    "hydra": "leave it out: log_path and launcher take the place of Hydra's own settings",
}
"""Flags and keys of other tools that need more than another name."""
_TABLES = {"limits": schema.LIMITS, "auth": schema.AUTH, "on_failure": schema.ON_FAILURE, "recover": schema.RECOVER}


def for_key(name: str, job_conf: Mapping[str, Any], known: Catalogue, option: bool) -> str:
    """Return the remedy for a key of job_conf that is neither a value nor a group."""
    meaning = ELSEWHERE.get(_as_key(name)) or meaning_of(name, job_conf, known, option)
    return meaning or schema.nearest(name, (*VALUES, *GROUPS), page="docs/spec.md#job_conf")


def _as_key(flag: str) -> str:
    return flag.lstrip("-").replace("-", "_")


def for_top_level(name: str, job_conf: Mapping[str, Any], known: Catalogue) -> str:
    """Return the remedy for an unknown key of the top level."""
    inside = (*VALUES, *GROUPS)
    if _as_key(name) in ELSEWHERE:
        return ELSEWHERE[_as_key(name)]
    if name in kuiper_keys.TOP:
        return kuiper_conf.advice(name)
    if name.split(".")[0] in inside:
        return f"move it into job_conf, indented below it: `{name}: ...`"
    near = difflib.get_close_matches(name.lower(), [*schema.SPEC, *inside], n=1)
    if near and near[0] in schema.SPEC:
        return f"did you mean {near[0]!r}?"
    meaning = meaning_of(name, job_conf, known, option=False)
    if table_of(name):
        return meaning
    if meaning or near:
        return f"in job_conf: {meaning or f'did you mean {near[0]!r}?'}"
    return schema.nearest(name, schema.SPEC, page="docs/spec.md#top-level")


def meaning_of(name: str, job_conf: Mapping[str, Any], known: Catalogue, option: bool) -> str:
    """Return the meaning of a word in a job_conf and the way to write it there; "" for an unknown word.

    Args:
        name: the key, with dots where an option has them.
        option: whether it is from the command line, whose way of writing is then shown.
    """
    first, _, rest = _as_key(name).partition(".")
    if table := table_of(name):
        return f"it belongs to {table}: write " + (
            f"-o {table}.{name}=..." if option else f"`{table}: {{{name}: ...}}` at the top level of the spec"
        )
    for group in (*GROUPS, "pre_aggregator"):
        if first in known.files[group] and (rest or not difflib.get_close_matches(first, VALUES, n=1, cutoff=0.8)):
            parameter = rest or ("..." if isinstance(job_conf.get(name), dict) else "")
            return f"{first} is a choice of {group}: write {_written(group, first, parameter, option, taken=False)}"
    for word in filter(None, (ALIASES.get(first), first)):
        if owners := _owners(word, job_conf, known):
            choices = {group: [choice for owner, choice, _ in owners if owner == group] for group, _, _ in owners}
            whose = ", of ".join(f"{group} {first_few(each, 6)}" for group, each in choices.items())
            group, choice, taken = owners[0]
            return f"{word} is a parameter of {whose}: write {_written(group, choice, word, option, taken)}"
        if word != first:
            return f"did you mean {word!r}?"
    if advice := kuiper_conf.advice(name):
        return advice
    parameters = [one for group, choice in chosen(job_conf, known).items() for one in _parameters(group, choice, known)]
    keys = difflib.get_close_matches(first.lower(), (*VALUES, *GROUPS), n=1)
    close = difflib.get_close_matches(first.lower(), [*keys, *parameters], n=1, cutoff=0.7)
    if close and close != keys:
        return meaning_of(close[0], job_conf, known, option)
    return ""


def table_of(name: str) -> str:
    """The mapping at the top level of a spec that has this key, "" for none."""
    return next((table for table, keys in _TABLES.items() if name in keys), "")


def for_parameter(
    group: str, choice: str, name: str, job_conf: Mapping[str, Any], known: Catalogue, option: bool
) -> str:
    """Return the remedy for a parameter that a choice of a group does not have."""
    first, _, rest = name.partition(".")
    own = _parameters(group, choice, known)
    if first == choice and (rest in own or not rest):
        return f"leave out the choice: write {_written(group, choice, rest or next(iter(own), ''), option)}"
    if first in known.files[group]:
        return f"{first} is another choice of {group}: write {_written(group, first, rest, option, taken=False)}"
    if first in own and rest.isdecimal():
        return f"{first} has no item {rest}, counted from 0: set {group}.{first} as a whole"
    if _PARAMETER_ALIASES.get(first) in own:
        return f"did you mean {_PARAMETER_ALIASES[first]!r}?"
    numbered = [one for one in own if f"{one.rstrip('12')}s" == first]  # PyTorch's `betas` are beta1 and beta2
    if close := numbered or difflib.get_close_matches(first.lower(), own, n=1):
        return f"did you mean {' and '.join(map(repr, close))}?"
    if first in VALUES or first in GROUPS:
        return f"{first} is a key of job_conf itself: write " + (
            f"-o {name}=..." if option else f"`{first}: ...` beside {group}"
        )
    word = ALIASES.get(first, first)
    owners = _owners(word, job_conf, known)
    siblings = [other for other in known.files[group] if word in _parameters(group, other, known)]
    is_chosen_elsewhere = any(taken for _, _, taken in owners) and choice != known.defaults.get(group)
    if siblings and choice not in siblings and not is_chosen_elsewhere:
        example = _written(group, siblings[0], word, option, taken=False)
        known_here = f"{schema.nearest(name, own)}; " if own else ""
        return f"{known_here}{word} is a parameter of {group} {first_few(siblings, 6)}: write {example}"
    for owner, other, taken in owners:
        if owner != group and taken:
            return f"it is a parameter of {owner} {other}: write {_written(owner, other, word, option, taken)}"
    return schema.nearest(name, own)


def chosen(job_conf: Mapping[str, Any], known: Catalogue) -> dict[str, str]:
    """The choice of each group, that of a job or the default, as far as it can be told."""
    found = dict(known.defaults)
    for group in GROUPS:
        value = job_conf.get(group)
        if isinstance(value, dict) and len(value) == 1:
            value = next(iter(value))
        if isinstance(value, str) and value in known.files[group]:
            found[group] = value
    return {group: name for group, name in found.items() if name in known.files[group]}


def _owners(name: str, job_conf: Mapping[str, Any], known: Catalogue) -> list[tuple[str, str, bool]]:
    """Group, choice and whether it is made, of all that have the parameter: of choices that are made, else of any."""
    made = [
        (group, choice, True)
        for group, choice in chosen(job_conf, known).items()
        if name in _parameters(group, choice, known)
    ]
    return made or [
        (group, choice, False)
        for group, files in known.files.items()
        for choice in files
        if name in _parameters(group, choice, known)
    ]


def _parameters(group: str, choice: str, known: Catalogue) -> list[str]:
    """Of a choice, as its file has them."""
    try:
        built_in = is_built_in(group, choice, known.folder)
        data = registry.table(group)[choice] if built_in else source.load(known.files[group][choice]).data
    except InvalidSpec:
        return []
    return [name for name in data if not name.startswith("_")] if isinstance(data, dict) else []


def _written(group: str, choice: str, parameter: str, option: bool, taken: bool = True) -> str:
    """Return a choice, or a parameter of it, as it is written in a spec or on the command line.

    Args:
        taken: whether the choice is made already.
    """
    if parameter == "...":
        inner = f"{{{choice}: {{...}}}}"
    else:
        inner = f"{{{choice}: {{{parameter}: ...}}}}" if parameter else choice
    if group == "pre_aggregator":
        inner = f"[{inner}]"
    if option and parameter and taken and group != "pre_aggregator":
        return f"-o {group}.{parameter}=..."
    if option:
        return f"-o {group}={inner}" if inner == choice else f"-o '{group}={inner}'"
    return f"`{group}: {inner}`"
