"""The policy `on_nan` about rows and losses that are not finite: each is named with its node and step.

It looks at what single nodes send. What has become of the run is `kuiper.record.divergence`'s.
"""

from dataclasses import replace

import numpy as np
import torch

from kuiper._base.node_sets import among
from kuiper.aggregation.sums import are_finite
from kuiper.errors import JobFailed
from kuiper.link import Gathered, Received
from kuiper.record import Recorder

UPLOAD = "upload"
"""Column that is NaN for the clients whose upload is not finite, and else 0."""


class NonFinitePolicy:
    """Looks for NaN and Inf.

    Args:
        policy: 'stop' ends the job, 'drop' leaves the rows out; None leaves them to the rule (robust
            ones put them infinitely far away), looks at losses only, and says so once.
        unit: what one iteration is called.
    """

    def __init__(self, policy: str | None, recorder: Recorder, unit: str = "step") -> None:
        self.policy = policy
        self.unit = unit
        self.recorder = recorder
        self._said = False

    def passed(self, step: int, nodes: np.ndarray, rows: torch.Tensor, losses: np.ndarray) -> np.ndarray:
        """Mask (m,) of the usable rows.

        Raises:
            JobFailed: one is not finite, and the policy is to stop.
        """
        finite = np.isfinite(losses)
        if self.policy is not None:
            finite &= are_finite(rows)
        if finite.all():
            return finite
        bad = nodes[~finite].tolist()
        if self.policy == "stop":
            raise JobFailed(
                f"{self.unit} {step}: NaN or Inf from nodes {bad}",
                "lower optimizer.lr, use a robust aggregator, or set on_nan: drop",
            )
        if self.policy == "drop" or not self._said:
            self._said = True
            self.recorder.log.warning("%s %d: NaN or Inf from nodes %s", self.unit, step, bad)
            self.recorder.metrics.event("not_finite", step=step, nodes=bad, dropped=self.policy == "drop")
        return finite if self.policy == "drop" else np.ones(len(nodes), bool)

    def gathered(self, step: int, rows: Gathered) -> Gathered:
        """Return the usable rows of a gather.

        Raises:
            JobFailed: rows are not finite, and the policy is to stop; or none is finite.
        """
        losses = rows.columns.get("loss", np.zeros(len(rows.nodes))) + rows.columns.get(UPLOAD, 0)
        kept = self.passed(step, rows.nodes, rows.rows, losses)
        if not kept.any():
            raise self.nothing_left(step, len(kept))
        return rows.only(kept)

    def received(self, step: int, received: Received, receivers: np.ndarray) -> Received:
        """Return the usable rows that these receivers get from their neighbours."""
        rows = received.gathered
        asked = among(rows.nodes, received.exchange.senders_to(receivers))
        if self.policy is None or not asked.any():
            return received
        theirs, kept = rows.only(asked), asked.copy()
        kept[asked] = self.passed(
            step, theirs.nodes, theirs.rows, theirs.columns.get(UPLOAD, np.zeros(len(theirs.nodes)))
        )
        return received if (kept == asked).all() else replace(received, gathered=rows.only(kept))

    def nothing_left(self, step: int, nodes: int) -> JobFailed:
        """Return the error of a step without a usable row."""
        return JobFailed(f"{self.unit} {step}: NaN or Inf from all {nodes} nodes", "lower optimizer.lr")


def finite_models(thetas_kd: torch.Tensor) -> np.ndarray:
    """Mask (k,) of the models without a NaN or an infinity; a row that is expanded to all is read once."""
    return are_finite(thetas_kd) if thetas_kd.stride(0) else are_finite(thetas_kd[:1]).repeat(len(thetas_kd))
