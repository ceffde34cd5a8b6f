"""Apply a `recipe`: the functions and the base algorithm that its file lists under `_sets_`."""

from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from kuiper import registry
from kuiper.config import tree
from kuiper.config.choices import Choice
from kuiper.config.composition.draft import Draft
from kuiper.config.metadata import MISSING
from kuiper.errors import SpecError
from kuiper.spec import schema
from kuiper.spec.problems import Kind

_LOSSES = ("cross_entropy", "nll")
"""The cross entropy of log-probabilities is their nll."""
_COMBINE = "combine both in a copy: `kuiper init --from {}`"


def apply_recipe(draft: Draft) -> None:
    """Give the draft the choices of the spec's recipe. Its spec keeps only the keys that later steps read."""
    job_conf = draft.spec.job_conf
    if job_conf.get("recipe") is None:
        for key in _take(draft, "recipe").keys() - {"recipe"}:
            remedy = "write it beside `recipe: NAME`, in job_conf or in a method"
            draft.report(key, "is set, and this job has no recipe", remedy, kind=Kind.UNUSED)
        return
    name, sets = _definition(draft, job_conf["recipe"])
    location = draft.spec.location("job_conf", "recipe")
    if "train_step" in sets and job_conf.get("loss") in _LOSSES:  # The step computes that loss itself.
        _take(draft, "loss")
    for key, value in sets.items():
        if key == "algorithm":
            _choose_algorithm(draft, name, *registry.split(value))
        else:
            _refuse_written(draft, name, key)
            draft.choose(key, value, lambda *_: location)


def check_classifier(draft: Draft, conf: dict[str, Any]) -> None:
    """Refuse a task or a loss with which the other methods of a study would train, and the recipe would not."""
    if not draft.good >= {"recipe", "task", "loss"} or "_target_" in conf["recipe"]:  # That is a user's own group.
        return
    reason = f"the recipe {conf['recipe']['_name_']} trains with the cross entropy of a classifier's only output"
    remedy = f"edit a copy of it: `kuiper init --from {conf['recipe']['_name_']}`"
    if conf["task"]["_targets_"] != "classes" or _LOSSES[0] not in conf["task"]["_losses_"]:
        draft.report("task", f"is {conf['task']['_name_']}, and {reason}", remedy)
    elif conf["loss"] not in (None, *_LOSSES):
        draft.report("loss", f"is set, and {reason}", f"write `loss: null` beside the recipe, or {remedy}")
    elif conf["predictions"] is not None:
        draft.report("predictions", f"is set, and {reason}", f"let the model return only its logits, or {remedy}")


def _definition(draft: Draft, word: Any) -> tuple[str, dict[str, Any]]:
    """Return the name of a recipe and the keys that it sets. The later steps report one that cannot be read."""
    with suppress(SpecError):
        name = registry.split(word)[0]
        if name in draft.known.files["recipe"]:
            return name, tree.choice("recipe", name, draft.known.folder).get("_sets_", {})
    return "", {}


def _take(draft: Draft, group: str) -> dict[str, Any]:
    """Remove a key and its dotted keys from the draft's spec, and return them."""
    job_conf = draft.spec.job_conf
    taken = {key: value for key, value in job_conf.items() if key.partition(".")[0] == group}
    if taken:
        draft.spec = replace(draft.spec, job_conf={key: job_conf[key] for key in job_conf if key not in taken})
    return taken


def _refuse_written(draft: Draft, recipe: str, function: str) -> None:
    """Report the spec's own value for a function of the recipe. In a study, a parameter may be for another method."""
    for key, value in _take(draft, function).items():
        if key != function:
            remedy = f"write `recipe.NAME` for a parameter that `kuiper choices {recipe}` lists"
            draft.report(key, f"is set, and {function} is that of the recipe {recipe}", remedy, kind=Kind.UNUSED)
        elif value is not None:
            remedy = f"write `{key}: null` beside the recipe, or {_COMBINE.format(recipe)}"
            draft.report(key, f"is set, and the recipe {recipe} has its own", remedy, f"{key}=null")


def _choose_algorithm(draft: Draft, recipe: str, name: str, fixed: dict[str, Any]) -> None:
    """Choose the recipe's algorithm, with the parameters that the spec has written for it or for plain averaging."""
    table, plain = registry.table("algorithm"), registry.plain_averaging()
    for key, value in _take(draft, "algorithm").items():
        draft.choose(key, value, partial(draft.spec.location, "job_conf", key))
    choice = draft.chosen.setdefault("algorithm", Choice(plain, draft.spec.location("job_conf", "recipe")))
    if choice is None:
        return
    if choice.name not in (name, plain, MISSING):
        remedy = f"write `algorithm: {plain}` beside the recipe, or {_COMBINE.format(recipe)}"
        draft.report("algorithm", f"is {choice.name}, and the recipe {recipe} builds on {name}", remedy)
        draft.chosen["algorithm"] = None
        return
    for parameter, value in fixed.items():
        if choice.parameters.get(parameter) not in (None, value):
            message = f"is set, and the recipe {recipe} needs {schema.shown(value)}"
            draft.report(f"algorithm.{parameter}", message, "leave it out")
    if choice.name != name and table.get(name, {}).get("_all_clients_"):  # It averages nothing.
        cohort, clients = table[plain]["clients_per_round"], draft.spec.job_conf.get("num_workers")
        choice.parameters.setdefault("clients_per_round", min(cohort, clients) if type(clients) is int else cohort)
        choice.parameters.pop("weighting", None)
    choice.name = name
    choice.parameters |= fixed
