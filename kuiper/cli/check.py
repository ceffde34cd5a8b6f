"""kuiper check: list every problem of a job spec, or print a summary; start nothing."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from functools import cache
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kuiper import registry
from kuiper._base.score import ACCURACY, Score
from kuiper._base.score.names import label_of
from kuiper.compat.keys import with_defaults
from kuiper.display.output import error_json, note, print_json
from kuiper.display.wrapping import print_lines
from kuiper.errors import KuiperError, UsageError
from kuiper.files.messages import warnings_to
from kuiper.results.degraded import nodes_text
from kuiper.results.display_names import same_key
from kuiper.results.notes import first_few
from kuiper.results.settings import Settings, as_record, recorded
from kuiper.spec.schema import FOLDERS

if TYPE_CHECKING:
    from kuiper.spec.job import Spec

_SETTINGS = {
    "buffers": "buffers",
    "algorithm.order": "order",
    "algorithm.weighting": "weighting",
    "byzantine_timing": "timing",
}
"""The labels of the inferred settings that have a row of their own in the summary."""
_OFF: tuple[Any, ...] = (0, [], "none")  # 0 equals False


def check(
    path: str | Path,
    overrides: Sequence[str] = (),
    simulate: bool = False,
    as_json: bool = False,
    servers: Path | None = None,
    workers: Path | None = None,
    build: bool = False,
    arguments: Sequence[str] = (),
    multirun: bool = False,
    labels: Path | None = None,
) -> int:
    """Print "ok: ..." with a summary, or all problems (on stderr); notes on how it was read on stderr.

    Args:
        path: of conf.yml.
        overrides: "key=value" options.
        simulate: check it as a simulation.
        as_json: one object on stdout instead: ok, problems and notes; of an error also what `error_json` says; when it
            is ok config and settings (of the first job) and seeds (all), and with build also built.
        servers, workers: host files.
        build: also build it once on this machine, with torch.
        arguments: overrides in Hydra's syntax. They may be sweeps if `multirun` is set.
        labels: file for the figure of labels per node; it implies `build`.

    Returns:
        Exit code: 0, or that of the error.
    """
    from kuiper.cluster.prepare.compose import composed
    from kuiper.cluster.prepare.memory import check_memory, known_capacities
    from kuiper.cluster.prepare.preflight import check_ports, oversubscription
    from kuiper.cluster.prepare.trial_build import BuildFailed, build_once
    from kuiper.config import inferred
    from kuiper.config.bounds.privacy import budget
    from kuiper.config.load import load
    from kuiper.config.memory.sizes import Sizes
    from kuiper.config.nccl import nccl_hint

    notes: list[str] = []
    translation: list[str] = []
    build = build or labels is not None
    try:
        if labels is not None:
            from kuiper.analysis.plot import check_output

            check_output(labels)
        with warnings_to(notes.append):
            spec = load(path, overrides, simulate, servers, workers, arguments=arguments, multirun=multirun)
            notes += spec.notes
            translation = spec.translation
            specs = spec.each()
            jobs = composed(spec, simulate, lambda line, host="": notes.append(line))
        configs = [config for _, config in jobs]
        notes += dict.fromkeys(line for one, each in jobs for line in oversubscription(each) + nccl_hint(one, each))
        check_ports(configs[0], len(configs))
        capacities = known_capacities(spec, configs)
        memory = check_memory(spec, configs, capacities)
        built = build_once(specs[0], configs[0]) if build else {}
        if "sizes" in built:
            memory = check_memory(spec, configs[:1], capacities, Sizes(**built["sizes"])) or memory
        notes += memory
        counts = built.pop("labels", None)
        if labels is not None:
            notes.append(f"wrote {_draw_labels(counts, labels)}")
        notes += [f"warning: {line}" for line in built.pop("warnings", []) if f"warning: {line}" not in notes]
    except KuiperError as error:
        if isinstance(error, BuildFailed):
            notes += [f"warning: {line}" for line in error.warnings]
        if as_json:
            print_json({"ok": False, **error_json(error), "notes": notes}, None)
        else:
            for line in (line for line in notes if line not in translation):
                note(line)
            count = len(getattr(error, "problems", [error]))
            note(f"{error}\n\n{count} problems; nothing was started" if count > 1 else str(error))
        return error.exit_code
    seeds = [config["conf"]["seed"] for config in configs]
    settings = recorded(built) or inferred.settings(configs[0])
    built.pop("settings", None)
    if as_json:
        told = {"ok": True, "problems": [], "config": configs[0], "seeds": seeds, "notes": notes}
        told["settings"] = as_record(settings)
        told |= {"privacy": spent} if (spent := budget(configs[0]["conf"])) else {}
        print_json(told | ({"built": built} if build else {}), None)
    else:
        for line in notes:
            note(line)
        more = [_study(spec), *_differences(configs)] if spec.study else []
        if "parameters" in built:
            more.append(
                f"  built      {built['parameters']:,} parameters, {built['samples']:,} training samples of shape "
                f"{built['shape']} in {built['classes']} {built['unit']}, at least {built['smallest_shard']:,} per node"
            )
            more += [_tensor_line(kind, sizes) for kind, sizes in built["tensors"].items() if sizes]
        more += [f"  inferred   {line}" for line in built.get("inferred", ())]
        print_lines(summary(configs[0], settings, built.get("shape"), built.get("score")) + more)
    return 0


def _draw_labels(counts: dict[str, Any] | None, output: Path) -> Path:
    import matplotlib

    from kuiper.analysis.plot import save
    from kuiper.analysis.report.partitions import draw
    from kuiper.analysis.style import SIZES, Width, settings

    if counts is None:
        raise UsageError("--labels needs a `dataset` whose targets are classes", "use --build without --labels")
    with matplotlib.rc_context(settings(SIZES[Width.PAGE])):
        return save(draw(counts, Width.PAGE), output, Width.PAGE)


def _data(conf: dict[str, Any]) -> str:
    from kuiper.config.scoring import NO_TEST_SET
    from kuiper.config.sizes import has_client_datasets

    if not has_client_datasets(conf):
        tests = f", {chosen} test sets" if (chosen := with_defaults(conf)["client_test"]) else ""
        return f"{_call(conf['dataset'])}, {_call(conf['partition'])}{tests}"
    test = "" if conf["dataset"]["_target_"] == NO_TEST_SET else f", test set of {_call(conf['dataset'])}"
    return f"{_call(conf['client_dataset'])} at each client{test}"


def _network_note(conf: dict[str, Any], shape: Sequence[int] | None) -> str:
    """Return a remark if torchvision's ResNet gets small images, for which papers use another network of that name."""
    from kuiper.config import sizes

    model, sides = conf["model"], shape or sizes.shape(conf["dataset"]) or ()
    name = model.get("name", model["_target_"].rpartition(".")[2])
    is_small = len(sides) == 3 and all(isinstance(side, int) and side <= 64 for side in sides[1:])
    if is_small and "torchvision" in model["_target_"] and name in ("resnet18", "resnet34"):
        return "; this is the ImageNet network (7x7 stem, max-pooling), and papers on small images use cifar_resnet"
    return ""


