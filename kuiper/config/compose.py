"""Composition of the resolved configuration from a spec, with every check, once.

Processes start from what `compose` returns and never compose themselves. Nothing here imports torch.
"""

from __future__ import annotations

import difflib
import os
import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from functools import partial
from typing import Any

import yaml

from kuiper import registry
from kuiper.compat import formats
from kuiper.compat.keys import RELEASED_SETTINGS, added_values, with_defaults, without_new_defaults
from kuiper.config import advice, choices, inferred, inline, metadata, nested, pretrained, targets, trackers, tree, uses
from kuiper.config.bounds import exchanges, metrics, own_server, own_step
from kuiper.config.bounds.cross_check import cross_check
from kuiper.config.bounds.processes import default_device
from kuiper.config.bounds.rows import declared
from kuiper.config.bounds.topology import read_edges
from kuiper.config.choices import Catalogue, Choice
from kuiper.config.metadata import CARRIED, MISSING
from kuiper.config.named_files import declare_own_files, resolve_named_files, resolve_paths
from kuiper.config.references import References
from kuiper.config.scoring import NO_TEST_SET
from kuiper.config.script.compose import compose_script
from kuiper.config.signatures import call_of
from kuiper.config.weights_origin import weights_origin
from kuiper.errors import SpecError
from kuiper.results.corrections import CURRENT_RULES
from kuiper.results.corrections.rules import RULES
from kuiper.results.corrections.tensor_rule import tensor_rule
from kuiper.results.corrections.work_rule import work_rule
from kuiper.results.seed_references import PLACEHOLDER, SEED_REFERENCES, find_references
from kuiper.results.wandb_run import with_variables
from kuiper.spec import schema
from kuiper.spec.job import Recover, Spec
from kuiper.spec.placement import assign_processes, assign_ranks
from kuiper.spec.problems import Kind
from kuiper.spec.schema import EVERY_JOB, VALUES, InvalidSpec, Key, Problem
from kuiper.spec.source import OVERRIDES
from kuiper.spec.validation import default_of
from kuiper.spec.weights import beside_spec, weights_record

FORMAT = formats.VERSIONS["config.yaml"]
CHECKPOINT_SECONDS = 30.0
"""The least time between checkpoints if the spec sets none."""
_SEED_REFERENCE = re.compile(r"\$\{[^}]*\bseed\b")
_WATCHER_SECONDS = 300.0
"""`recover.every` of such a spec. It only sets the pace of the watcher."""


def compose(spec: Spec, simulate: bool = False, run_id: str | None = None) -> dict[str, Any]:
    """Return the resolved configuration of a job: `format`, `job`, `processes` and `conf`, plain builtins.

    Raises:
        InvalidSpec: with everything that is wrong in job_conf.
    """
    if spec.is_script:
        return _script_config(spec, run_id)
    simulate = simulate or spec.mode == "simulate"
    composer = _Composer(spec, simulate)
    conf = composer.run()
    if composer.problems:
        raise InvalidSpec(_with_consequences(spec, simulate, composer.problems))
    servers = registry.servers(conf)
    weights = weights_record(conf["init_from"])
    processes = assign_processes(spec, conf["num_workers"], servers, simulate, default_device(conf))
    return {
        "format": FORMAT,
        "job": {
            **_names(spec, run_id),
            "mode": "simulate" if simulate else "cluster",
            "task": conf["task"].get("_kuiper_", "cv"),
            "spec_folder": str(spec.path.parent),
            "allow": spec.allow,
            "tolerate": spec.on_failure["tolerate"],
            "retry": spec.on_failure["retry"],
            **({"recover": _recovery(spec, spec.recover, conf)} if spec.recover else {}),
            **({"default_checkpoints": CHECKPOINT_SECONDS} if _has_default_checkpoints(spec, conf) else {}),
            **({"weights": weights} if weights else {}),
            **weights_origin(weights),
            **({"default_partition": True} if "partition" in composer.unset else {}),
            **({SEED_REFERENCES: composer.seed_references} if composer.seed_references else {}),
            **({"parent": spec.parent} if spec.parent else {}),
            RULES: (spec.parent or {}).get(RULES, CURRENT_RULES),
            **work_rule(conf, spec.parent or {}),
            **tensor_rule(spec.parent or {}),
            **({"launcher": spec.launcher} if spec.launcher else {}),
            **composer.tracker_options,
            **({"settings": settings} if (settings := _new_settings(spec)) else {}),
        },
        "processes": [process.record() for process in processes],
        "conf": without_new_defaults(conf),
    }


