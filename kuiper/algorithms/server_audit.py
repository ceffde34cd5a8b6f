"""Find out what the user's `server_update` does with the algorithm's step, so that the record describes the run."""

import logging
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from itertools import compress
from typing import Any

import torch
from torch import Tensor

from kuiper._base.kernel_settings import exact_kernels
from kuiper._base.score import REJECTED
from kuiper.record import Recorder
from kuiper.results.caveats import UNADAPTED, UNCHECKED, UNDEFENDED, UNUSED, Caveats

log = logging.getLogger(__name__)

Outcome = tuple[Tensor, dict[str, Tensor]]
"""The model (d,) and the other tensors that a call of `server_update` leaves."""
Kept = Callable[[], dict[str, Tensor]]
_RELATIVE, _ROUNDING = 1e-3, 1e-6
"""Two models are equal if they differ by less than these parts of the round's change and of their norm."""
_MOST = 24
"""Checked rounds after which a function that changes the model only now and then is no longer watched in each."""
_SKETCH = 4093
"""Values of a sketch. It is a prime, so that the rows of a tensor do not line up with it."""
_RATES = ("influence", *REJECTED)
_FINDINGS = ("aggregates", "changes model", "leaves statistics", "does not repeat")


@dataclass(frozen=True, kw_only=True)
class AuditedJob:
    """The settings of a job that `server_update` can defeat.

    Attributes:
        parameters: the values at the start of the model's vector that are trainable.
        aggregation: the aggregator and pre-aggregators other than the mean, as in "aggregator krum".
        stepping: the other settings that shape the algorithm's step.
        attack: the name of an attack that alters messages, or "".
        is_adaptive: True if that attack searches against the aggregator.
        averages_statistics: True if the clients' running statistics are combined by the plain mean.
    """

    rounds: int
    parameters: int
    aggregation: Sequence[str]
    stepping: Sequence[str]
    attack: str
    is_adaptive: bool
    averages_statistics: bool
    self_check: bool


class ServerAudit:
    """Repeats `server_update` on copies of real answers in a few rounds, and gives the run its caveats.

    In rounds 1, 2, 4, 8, ... and in the last, the function also gets the model from before the algorithm's step. If it
    gives the same result, it discards that step. The verdict holds until the next such round. In the second round it is
    also called twice on equal inputs, which shows state that is kept elsewhere.
    """

    def __init__(self, job: AuditedJob, recorder: Recorder) -> None:
        self._job, self._recorder, self.self_check = job, recorder, job.self_check
        self._compares = bool(job.parameters and (job.attack or job.aggregation or job.stepping))
        self._warned: set[str] = set()
        self._without_step: Outcome | None = None
        self._with_step: Outcome | None = None
        self._is_changed = False
        self.state = {}

    @property
    def state(self) -> dict[str, Tensor]:
        """The findings for a checkpoint."""
        if not (self._verdicts or self._found):
            return {}
        found = torch.tensor([name in self._found for name in _FINDINGS])
        return {"rounds": torch.tensor(list(self._verdicts.items()), dtype=torch.int64).view(-1, 2), "findings": found}

    @state.setter
    def state(self, stored: dict[str, Tensor]) -> None:
        self._verdicts: dict[int, int] = dict(stored["rounds"].tolist()) if stored else {}
        """By checked round: 1 if the function used the step, 0 if it did not, and -1 if it changed nothing."""
        self._found = set(compress(_FINDINGS, stored["findings"].tolist() if stored else ()))

    def note_aggregate(self) -> None:
        """Note that the function has called `aggregate`."""
        self._found.add("aggregates")

    def rehearse(
        self,
        step: int,
        before: Tensor,
        stepped: Tensor,
        call: Callable[[Tensor], Outcome],
        undoing: AbstractContextManager[Any],
    ) -> None:
        """Make the extra calls of a round, ahead of the real one.

        Args:
            before, stepped: (d,) the model before and after the algorithm's step.
            call: runs the function on a model (d,), with copies of all else. Its errors are left to the real call.
            undoing: restores the user's global variables.
        """
        self._without_step = None
        repeats = step == min(2, self._job.rounds) and (self._job.self_check or self._compares)
        if not (repeats or self._is_due(step)):
            return
        with self._recorder.train_clock.paused(), undoing:
            if repeats:
                with suppress(Exception), exact_kernels(before.device):
                    if not _same_outcome(_condensed(call(stepped)), _condensed(call(stepped)), before):
                        self._found.add("does not repeat")
            if self._is_due(step):
                with suppress(Exception), exact_kernels(before.device):
                    # On a GPU, the real call may round otherwise.
                    self._with_step = None if before.is_cpu else _condensed(call(stepped))
                    self._without_step = _condensed(call(before))
                self._verdicts[step] = 1

    def _is_due(self, step: int) -> bool:
        if not self._compares or "does not repeat" in self._found:
            return False
        starts_late = "changes model" in self._found and self._last_verdict() == -1 and len(self._verdicts) < _MOST
        return step & (step - 1) == 0 or step == self._job.rounds or not self._verdicts or starts_late

    def _last_verdict(self) -> int:
        """Return that of the last checked round in which the function changed the model; -1 if there is none."""
        if "does not repeat" in self._found:
            return 1
        return next((verdict for verdict in reversed(self._verdicts.values()) if verdict >= 0), -1)

    def judge(self, step: int, before: Tensor, stepped: Tensor, result: Tensor, kept: Kept) -> None:
        """Take the model (d,) after the real call of a round, and update the caveats."""
        if self._compares:
            self._compare(step, before, stepped, result, kept)
        caveats = self._caveats(step)
        self._recorder.set_caveats(caveats)
        for label, text in caveats.items():
            may_be_withdrawn = not self._job.parameters and label != UNCHECKED and step < self._job.rounds
            if text and label not in self._warned and not may_be_withdrawn:
                self._warned.add(label)
                log.warning("%s", text)

    def _compare(self, step: int, before: Tensor, stepped: Tensor, result: Tensor, kept: Kept) -> None:
        count = self._job.parameters
        self._is_changed = not _is_close(stepped[:count], result[:count], before[:count])
        if self._is_changed:
            self._found.add("changes model")
        if (other := self._without_step) is None:
            return
        real, real_kept = self._with_step or _condensed((result, kept()))
        self._without_step = self._with_step = None
        if not self._is_changed or torch.equal(result[:count], before[:count]):  # Undoing a bad step is a use of it.
            self._verdicts[step] = 1 if self._is_changed else -1
        elif _same_outcome((other[0][:count], other[1]), (real[:count], real_kept), before[:count]):
            self._verdicts[step] = 0
            if self._job.averages_statistics and torch.equal(result[count:].nan_to_num(), stepped[count:].nan_to_num()):
                self._found.add("leaves statistics")

    def corrected(
        self, measured: dict[str, Any], before: Tensor, result: Tensor, honest_mean: Tensor | None
    ) -> dict[str, Any]:
        """Return the measures of the algorithm's step as they hold for the model `result` (d,) of the judged round."""
        if not self._is_changed:
            return measured
        if honest_mean is not None:
            error = (result - before - honest_mean)[: self._job.parameters]
            measured = measured | {"deviation": _norm(error)}
        return {name: each for name, each in measured.items() if self._last_verdict() == 1 or name not in _RATES}

    def _caveats(self, step: int) -> Caveats:
        job, found = self._job, self._found
        caveats = dict.fromkeys((UNUSED, UNADAPTED, UNDEFENDED), "")
        unused = [*(() if "aggregates" in found else job.aggregation), *job.stepping]
        if unused and (rounds := [str(each) for each, verdict in self._verdicts.items() if verdict == 0]):
            caveats[UNUSED] = (
                f"server_update discards the algorithm's step, so {' and '.join(unused)} had no effect on the "
                f"parameters (seen in round {', '.join(rounds)}); start from `model`, or leave that out of the spec"
            )
        is_outside = "aggregates" not in found and step >= min(2, job.rounds)
        if job.aggregation and is_outside and not job.parameters:
            caveats[UNUSED] = (
                f"no weights travel, and server_update did not call `aggregate`, so {' and '.join(job.aggregation)} "
                "had no effect; call it on the uploads"
            )
        if job.is_adaptive and is_outside and ("changes model" in found or not job.parameters):
            caveats[UNADAPTED] = (
                f"attack {job.attack} searches against the aggregator and does not see server_update, so a defence "
                "there looks stronger than it is; write the defence as an `aggregator`"
            )
        if job.attack and "leaves statistics" in found:
            caveats[UNDEFENDED] = (
                "server_update replaces the parameters, and leaves the running statistics at the mean over all "
                "clients, attackers included; set every tensor of `client.weights`, or write an `aggregator`"
            )
        if "does not repeat" in found:
            caveats[UNCHECKED] = (
                "server_update gives another result when it is called again on the same inputs, so it keeps values "
                "that no checkpoint holds; keep in `state` all that must last from round to round"
            )
        return caveats


