"""Name the scores that are computed without the user's `evaluate`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kuiper._base.score import ATTACK_SUCCESS
from kuiper.learner import Learner


def unfilled_state(conf: Mapping[str, Any], learner: Learner) -> str:
    """Return the caveat of a job whose step keeps a `state` that `evaluate` names but never gets; '' for others."""
    evaluate = getattr(getattr(learner.model.task, "_user_metrics", None), "evaluate", None)
    if not (evaluate and evaluate.lacks_state and "state" in learner.model.step.facts.takes) or conf["personal_model"]:
        return ""
    return (
        "evaluate keeps its default for `state`, so no score describes a model that clients keep there; "
        "remove the default, or load that model in a `personal_model`"
    )


def bypassed_scores(conf: Mapping[str, Any], learner: Learner) -> str:
    """Return the caveat of a job with an `evaluate` and scores that need a prediction per sample; '' for others."""
    names = [*([] if learner.batches.poisoning is None else [ATTACK_SUCCESS.name]), *learner.by_class]
    if not (names and conf.get("evaluate")):
        return ""
    return (
        f"{' and '.join(names)} {'use' if names[1:] else 'uses'} the model's largest output and not `evaluate`; "
        "if your function predicts by another rule, put that rule in the model's `forward`"
    )