def _script_config(spec: Spec, run_id: str | None) -> dict[str, Any]:
    made = compose_script(spec)
    if made.problems:
        raise InvalidSpec(made.problems)
    return {
        "format": FORMAT,
        "job": {
            **_names(spec, run_id),
            "mode": spec.mode,
            "spec_folder": str(spec.path.parent),
            "allow": spec.allow,
            "retry": spec.on_failure["retry"],
            **({"recover": _recovery(spec, spec.recover, made.conf)} if spec.recover else {}),
            RULES: CURRENT_RULES,
            **({"launcher": spec.launcher} if spec.launcher else {}),
            **made.job,
            **({"settings": settings} if (settings := _new_settings(spec)) else {}),
        },
        "processes": [process.record() for process in assign_ranks(spec, made.conf["device"])],
        "conf": made.conf,
    }


def _names(spec: Spec, run_id: str | None) -> dict[str, Any]:
    return {
        "job_name": spec.job_name,
        "series": spec.job_name.partition("/")[0] if spec.cell else "",
        "cell": spec.cell.labels if spec.cell else {},
        "run_id": run_id or "",
    }


def _has_default_checkpoints(spec: Spec, conf: dict[str, Any]) -> bool:
    """Return True if a spec neither asks for checkpoints nor turns them off with `recover: false`."""
    return not (spec.recover or conf["checkpoint_interval"] or spec.document.data.get("recover") is False)


def _recovery(spec: Spec, recover: Recover, conf: dict[str, Any]) -> dict[str, Any]:
    """Return `job.recover`. A part of it is off if the spec sets the option that it stands for."""
    own = spec.document.data.get("on_failure")
    is_automatic = not (recover.every or conf.get("checkpoint_interval"))
    return {
        "every": _WATCHER_SECONDS if is_automatic else recover.every,
        **({"automatic": CHECKPOINT_SECONDS} if is_automatic else {}),
        "attempts": recover.attempts,
        "restarts": not isinstance(own, dict) or own.get("retry") is None,
    }


def _new_settings(spec: Spec) -> dict[str, Any]:
    """Return the top-level keys that are newer than 0.3.0 and differ from their defaults, by dotted name."""
    changed = {}
    for name in sorted(schema.SETTINGS.keys() - RELEASED_SETTINGS - {f"recover.{key}" for key in schema.RECOVER}):
        value: Any = spec
        for part in name.split("."):
            value = value.get(part) if isinstance(value, dict) else getattr(value, part)
        if value != default_of(schema.SETTINGS[name]):
            changed[name] = value
    return changed


def problems(spec: Spec, simulate: bool = False) -> list[Problem]:
    """Return every problem of a spec's job_conf."""
    return attempt(spec, simulate)[1]


def attempt(spec: Spec, simulate: bool) -> tuple[dict[str, Any], list[Problem]]:
    """Return a spec's job_conf, resolved as far as its problems allow, and those problems."""
    if spec.is_script:
        made = compose_script(spec)
        return made.conf, made.problems
    composer = _Composer(spec, simulate or spec.mode == "simulate")
    return composer.run(), composer.problems