def _expected_score(conf: dict[str, Any], folder: Path) -> str:
    """Describe the scoring plan of a job that has not been built."""
    from kuiper.config.bounds.metrics import primary_name
    from kuiper.config.scoring import expected_plan

    plan, name = expected_plan(conf, folder), primary_name(conf)
    text = plan.describe(ACCURACY if name == ACCURACY.name else Score(name, label_of(name)))
    expects_test_sets = plan.client_mean and not plan.is_required
    is_open = expects_test_sets or not conf["algorithm"]["_target_"].startswith("kuiper.")
    return f"{text} (expected; --build confirms it)" if is_open else text


def _sampled_clients(conf: dict[str, Any], folder: Path) -> list[tuple[str, str]]:
    """Return a row of the summary if the scores per client cover only some of the clients."""
    from kuiper.config.scoring import expected_plan

    scored, total = conf["scored_clients"], conf["num_workers"]
    if scored >= total or not expected_plan(conf, folder).scores_clients:
        return []
    return [("scored", f"at most {scored} random nodes of {total}; `scored_clients` sets that number")]


def summary(
    config: dict[str, Any],
    settings: Settings | None = None,
    shape: Sequence[int] | None = None,
    score: str | None = None,
) -> list[str]:
    """A resolved configuration in a few lines for a person."""
    from kuiper.config import inferred
    from kuiper.config.bounds import privacy, schedule
    from kuiper.config.bounds.ending import conditions
    from kuiper.config.unused import switched_off
    from kuiper.spec.schema import LENGTHS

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
    rows += _execution_rows(config)
    return [f"ok: {job['job_name']}", *(f"  {name:<10} {text}" for name, text in rows)]


