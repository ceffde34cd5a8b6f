"""The server's rounds under differential privacy: who takes part, what is released, and what it costs."""

from typing import Any

import numpy as np
import torch

from kuiper.aggregation.sums import divided
from kuiper.algorithms.parts import JobParts
from kuiper.errors import JobFailed
from kuiper.optim.local_dp import Forked, Gaussian, LocalPrivacy
from kuiper.privacy.accountant import epsilon_of, noise_for
from kuiper.record.privacy import PrivacyLedger, epsilon_covers


class PrivateRounds:
    """Samples cohorts, releases their noised mean, and counts the releases.

    With seeded randomness, a round that is repeated after a resume releases the same values again and counts once.
    With the system's randomness it is a new release. A ledger on disk counts those, because checkpoints go back.

    Args:
        expected: q N, the mean size of a cohort.

    Attributes:
        noise: the noise multiplier.
        released: noised means so far, in all attempts of the run, without those of a fork's parent.
    """

    def __init__(self, job: JobParts, expected: int) -> None:
        assert job.central_dp is not None
        self._job, self._mechanism = job, job.central_dp
        self._expected, self._rate = expected, expected / len(job.nodes)
        target, delta = self._mechanism.epsilon, self._mechanism.delta
        self._planned, earlier = job.steps - self._mechanism._first, self._mechanism._earlier or ()
        noise = noise_for(target, self._rate, self._planned, delta, earlier) if target else self._mechanism.noise
        self.noise = noise or 0.0
        self.released = kept = max(0, job.checkpoints.step - self._mechanism._first)
        self._ledger = None
        if self.noise and self._mechanism.is_secret:
            self._ledger = PrivacyLedger(job.recorder.metrics.path.parent)
            self.released, self.noise = self._ledger.read(kept) or (0, self.noise)
        self._repeated = self.released - kept
        self._epsilon = self._spent()

    @property
    def exhausted(self) -> bool:
        """True if one more release would exceed the target epsilon."""
        return self._mechanism.epsilon is not None and self.released >= self._planned

    def announce(self) -> None:
        """Log the cost of a resume."""
        if self._repeated:
            ends = f"; to stay within the target, training ends {self._repeated} rounds early"
            self._job.recorder.log.warning(
                "central_dp: %d rounds after the checkpoint count in epsilon%s",
                self._repeated,
                ends if self._mechanism.epsilon else "",
            )

    def cohort(self, step: int) -> np.ndarray:
        """Return the ascending ids of the clients to ask; maybe none."""
        job = self._job
        if self.exhausted:
            return job.senders[:0]
        return np.intersect1d(self._mechanism.cohort(len(job.nodes), self._rate, job.seed, step), job.senders)

    def release(self, step: int, rows_md: torch.Tensor) -> torch.Tensor:
        """Count a round, then return the noised sum (d,) of its clipped updates (m, d), divided by q N."""
        job = self._job
        assert not self.exhausted
        self.released += 1
        self._epsilon = self._spent()
        if self._ledger is not None:
            self._ledger.write(self.released, self.noise, self._epsilon, self._mechanism.delta)
        total = self._mechanism.clipped_sum(rows_md.to(job.theta.device))
        if self.noise:
            self._mechanism.add_noise(total, self.noise, job.seed, step)
        total[len(total) - job.learner.model.flags :] = 0.0  # a model has no values in the places of a gradient's flags
        return divided(total, self._expected, job.theta.dtype)

    def metrics(self) -> dict[str, Any]:
        """Return what each round records; no epsilon without noise.

        Raises:
            JobFailed: the algorithm has ended a round without this class.
        """
        if not self.released:
            raise JobFailed(
                "the algorithm has changed the model without clipping and noise",
                "keep the `serve` of FedAvg, or remove `_central_dp_` from the algorithm's group file",
                key="central_dp",
            )
        randomness = self._mechanism.randomness
        covers = epsilon_covers("central_dp", randomness)
        spent = {"epsilon": self._epsilon, "epsilon_covers": covers} if self.noise else {}
        repeated = {"repeated_rounds": self._repeated} if self._repeated else {}
        return {**spent, "noise_multiplier": self.noise, "randomness": randomness, **repeated}

    def _spent(self) -> float:
        if not self.noise or self._mechanism._earlier is None:
            return np.inf
        return epsilon_of(self.noise, self._rate, self.released, self._mechanism.delta, self._mechanism._earlier)


class LocalBudget:
    """The epsilon of `local_dp`, for the client that was asked most often.

    With the system's randomness, a ledger counts the rounds that resumes repeat, as for `PrivateRounds`. That client is
    assumed to have taken part in all of them.
    """

    def __init__(self, job: JobParts, mechanism: LocalPrivacy) -> None:
        own, first = (mechanism.own, mechanism.first) if isinstance(mechanism, Forked) else (mechanism, 0)
        self._mechanism, self._randomness = mechanism, getattr(own, "randomness", None)
        self._secret = own if isinstance(own, Gaussian) and own.noise and own.randomness == "system" else None
        self._released = kept = max(0, job.checkpoints.step - first)
        if self._secret:
            self._ledger = PrivacyLedger(job.recorder.metrics.path.parent)
            self._released, _ = self._ledger.read(kept) or (0, None)
        self._repeated = self._released - kept

    def count_round(self, asked: torch.Tensor) -> None:
        """Count a round before its clients are asked, given how often each (n,) was asked before."""
        if self._secret:
            self._released += 1
            most = self._mechanism.epsilon(int(asked.max()) + self._repeated + 1) or 0.0
            self._ledger.write(self._released, self._secret.noise, most, self._secret.delta)

    def metrics(self, asked: torch.Tensor) -> dict[str, Any]:
        """Return what each round records; {} without a guarantee."""
        if (epsilon := self._mechanism.epsilon(int(asked.max()) + self._repeated)) is None:
            return {}
        repeated = {"repeated_rounds": self._repeated} if self._repeated else {}
        return {"epsilon": epsilon, "epsilon_covers": epsilon_covers("local_dp", self._randomness), **repeated}