def _with_consequences(spec: Spec, simulate: bool, found: list[Problem]) -> list[Problem]:
    """Add the problems that appear once the overrides of others are applied, so that one error lists every change."""
    new = found
    while overrides := [override for problem in new for override in problem.overrides]:
        changes = {key: yaml.safe_load(value) for key, _, value in (one.partition("=") for one in overrides)}
        spec = replace(spec, job_conf={**spec.job_conf, **changes})
        known = {problem.key for problem in found}
        new = [problem for problem in problems(spec, simulate) if problem.key not in known]
        found = [*found, *(replace(one, message=f"{one.message} (after the other changes)") for one in new)]
    return found


def dump(config: dict[str, Any]) -> str:
    """Return a configuration as YAML: the same bytes for the same job, no anchors, safe to load."""
    return yaml.dump(config, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=110)


class _Dumper(getattr(yaml, "CSafeDumper", yaml.SafeDumper)):  # type: ignore[misc]  # the C one, where PyYAML has it
    def ignore_aliases(self, data: Any) -> bool:
        return True


def _flow(dumper: yaml.SafeDumper, data: list[Any]) -> yaml.Node:
    short = not any(isinstance(item, list | dict) for item in data)
    return dumper.represent_sequence("tag:yaml.org,2002:seq", data, flow_style=short)


_Dumper.add_representer(list, _flow)


def runs_here(spec: Spec, simulate: bool) -> bool:
    """Return True if a process of the job runs on this machine with this interpreter and no setup commands."""
    entries = [entry for entry in (*spec.ps_ip, *spec.worker_ips) if entry.host == "localhost"]
    if spec.launcher and spec.environment.mode == "auto":
        return False
    return not spec.setup_commands and (simulate or any(entry.python is None for entry in entries))


def _merged(choice: Choice, keys: dict[str, Key], defaults: dict[str, Any]) -> dict[str, Any]:
    """Return the parameters of a choice, without the nulls that mean "absent".

    A dotted parameter, such as `lora.r` or `hidden.0`, moves into the value that it belongs to, or into its default.
    """
    merged = dict(choice.parameters)
    for name in choice.parameters:
        outer, _, inner = str(name).partition(".")
        index, _, below = inner.partition(".")
        if inner and outer in keys and keys[outer].kind == "mapping" and isinstance(merged.get(outer), dict | None):
            mapping, value = merged.get(outer, defaults.get(outer)), merged.pop(name)
            if name in choice.nulls and pretrained.refuses_null(defaults, name):
                merged[outer] = mapping and {key: item for key, item in mapping.items() if key != inner}
            else:
                merged[outer] = _updated(mapping or {}, inner, value)
        elif index.isdecimal() and isinstance(items := merged.get(outer, defaults.get(outer)), list):
            if (at := int(index)) < len(items) and (not below or isinstance(items[at], dict)):
                item = _updated(items[at], below, merged.pop(name)) if below else merged.pop(name)
                merged[outer] = [*items[:at], item, *items[at + 1 :]]
        elif name in choice.nulls and not (name in keys and keys[name].null):
            del merged[name]
    return merged


def _updated(mapping: dict[str, Any], key: str, value: Any) -> dict[str, Any]:
    """Return a mapping with a value at a key, whose dots lead into the mappings that exist."""
    first, _, rest = key.partition(".")
    if rest and key not in mapping and isinstance(mapping.get(first), dict):
        return mapping | {first: _updated(mapping[first], rest, value)}
    return mapping | {key: value}


