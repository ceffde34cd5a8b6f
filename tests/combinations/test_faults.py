"""The generated jobs find faults that are planted in the package."""

from dataclasses import replace

import pytest

from kuiper.algorithms.checkpointing import Checkpointer
from kuiper.algorithms.evaluation import Evaluator
from kuiper.learner.engines.builtin import Batched
from kuiper.learner.engines.user import UpdateEngine
from kuiper.learner.evaluation import evaluate
from kuiper.optim.torch_optimizer import TorchOptimizer
from kuiper.runtime.checks import self_check
from kuiper.tasks._own_step import StepTask
from tests.combinations.covering import stored
from tests.combinations.equivalences import breaches
from tests.combinations.jobs import job_of


def blank_statistics(original):
    """With the user's step, BatchNorm statistics are reset and never estimated."""
    return lambda model, *rest: [each.reset_running_stats() for each in model.reestimated] if isinstance(model.task, StepTask) else original(model, *rest)


def forgotten_state(original):
    """A resumed aggregator begins without its state."""
    return lambda self, state, prefix: {} if prefix == "rule " else original(self, state, prefix)


def no_terms(original):
    """The steps of a `local_update` lack clipping and the terms of the algorithm."""
    return lambda *arguments: lambda: None


def another_model_saved(original):
    """The saved model is not quite the one that was scored."""
    return lambda self, step, theta, *rest: original(self, step, theta * 0.98, *rest)


def no_schedule(original):
    """The user's optimizer ignores the schedule."""
    return lambda self, theta, gradient, state, lr_scale=1.0, *rest, **named: original(self, theta, gradient, state, 1.0, *rest, **named)


def no_proximal_term(original):
    """The batched engine leaves out the proximal term."""
    return lambda self, theta, nodes, numbers, training, rows: original(self, theta, nodes, numbers, replace(training, mu=0.0), rows)


FAULTS = {
    blank_statistics: (evaluate, "_estimate_batchnorm", {"model=batch_norm", "buffers=reestimate"}),
    forgotten_state: (Checkpointer, "_with_prefix", {"aggregator=foolsgold"}),
    no_terms: (UpdateEngine, "_terms", {"algorithm=fedprox"}),
    another_model_saved: (Evaluator, "save_model", {"model=tied"}),
    no_schedule: (TorchOptimizer, "step", {"schedule=cosine"}),
    no_proximal_term: (Batched, "updates", {"algorithm=fedprox"}),
}
"""Each fault, the function that it replaces, and the choices of the jobs that are searched for it."""


@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.__name__)
def test_a_planted_fault_is_found(root, monkeypatch, fault):
    monkeypatch.setattr(self_check, "_check", lambda *arguments: self_check.Verdict())  # it would refuse some of these jobs first
    owner, name, needed = FAULTS[fault]
    monkeypatch.setattr(owner, name, fault(getattr(owner, name)))
    assert any(next(breaches(job_of(ids), root), None) for ids in sorted(stored(), key=len) if needed <= set(ids))