def _optimizer(conf: dict[str, Any], folder: Path) -> str:
    from kuiper.config.bounds.own_step import has_own_optimizer

    text = f"{_call(conf['optimizer'])}, schedule {_call(conf['schedule'])}"
    return f"{text}; not passed to {conf['local_update']['_target_']}" if has_own_optimizer(conf, folder) else text


def _robustness_rows(conf: dict[str, Any]) -> Iterator[tuple[str, str]]:
    from kuiper.config.bounds.rows import arrival, expected

    f = conf["f"]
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
    """Return what the attacks change, and the attackers' share where it is not their share of the nodes."""
    from kuiper.config import attacked
    from kuiper.config.bounds.attack_share import share_text

    conf = config["conf"]
    targets = [(conf["attack"], attacked.target(conf))] if conf["num_byzantine"] else []
    if at_servers := conf.get("server_attack"):
        targets.append((at_servers, attacked.server_target(at_servers)))
    rows = [("attack", f"{attack['_name_']} {text}") for attack, text in targets if text]
    return [*rows, ("share", share)] if (share := share_text(config)) else rows


def _overcommit(conf: dict[str, Any], clients: int) -> str:
    """Return a remark if a round selects more clients than it aggregates."""
    cohort = conf["algorithm"].get("clients_per_round", clients)
    selected = min(clients, math.ceil(round(cohort * registry.overcommit(conf), 9)))
    if selected <= cohort:
        return ""
    return f": {selected} per round, and the first {cohort} to finish count, as in Oort; McMahan's is `overcommit: 1`"


def _study(spec: Spec) -> str:
    """Return a line about what a study compares, and one about the cost of its search."""
    from kuiper.display.search import cost_text

    assert spec.study
    keys = [f"{len(axis)} {' and '.join(axis.values)}" for axis in spec.study.axes]
    line = f"  {'study':<10} {len(spec.each())} jobs, of which this is the first: {' x '.join(keys)}"
    line += f"; {len(spec.study.skipped)} skipped" if spec.study.skipped else ""
    line += "; those with zero attackers run once, without an attack" if spec.study.unattacked else ""
    return f"{line}\n  {'search':<10} {cost_text(spec.study)}" if spec.study.search else line


def _differences(configs: Sequence[dict[str, Any]]) -> list[str]:
    """Return a line for each axis of a study, and for each other setting that differs between its jobs."""
    cells, settings = [config["job"]["cell"] for config in configs], list(map(_compared_settings, configs))
    axes = {axis: [cell.get(axis, "none") for cell in cells] for axis in dict.fromkeys(chain(*cells)) if axis != "seed"}
    lines = [f"{axis}: {first_few([*dict.fromkeys(labels)], 6)}" for axis, labels in axes.items() if len({*labels}) > 1]
    for key in dict.fromkeys(chain(*settings)):
        values = {index: own[key] for index, own in enumerate(settings) if key in own}
        if len({*values.values()}) < 2 or any(same_key(key, axis) for axis in ("seed", *axes)):
            continue
        by_axis = (dict.fromkeys((labels[index], values[index]) for index in values) for labels in axes.values())
        cause = next((pairs for pairs in by_axis if len(dict(list(pairs))) == len(pairs)), {})  # determines the value
        who = {value: first_few([label for label, own in cause if own == value]) for value in values.values()}
        lines.append(f"{key}: {first_few([f'{value} ({who[value]})' if cause else value for value in who], 6)}")
    return [f"  {'' if index else 'differs':<10} {line}" for index, line in enumerate(lines)]


def _compared_settings(config: dict[str, Any]) -> dict[str, str]:
    """Return the values that a job uses, by dotted key."""
    from kuiper.config import inferred
    from kuiper.config.local_work import work_text

    found = {"local work": work_text(config["conf"])}
    for key, value in with_defaults(config["conf"]).items():
        choice = value if isinstance(value, dict) and "_name_" in value else {}
        found[key] = choice.get("_name_") or _call("none" if value is None else value)
        found |= {f"{key}.{name}": _call(each) for name, each in choice.items() if not name.startswith("_")}
    settings = inferred.settings(config)
    found |= {key: each.value for key, each in settings.items()}
    omitted = [key for key, each in settings.items() if each.matters is False]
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


def _tensor_line(kind: str, sizes: dict[str, int]) -> str:
    """Return a line with the size and the first names of the model's tensors of one kind."""
    return f"  {kind:<10} {sum(sizes.values()):,} values: {first_few(list(sizes), 4)}"