class _Composer:
    """One composition: `problems` collects the problems, `good` the keys without one."""

    def __init__(self, spec: Spec, simulate: bool) -> None:
        self.spec = spec
        self.simulate = simulate
        self.problems: list[Problem] = []
        self.good: set[str] = set()
        self.chosen: dict[str, Choice | None] = {}
        self.unset: set[str] = set()
        """Groups of which the spec says nothing."""
        self.seed_references: dict[str, list[str]] = {}
        self.tracker_options: dict[str, dict[str, Any]] = {}
        self._defaults_to_epochs = False

    def report(self, key: str, message: str, remedy: str, *overrides: str, kind: Kind | None = None) -> None:
        self.problems.append(Problem(self.location(key), f"job_conf.{key}", message, remedy, overrides, kind))

    def location(self, key: str) -> str:
        """Return the location of "seed", "optimizer" or "optimizer.lr"."""
        group, _, parameter = key.partition(".")
        choice = self.chosen.get(group)
        if choice:
            return choice.locations.get(parameter, choice.location)
        return self.spec.location("job_conf", key)

    def choice(self, group: str) -> Choice:
        """Return the choice of a group that is composed."""
        choice = self.chosen[group]
        assert choice is not None, group
        return choice

    def file(self, group: str, known: Catalogue) -> str:
        """Return where the choice of a group is defined: its group file, or its line in the spec."""
        choice = self.choice(group)
        return choice.location if choice.is_inline else str(known.files[group][choice.name])

    def is_option(self, key: str) -> bool:
        """Tell if a key comes from the command line."""
        return self.location(key).startswith(OVERRIDES)

    def run(self) -> dict[str, Any]:
        known = choices.catalogue(self.spec.path.parent)
        self.problems += known.problems
        values = self.read(known)
        conf = self.compose(known, values)
        if conf is None:
            return {}
        if "dataset" in self.good:
            declare_own_files(conf["dataset"], self.spec.path.parent, self.spec.setup_commands)
        resolve_paths({key: conf[key] for key in self.good & conf.keys()}, self.spec.path.parent)
        conf["init_from"] = beside_spec(conf["init_from"], self.spec.path.parent)
        cross_check(with_defaults(conf), self.good, self.spec, self.simulate, self.report)
        return conf if self.problems else self.settled(conf)

    def read(self, known: Catalogue) -> dict[str, Any]:
        """Sort job_conf into values, which are returned, and choices, in `self.chosen`."""
        values, nulls = {}, []
        for key, value in sorted(self.spec.job_conf.items(), key=lambda item: not item[0].startswith("algorithm")):
            group = key.partition(".")[0]
            named_inline = group in inline.GROUPS and inline.is_inline(self.spec.job_conf.get(group))
            named_inline &= group != "pre_aggregator"  # It is a list, whose items `nested` resolves.
            if group == "tracker":
                values[group] = trackers.with_dotted_keys(self.spec.job_conf)
            elif group in ("metrics", "stop_at", "compression_cost", "label_noise") and group not in known.groups:
                values[group] = metrics.with_dotted_keys(self.spec.job_conf, group)
            elif key in VALUES and key not in known.groups and not named_inline:
                values[key] = value
            elif group in known.groups or named_inline:
                of_lightning = key == "optimizer" and self.spec.job_conf.get("train_step") == "lightning"
                if value is None and key != group and not self.is_set(group, known):
                    nulls.append(key)  # It applies to the default choice, which is not known yet.
                    continue
                is_optional = key not in EVERY_JOB or key in ("attack", "schedule") or of_lightning
                if value is None and key == group and is_optional:
                    continue  # as if it were not there: `-o aggregator=null`
                self.choose(key, value, partial(self.spec.location, "job_conf", key), known)
                if group == "algorithm" and (algorithm := self.chosen[group]):  # read first, for its defaults
                    known.defaults |= registry.table(group).get(algorithm.name, {}).get("_defaults_", {})
            else:
                remedy = advice.for_key(key, self.spec.job_conf, known, self.is_option(key))
                if key in schema.SPEC:
                    remedy = f"move it out of job_conf, to the top level of the spec: `{key}: ...`"
                self.report(key, "is not a key that kuiper knows", remedy)
        self.take_moved(known)
        own_data = self.chosen.get("client_dataset")
        if (own_data and own_data.is_inline) or values.get("client_dataset") is not None:
            known.defaults["partition"] = "natural"
            absent = NO_TEST_SET
            self.chosen.setdefault("dataset", Choice(absent, self.location("client_dataset"), {"_target_": absent}))
        data = self.chosen.get("dataset")
        if data and data.is_inline and targets.returns_three(data.parameters["_target_"], self.spec.path.parent):
            known.defaults["partition"] = "natural"  # The third item holds the clients' indices.
        named = values | {key: each.parameters for key, each in self.chosen.items() if each and each.is_inline}
        algorithm = self.chosen.get("algorithm")
        named["algorithm"] = registry.table("algorithm").get(algorithm.name, {}) if algorithm else {}
        if (
            buffers := inferred.default_buffers(named, inferred.takes_global_model(named, self.spec.path.parent))
        ).cause:
            values.setdefault("buffers", buffers.value)
        own = added_values().keys() & known.groups  # the user's groups that have the name of a newer key
        job_conf = {key: value for key, value in self.spec.job_conf.items() if key.partition(".")[0] not in own}
        if job_conf.get("train_step") == "lightning" and "optimizer" not in self.chosen:
            at = self.spec.location("job_conf", "train_step")
            self.chosen["optimizer"] = Choice("configure_optimizers", at, {"_target_": own_step.LIGHTNING_OPTIMIZER})
        for group in known.groups:
            if group not in self.chosen and group in known.defaults:
                default, dataset = known.defaults[group], self.chosen.get("dataset")
                if group == "task":
                    of_dataset = known.tasks.get(dataset.name) if dataset else default
                    default = inferred.default_task(job_conf, of_dataset, default).value
                self.chosen[group] = Choice(default, self.spec.location("job_conf"))
                self.unset.add(group)
            names, choice = known.files[group], self.chosen.get(group)
            if group not in self.chosen and group not in EVERY_JOB:
                continue  # whether it is needed, the algorithm says
            if choice and choice.is_inline:
                continue
            if group not in self.chosen or (choice and choice.name == MISSING):
                self.missing(group, names)
            elif choice and choice.name not in names:
                near = registry.elsewhere(group, choice.name) or schema.nearest(
                    choice.name, names, page=f"`kuiper choices {group}`"
                )
                if not difflib.get_close_matches(choice.name, names, cutoff=0.8):  # more than a typo
                    near += f" (your own would be groups/{group}/{choice.name}.yaml beside the spec)"
                self.report(group, f"is {schema.shown(choice.name)}, and there is no such {group}", near)
                self.chosen[group] = None
            elif choice and names[choice.name] in known.broken:
                self.chosen[group] = None
        for key in nulls:
            if (choice := self.chosen.get(key.partition(".")[0])) and not choice.is_inline:
                self.choose(key, None, partial(self.spec.location, "job_conf", key), known)
        return values

    def is_set(self, group: str, known: Catalogue) -> bool:
        """Return True if job_conf names a choice of a group, or gives it any value other than null."""
        choice_prefixes = tuple(f"{group}.{name}." for name in known.files.get(group, ()))
        return any(
            value is not None or key.startswith(choice_prefixes)
            for key, value in self.spec.job_conf.items()
            if key.partition(".")[0] == group
        )

    def take_moved(self, known: Catalogue) -> None:
        """Take a parameter of the algorithm that has become a group as the choice of that group."""
        algorithm = self.chosen.get("algorithm")
        own = registry.table("algorithm").get(algorithm.name, {}) if algorithm else {}
        for group in own.get("_moved_", ()):
            if algorithm is None or group not in algorithm.parameters:
                continue
            value, location = algorithm.parameters.pop(group), algorithm.locations.pop(group)
            if group in algorithm.nulls:
                continue
            if self.chosen.get(group) and self.is_option(group) == location.startswith(OVERRIDES):
                message = f"is set twice: also as a parameter of the algorithm, at {location}"
                self.report(group, message, f"keep one: `{group}: ...` beside the algorithm")
            elif not self.is_option(group):  # an option overrides the file
                self.chosen[group] = None
                self.choose(group, value, lambda *_, at=location: at, known)

    def choose(self, key: str, value: Any, location_of: Callable[..., str], known: Catalogue) -> None:
        """Add one setting to the choice of its group."""
        group = key.partition(".")[0]
        try:
            self.chosen[group] = choices.choose(group, key, value, location_of, known, self.chosen.get(group))
        except InvalidSpec as error:
            self.problems += error.problems
            self.chosen[group] = None

    def missing(self, group: str, names: Iterable[str]) -> None:
        self.report(group, "is missing", f"add `{group}: ...`; {schema.nearest('', names)}")
        self.chosen[group] = None

    def used(self, known: Catalogue, algorithm: dict[str, Any], values: dict[str, Any]) -> set[str]:
        """Return the optional groups and values that the algorithm uses; report others that the spec sets."""
        name, optional = self.choice("algorithm").name, uses.optional(known.groups)
        file = str(known.files["algorithm"][name])
        self.problems += [Problem(file, *fault) for fault in uses.unknown(algorithm, optional)]
        used = set(algorithm["_uses_"])
        for group in known.groups:
            if group in used and group not in self.chosen:
                self.missing(group, known.files[group])
        chosen = {group: choice.name for group, choice in self.chosen.items() if choice and group not in self.unset}
        for problem in uses.unused(name, algorithm, {key: (values | chosen).get(key) for key in optional}):
            self.report(*problem)
            self.good.discard(problem[0])
        return used

    def compose(self, known: Catalogue, values: dict[str, Any]) -> dict[str, Any] | None:
        """Compose the groups, override them with the spec, resolve, check each value; None if they do not compose."""
        made = {group: choice for group, choice in self.chosen.items() if choice}
        named = {group: made[group].name for group in known.groups if group in made and not made[group].is_inline}
        try:
            conf = tree.composed(named, known.folder)
        except SpecError as error:
            remedy = "correct the groups beside the spec"
            self.problems.append(Problem(str(known.folder), "", f"does not compose: {error.message}", remedy))
            return None
        for group in (group for group, choice in made.items() if choice.is_inline):
            if reason := tree.assign(conf, (group,), inline.as_group(group, made[group].parameters)):
                self.report(group, reason, "write the value itself, or ${name} of a key that is there")
                return None
        for key in conf:
            if key not in VALUES and key not in known.groups:
                message = "is set by a group beside the spec, and is not a key that kuiper knows"
                remedy = schema.nearest(key, (*VALUES, *known.groups), page="docs/spec.md#job_conf")
                self.problems.append(Problem(str(known.folder), key, message, remedy))
        if isinstance(conf.get("algorithm"), dict):
            conf["algorithm"] = exchanges.with_owner(conf["algorithm"], self.spec.path.parent)
        keys = {}
        for group in made:
            faults, parameters = metadata.checked(group, conf.get(group))
            self.problems += [Problem(self.file(group, known), *fault) for fault in faults]
            if not faults:
                keys[group] = parameters
        self.good = set(VALUES) | set(keys)
        used = set(known.groups)
        if "algorithm" in keys:
            self._defaults_to_epochs = "_cohort_" in conf["algorithm"] and not conf["algorithm"].get("local_steps", 1)
            if (update := made.get("local_update")) and update.is_inline and "server_update" in made:
                own_server.allow_for_uploads(conf["algorithm"], update.parameters, self.spec)
            used = self.used(known, conf["algorithm"], values)
            for group in (keys.keys() & known.groups) - used - {*EVERY_JOB}:
                del keys[group]
                self.good.discard(group)
        bad = {}
        for path, value in self.settings(conf, keys, values, known):
            reason = tree.assign(conf, path, value)
            if reason:
                bad[".".join(path)] = reason
        References(conf, made, keys, known.folder, self.spec.job_name.partition("/")[0]).rewrite()
        without_seed = conf | {"seed": PLACEHOLDER} if _SEED_REFERENCE.search(repr(conf)) else {}
        tree.resolve(without_seed)
        without_seed.pop("tracker", None)  # Its options are not part of the configuration.
        for key, message in (bad | tree.resolve(conf)).items():
            self.report(key, message, "write the value itself, or ${name} of a key that is there")
            self.good.discard(key.partition(".")[0])
        self.check_values(conf)
        self.seed_references = dict(find_references(without_seed, conf.get("seed", 0)))
        for group in sorted(set(keys) & self.good):
            self.check_group(group, conf[group], keys[group], known)
        resolver = nested.Resolver(known, self.spec, self.report)
        if "pre_aggregator" in self.good:
            resolved = [
                resolver.resolve("pre_aggregator", f"pre_aggregator.{index}", word)
                for index, word in enumerate(conf["pre_aggregator"])
            ]
            conf["pre_aggregator"] = resolved
            if None in resolved:
                self.good.discard("pre_aggregator")
        if "server_attack" in self.good and conf["server_attack"] is not None:
            conf["server_attack"] = resolver.resolve("attack", "server_attack", conf["server_attack"])
            if conf["server_attack"] is None:
                self.good.discard("server_attack")
        if "topology" in self.good and not read_edges(conf["topology"], self.spec.path.parent, self.report):
            self.good.discard("topology")
        conf |= {key: default for key, default in added_values().items() if key in set(known.groups) - used}
        return {key: conf.get(key) for key in (*VALUES, *known.groups) if key in (*VALUES, *EVERY_JOB, *used)}

    def settings(
        self, conf: dict[str, Any], keys: dict[str, dict[str, Key]], values: dict[str, Any], catalogue: Catalogue
    ) -> Iterator[tuple[tuple[str, ...], Any]]:
        """Yield the path and value of each setting that overrides a default; report unknown parameters."""
        for name, value in values.items():
            yield (name,), registry.as_list(value) if name == "pre_aggregator" else value
        for group, known in keys.items():
            choice = self.choice(group)
            for name, value in () if choice.is_inline else _merged(choice, known, conf[group]).items():
                if name in known:
                    yield (group, name), value
                else:
                    remedy = advice.for_parameter(
                        group, choice.name, name, self.spec.job_conf, catalogue, self.is_option(f"{group}.{name}")
                    )
                    self.report(f"{group}.{name}", f"is not a parameter of {choice.name}", remedy)

    def check_values(self, conf: dict[str, Any]) -> None:
        if "tracker" in self.good:
            conf["tracker"], self.tracker_options = trackers.split(conf["tracker"], self.report)
        for name, key in VALUES.items():
            if name not in self.good or name in self.chosen:
                continue
            if key.required and conf[name] in (None, MISSING):
                self.report(name, "is missing", f"add `{name}: ...` to job_conf: {key.doc}")
                self.good.discard(name)
                continue
            conf[name], wrong = schema.check(key, conf[name])
            if wrong:
                near = f"{schema.nearest(conf[name], key.choices, key.also)}; " if key.choices else ""
                self.report(name, wrong, f"{near}{name}: {key.doc}")
                self.good.discard(name)

    def check_group(self, group: str, conf: dict[str, Any], keys: dict[str, Key], known: Catalogue) -> None:
        """Check a group's parameters and targets; leave what a process needs of it."""
        name, is_inline = self.choice(group).name, self.choice(group).is_inline
        file = self.file(group, known)
        before = len(self.problems)
        for key, allowed in keys.items():
            conf[key], wrong = (conf[key], "") if is_inline else schema.check(allowed, conf[key])
            called, remedy = f"job_conf.{group}.{key}", f"correct it, or leave it out for the default of {group} {name}"
            location = self.choice(group).locations.get(key, file)
            if conf[key] == MISSING:
                wrong, location = "is missing", self.choice(group).location
                called, remedy = self.spec.missing(group, name, key)
            if wrong:
                if allowed.choices:
                    words = conf[key] if isinstance(conf[key], list) else [conf[key]]
                    word = next((one for one in words if one not in allowed.choices), "")
                    remedy = f"{schema.nearest(word, allowed.choices)}; or {remedy}"
                self.problems.append(Problem(location, called, wrong, remedy))
                conf[key] = None
        if len(self.problems) == before:
            self.check_combinations(group, conf)
        for fault in inline.faults(group, conf) if is_inline else ():
            self.report(*fault)
        for target in targets.mentioned(conf):
            call = (inline.call_of if is_inline else call_of)(group, conf) if target == conf.get("_target_") else None
            message, remedy = targets.refusal(
                target, self.spec.allow, self.spec.path.parent, call, runs_here(self.spec, self.simulate)
            )
            if message and target not in nested.own_targets(conf):
                self.report(group, message, remedy)
            elif message:
                key = f"job_conf.{group}._target_" if is_inline else f"{group}.{name}._target_"
                self.problems.append(Problem(file, key, message, remedy))
        if len(self.problems) > before or not nested.Resolver(known, self.spec, self.report).rules(conf, group):
            self.good.discard(group)
        kept = {key: conf[key] for key in CARRIED if key in conf} | {key: conf[key] for key in keys}
        conf.clear()
        conf.update({"_name_": name} | kept)

    def check_combinations(self, group: str, conf: dict[str, Any]) -> None:
        """Check parameters that need others within bounds: nesterov needs a momentum."""
        for name, others in (conf.get("_goes_with_") or {}).items():
            for other, (low, high) in others.items() if conf[name] else ():
                bound = Key("float", low=low, high=high)
                if schema.check(bound, conf[other])[1]:
                    message = (
                        f"is {schema.shown(conf[name])}, and {other} is {schema.shown(conf[other])}, which must then "
                    )
                    self.report(
                        f"{group}.{name}",
                        f"{message}be {schema.expects(bound)}",
                        f"correct {other}, or leave {name} out",
                    )

    def settled(self, conf: dict[str, Any]) -> dict[str, Any]:
        """Fill in f, quorum, loss, engine and clock where the spec leaves them open; make trackers a list."""
        conf["f"] = declared(conf)
        written = self.choice("algorithm").parameters
        if written.get("local_steps") and not written.get("local_epochs") and self._defaults_to_epochs:
            conf["algorithm"]["local_epochs"] = None
        if conf["dataset"]["_target_"] == NO_TEST_SET:  # plots and tables show this name
            conf["dataset"]["_name_"] = conf["client_dataset"]["_name_"]
        resolve_named_files(conf["dataset"], self.spec.path.parent)
        if registry.uses(conf["algorithm"], "servers"):
            conf["num_servers"], conf["f_servers"] = registry.servers(conf), registry.f_servers(conf)
        names = [conf["tracker"]] if isinstance(conf["tracker"], str) else conf["tracker"]
        conf["tracker"] = [name for name in dict.fromkeys(names) if name != "none"]
        if "wandb" in names and (options := with_variables(self.tracker_options.get("wandb", {}), os.environ)):
            self.tracker_options["wandb"] = options  # Other hosts and a later `resume` lack these variables.
        if conf["quorum"] == "n-f":
            conf["quorum"] = conf["num_workers"] - conf["f"]
        conf["loss"] = conf["loss"] or next(iter(conf["task"]["_losses_"]), None)
        if conf["engine"] == "auto":
            conf["engine"] = inferred.default_engine(with_defaults(conf)).value
        if conf["clock"] == "auto":
            conf["clock"] = "virtual" if self.simulate else conf["algorithm"].get("_clock_", "wall")
        return conf
