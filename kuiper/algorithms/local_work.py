"""The work of the user's `local_update` on the virtual clock, in passes over the batches of a call."""

from collections.abc import Iterable

import numpy as np

from kuiper.algorithms.parts import JobParts
from kuiper.link.answer_sizes import AnswerPasses, AnswerSizes
from kuiper.results.caveats import MISJUDGED, WORK_ESTIMATED

ASSUMED_PASSES = "assumed passes "
"""Prefix of a server's `AnswerPasses` in a checkpoint."""
_NOT_COUNTED = (
    "local_update trains on samples that the virtual clock cannot count, such as cached ones or those of a "
    "DataLoader's workers; return a dict with `trained_samples`"
)


def assumed_passes(job: JobParts, samples_per_pass: int | np.ndarray) -> AnswerPasses | None:
    """Return a server's estimates, which begin with the trial's work; None if the job does not measure work."""
    facts = job.learner.model.step.facts
    if facts.work is None:
        return None
    if facts.work.epochs:
        return AnswerPasses(facts.work.epochs * job.learner.samples(job.nodes) / samples_per_pass)
    return AnswerPasses(facts.work.in_passes(facts.trial_batches * job.learner.batch_size))


def measured_passes(job: JobParts, nodes: np.ndarray, samples: int | np.ndarray) -> np.ndarray:
    """Return the passes (k,) of each node's last call, given the samples of one pass: one number, or (k,)."""
    works = [job.learner.model.step.take_work(node) for node in nodes.tolist()]
    if any(work.is_estimate for work in works):
        job.recorder.set_caveats({WORK_ESTIMATED: _NOT_COUNTED})
    per_pass = np.broadcast_to(samples, len(nodes))
    return np.array([work.in_passes(each) for work, each in zip(works, per_pass, strict=True)])


def note_misjudged(job: JobParts, estimates: Iterable[AnswerSizes | None], asynchronous: bool = False) -> None:
    """Give the run a caveat if the virtual clock has chosen clients by wrong estimates."""
    rounds = sum(each.misjudged for each in (*estimates, job.own_server and job.own_server.sizes) if each)
    if asynchronous:
        text = "a client was charged the work or the upload of its previous call or of the trial, and its own differed"
    else:
        text = (
            "other clients would have answered first with their true work and uploads; the virtual clock chooses by "
            "each client's last call, because a deadline, overcommit or availability lets only some count"
        )
    job.recorder.set_caveats({MISJUDGED: f"in {rounds} of the rounds, {text}" if rounds else ""})
