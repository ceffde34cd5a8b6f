"""The description of a training job that `check` prints."""

import math
from collections.abc import Iterator, Sequence
from functools import cache
from pathlib import Path
from typing import Any

from kuiper import registry
from kuiper._base.score import ACCURACY, Score
from kuiper._base.score.names import label_of
from kuiper.compat.keys import with_defaults
from kuiper.config import attacked, inferred, sizes
from kuiper.config.bounds import privacy, schedule
from kuiper.config.bounds.ending import conditions
from kuiper.config.bounds.metrics import primary_name
from kuiper.config.bounds.own_step import has_own_optimizer
from kuiper.config.bounds.rows import arrival, expected
from kuiper.config.bounds.topology import neighbourhood_f
from kuiper.config.local_work import work_text
from kuiper.config.scoring import NO_TEST_SET, expected_plan
from kuiper.config.sizes import has_client_datasets
from kuiper.config.unused import switched_off
from kuiper.results.degraded import nodes_text
from kuiper.results.settings import Settings
from kuiper.spec.schema import FOLDERS, LENGTHS

_SETTINGS = {
    "algorithm.order": "order",
    "algorithm.weighting": "weighting",
    "byzantine_timing": "timing",
}
"""The labels of the inferred settings that have a row of their own in the summary."""
_OFF: tuple[Any, ...] = (0, [], "none")  # 0 equals False


def summary_rows(
    config: dict[str, Any],
    settings: Settings | None = None,
    shape: Sequence[int] | None = None,
    score: str | None = None,
) -> list[tuple[str, str]]:
    """Return the labels and texts that describe a resolved configuration."""

    conf, job = config["conf"], config["job"]
    settings = settings or inferred.settings(config)
    algorithm = dict(conf["algorithm"])
    algorithm |= {name: used.value for name in algorithm if (used := settings.get(f"algorithm.{name}"))}
    algorithm |= dict.fromkeys(switched_off("algorithm", algorithm))
    n = conf["num_workers"]
    workers = f"{n} workers" if registry.has_server(algorithm) else f"{n} workers without a server"
    values = with_defaults(conf)
    trained_by = values["local_update"] or values["train_step"] or conf["loss"]
    rows = [
        ("algorithm", f"{_call(algorithm)}, {workers}"),
        *_robustness_rows(conf),
        *_attack_rows(config),
        ("data", f"{_data(conf)}, batch {conf['batch_size']}"),
        ("task", str(task) if (task := settings["task"]).cause else _call(conf["task"])),
        ("model", f"{_call(conf['model'])}, {_call(trained_by)}, {conf['engine']} engine{_network_note(conf, shape)}"),
        ("optimizer", _optimizer(conf, Path(job["spec_folder"]))),
        *schedule.summary_rows(conf),
        ("score", score or _expected_score(values, Path(job["spec_folder"]))),
        *_sampled_clients(values, Path(job["spec_folder"])),
    ]
    explained = {label: settings[key] for key, label in _SETTINGS.items() if key in settings}
    rows += [(label, str(each)) for label, each in explained.items() if each.reason and each.matters is not False]
    momentum = conf.get("worker_momentum")
    if momentum and momentum["_name_"] != "none":
        rows.append(("momentum", f"{_call(momentum)} at the workers"))
    if budget := privacy.budget(conf):
        rows.append(("privacy", privacy.budget_text(budget)))
    elif privacy.noise_source(conf):
        rows.append(("privacy", _call(conf["local_dp"])))
    if values["server_select"]:
        rows.append(("clients", f"selected by {_call(values['server_select'])}"))
    elif "selector" in conf:
        sampled = budget and f"each sampled with probability {budget['rate']:.4g}"
        rows.append(("clients", sampled or f"selected by {_call(conf['selector'])}{_overcommit(conf, n)}"))
    if "server_optimizer" in conf:
        rows.append(("server", f"optimizer {_call(conf['server_optimizer'])}"))
    rows += [(name, _call(values[f"server_{name}"])) for name in ("message", "update") if values[f"server_{name}"]]
    length = next(key for key in LENGTHS if conf[key] is not None)
    every = f"evaluated every {conf['eval_interval']} {registry.unit(conf)}s"
    rows.append(("length", f"{conf[length]:g} {length}, {every}, seed {conf['seed']}"))
    rows += [("stops at", condition) for condition in conditions(values)]
    return [*rows, *_execution_rows(config)]


def _data(conf: dict[str, Any]) -> str:

    if not has_client_datasets(conf):
        tests = f", {chosen} test sets" if (chosen := with_defaults(conf)["client_test"]) else ""
        return f"{_call(conf['dataset'])}, {_call(conf['partition'])}{tests}"
    test = "" if conf["dataset"]["_target_"] == NO_TEST_SET else f", test set of {_call(conf['dataset'])}"
    return f"{_call(conf['client_dataset'])} at each client{test}"


def _network_note(conf: dict[str, Any], shape: Sequence[int] | None) -> str:
    """Return a remark if torchvision's ResNet gets small images, for which papers use another network of that name."""

    model, sides = conf["model"], shape or sizes.shape(conf["dataset"]) or ()
    name = model.get("name", model["_target_"].rpartition(".")[2])
    is_small = len(sides) == 3 and all(isinstance(side, int) and side <= 64 for side in sides[1:])
    if is_small and "torchvision" in model["_target_"] and name in ("resnet18", "resnet34"):
        return "; this is the ImageNet network (7x7 stem, max-pooling), and papers on small images use cifar_resnet"
    return ""


