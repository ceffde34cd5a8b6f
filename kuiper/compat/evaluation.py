"""The evaluation functions of 0.2.0, which took a whole job. They are methods of `Evaluator` now."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from kuiper.algorithms.evaluation import Evaluator
from kuiper.algorithms.reports import MOVED as MOVED


def _taking_job(method: Callable[..., Any]) -> Callable[..., Any]:
    return lambda job, *args, **keywords: method(Evaluator.of(job), *args, **keywords)


evaluate_models = _taking_job(Evaluator.evaluate_models)
save_model = _taking_job(Evaluator.save_model)
scores_of_nodes = _taking_job(Evaluator.scores_of_nodes)
