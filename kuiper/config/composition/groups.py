"""The third step: compose the files of the choices with Hydra, and find the groups that the algorithm uses."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from kuiper.config import inline, metadata, tree, uses
from kuiper.config.bounds import own_server
from kuiper.config.choices import Choice
from kuiper.config.composition.draft import Draft
from kuiper.errors import SpecError
from kuiper.spec import schema
from kuiper.spec.schema import EVERY_JOB, VALUES, Key, Problem

REFERENCE_REMEDY = "write the value itself, or ${name} of a key that is there"


@dataclass(frozen=True)
class Composed:
    """The default values of a job's choices.

    Attributes:
        conf: the tree, which the later steps fill in.
        choices: by group, without the wrong ones.
        parameters: the declarations of the parameters of each group that is sound and used.
        used: the groups and optional values that the algorithm uses.
    """

    conf: dict[str, Any]
    choices: dict[str, Choice]
    parameters: dict[str, dict[str, Key]]
    used: set[str]


def compose_groups(draft: Draft, values: dict[str, Any]) -> Composed | None:
    """Compose the draft's choices; return None if that fails."""
    made = {group: choice for group, choice in draft.chosen.items() if choice}
    if (conf := _tree_of(draft, made)) is None:
        return None
    _report_unknown_keys(draft, conf)
    parameters = _declared_parameters(draft, conf, made)
    draft.good = set(VALUES) | set(parameters)
    if "algorithm" not in parameters:
        return Composed(conf, made, parameters, set(draft.known.groups))
    algorithm = conf["algorithm"]
    if (update := made.get("local_update")) and update.is_inline and "server_update" in made:
        own_server.allow_for_uploads(algorithm, update.parameters, draft.spec)
    used = _used(draft, algorithm, values, has_recipe="_sets_" in conf.get("recipe", ()))
    for group in (parameters.keys() & draft.known.groups) - used - {*EVERY_JOB}:
        del parameters[group]
        draft.good.discard(group)
    return Composed(conf, made, parameters, used)


def _tree_of(draft: Draft, made: dict[str, Choice]) -> dict[str, Any] | None:
    """Compose the group files, and add the objects that the spec names itself."""
    named = {group: made[group].name for group in draft.known.groups if group in made and not made[group].is_inline}
    try:
        conf = tree.composed(named, draft.known.folder)
    except SpecError as error:
        remedy = "correct the groups beside the spec"
        draft.problems.append(Problem(str(draft.known.folder), "", f"does not compose: {error.message}", remedy))
        return None
    for group in (group for group, choice in made.items() if choice.is_inline):
        if reason := tree.assign(conf, (group,), inline.as_group(group, made[group].parameters)):
            draft.report(group, reason, REFERENCE_REMEDY)
            return None
    return conf


def _report_unknown_keys(draft: Draft, conf: dict[str, Any]) -> None:
    for key in conf:
        if key not in VALUES and key not in draft.known.groups:
            message = "is set by a group beside the spec, and is not a key that kuiper knows"
            remedy = schema.nearest(key, (*VALUES, *draft.known.groups), page="docs/spec.md#job_conf")
            draft.problems.append(Problem(str(draft.known.folder), key, message, remedy))


def _declared_parameters(draft: Draft, conf: dict[str, Any], groups: Iterable[str]) -> dict[str, dict[str, Key]]:
    """Check the metadata of each choice, and return the parameters of the sound ones."""
    declared = {}
    for group in groups:
        faults, parameters = metadata.checked(group, conf.get(group))
        draft.problems += [Problem(draft.file(group), *fault) for fault in faults]
        if not faults:
            declared[group] = parameters
    return declared


def _used(draft: Draft, algorithm: dict[str, Any], values: dict[str, Any], has_recipe: bool) -> set[str]:
    """Return the optional groups and values that the algorithm uses; report others that the spec sets."""
    name, optional = draft.choice("algorithm").name, uses.optional(draft.known.groups)
    file = str(draft.known.files["algorithm"][name])
    draft.problems += [Problem(file, *fault) for fault in uses.unknown(algorithm, optional)]
    used = set(algorithm["_uses_"])
    if has_recipe:  # It has chosen the algorithm.
        used.add("recipe")
        optional.remove("recipe")
    for group in draft.known.groups:
        if group in used and group not in draft.chosen:
            draft.missing(group)
    chosen = {group: choice.name for group, choice in draft.chosen.items() if choice and group not in draft.unset}
    for problem in uses.unused(name, algorithm, {key: (values | chosen).get(key) for key in optional}):
        draft.report(*problem)
        draft.good.discard(problem[0])
    return used