def _expected_score(conf: dict[str, Any], folder: Path) -> str:
    """Describe the scoring plan of a job that has not been built."""

    plan, name = expected_plan(conf, folder), primary_name(conf)
    text = plan.describe(ACCURACY if name == ACCURACY.name else Score(name, label_of(name)))
    may_have_test_sets = plan.own_models and conf["partition"].get("_as_given_")
    expects_test_sets = (plan.client_mean or may_have_test_sets) and not plan.is_required
    is_open = expects_test_sets or not conf["algorithm"]["_target_"].startswith("kuiper.")
    return f"{text} (expected; --build confirms it)" if is_open else text


def _sampled_clients(conf: dict[str, Any], folder: Path) -> list[tuple[str, str]]:
    """Return a row of the summary if the scores per client cover only some of the clients."""

    scored, total = conf["scored_clients"], conf["num_workers"]
    if scored >= total or not expected_plan(conf, folder).scores_clients:
        return []
    return [("scored", f"at most {scored} random nodes of {total}; `scored_clients` sets that number")]


def _optimizer(conf: dict[str, Any], folder: Path) -> str:

    text = f"{_call(conf['optimizer'])}, schedule {_call(conf['schedule'])}"
    return f"{text}; not passed to {conf['local_update']['_target_']}" if has_own_optimizer(conf, folder) else text


def _robustness_rows(conf: dict[str, Any]) -> Iterator[tuple[str, str]]:

    f = neighbourhood_f(conf)
    if rule := conf.get("aggregator"):
        arriving, pres = arrival(conf), conf["pre_aggregator"]
        f = expected(conf, f, arriving.rows)
        text = f"{' + '.join(map(_call, [*pres, rule]))}, f = {f}"
        if pres or rule.get("_name_") != "average":
            text += f", needs {registry.min_rows_of_chain(pres, rule, f)} inputs, gets {arriving.rows} ({arriving.why})"
        yield "aggregator", text
    if attackers := conf["num_byzantine"]:
        yield "byzantine", f"{attackers} of {conf['num_workers']}, attack {_call(conf['attack'])}"
    elif f:
        yield "byzantine", "none"


def _execution_rows(config: dict[str, Any]) -> Iterator[tuple[str, str]]:
    conf, job = config["conf"], config["job"]
    if recover := job.get("recover"):
        every = recover.get("automatic", recover["every"])
        timed = f"checkpoints at most every {every:g} s, " if every else ""
        yield "recovery", f"{timed}{recover['attempts']} attempts in a row"
    clock = f"{conf['clock']} clock"
    if conf["clock"] == "virtual":
        clock += "".join(f", {group} {_call(conf[group])}" for group in ("devices", "availability") if group in conf)
    if job["mode"] == "simulate":
        yield "runs", f"as a simulation, {clock}"
        if (device := config["processes"][0]["device"]) != "auto":
            yield "device", device
    else:
        security = "TLS" if conf["security"] == "tls" else "no TLS"
        yield "runs", f"over {conf['transport']}, {security}, {clock}"
        for process in config["processes"]:
            nodes = f", {nodes_text(process['nodes'])}" if process["nodes"] else ""
            yield process["name"], f"{process['host']} {process['device']}{nodes}"


def _attack_rows(config: dict[str, Any]) -> list[tuple[str, str]]:
    """Return what the attacks change."""
    conf = config["conf"]
    targets = [(conf["attack"], attacked.target(conf))] if conf["num_byzantine"] else []
    if at_servers := conf.get("server_attack"):
        targets.append((at_servers, attacked.server_target(at_servers)))
    return [("attack", f"{attack['_name_']} {text}") for attack, text in targets if text]


def _overcommit(conf: dict[str, Any], clients: int) -> str:
    """Return a remark if a round selects more clients than it aggregates."""
    cohort = conf["algorithm"].get("clients_per_round", clients)
    selected = min(clients, math.ceil(round(cohort * registry.overcommit(conf), 9)))
    if selected <= cohort:
        return ""
    return f": {selected} per round, and the first {cohort} to finish count"


def compared_settings(config: dict[str, Any]) -> dict[str, str]:
    """Return the values that a job uses, by dotted key."""

    found = {"local work": work_text(config["conf"])}
    for key, value in with_defaults(config["conf"]).items():
        choice = value if isinstance(value, dict) and "_name_" in value else {}
        found[key] = choice.get("_name_") or _call("none" if value is None else value)
        found |= {f"{key}.{name}": _call(each) for name, each in choice.items() if not name.startswith("_")}
    settings = inferred.settings(config)
    found |= {key: each.value for key, each in settings.items()}
    omitted = ["engine", *(key for key, each in settings.items() if each.matters is False)]
    return {
        key: text
        for key, text in found.items()
        if key not in (*omitted, "algorithm.local_steps", "algorithm.local_epochs")
    }


def _call(group: Any) -> str:
    """Return a choice as a call, "sgd(lr=0.1, momentum=0.9)", without the options that are off by default."""
    name = group.get("_name_", group.get("_target_")) if isinstance(group, dict) else None
    if name is None:
        return str(group)
    given = {key: value for key, value in group.items() if not key.startswith("_") and value is not None}
    given = {key: value for key, value in given.items() if value not in _OFF or (name, key) not in _off_by_default()}
    arguments = ", ".join(f"{key}={_call(value)}" for key, value in given.items())
    return f"{name}({arguments})" if given else name


@cache
def _off_by_default() -> set[tuple[str, str]]:
    """Return the choice and name of each built-in parameter whose default is in `_OFF`."""
    choices = [choice for group in FOLDERS for choice in registry.table(group).items()]
    return {(name, key) for name, conf in choices for key, value in conf.items() if value in _OFF}