def _condensed(outcome: Outcome) -> Outcome:
    """Replace the kept tensors by sketches, so that a call's copy of the server's state is freed before the next."""
    return outcome[0], {name: _sketch(each) for name, each in outcome[1].items()}


def _sketch(tensor: Tensor) -> Tensor:
    """Return a copy of a small tensor, and a fixed random projection of a large one, which roughly keeps distances."""
    if tensor.layout is not torch.strided or (count := tensor.numel() // _SKETCH) < 2:
        return tensor.clone()
    if not tensor.is_floating_point():
        return tensor.new_zeros(()).expand(tensor.shape)  # Only its shape is compared.
    values = tensor.flatten().float()
    values = values if values.sum().isfinite() else values.nan_to_num(0.0, 0.0, 0.0)
    rows, rest = values.tensor_split([count * _SKETCH])
    draws = torch.rand(count, generator=torch.Generator().manual_seed(0), device="cpu") - 0.5
    factors = (draws + 0.75 * draws.sign()).to(rows)  # near 1 or -1, and all different, so that none cancel
    return torch.cat([factors @ rows.view(count, -1), rest])


def _norm(values: Tensor) -> float:
    return float(torch.linalg.vector_norm(values, dtype=torch.float64))


def _is_close(first: Tensor, second: Tensor, origin: Tensor | None = None) -> bool:
    """Compare two tensors, relative to the second one's distance from an origin. Values that are not finite are 0."""
    if torch.equal(first, second):
        return True
    first, second = (each.nan_to_num(0.0, 0.0, 0.0) for each in (first, second))
    change = second if origin is None else second - origin.nan_to_num(0.0, 0.0, 0.0)
    return _norm(first - second) <= _RELATIVE * _norm(change) + _ROUNDING * _norm(second)


def _same_outcome(first: Outcome, second: Outcome, before: Tensor) -> bool:
    """Compare the models of two calls, and their other floating-point tensors."""
    (model, ours), (other, theirs) = first, second
    if {name: each.shape for name, each in ours.items()} != {name: each.shape for name, each in theirs.items()}:
        return False
    real = [name for name, each in ours.items() if each.is_floating_point()]
    return _is_close(model, other, before) and all(_is_close(ours[name], theirs[name]) for name in real)
