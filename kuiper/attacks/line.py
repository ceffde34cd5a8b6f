"""Trying a rule on attackers that all send one row of a line, mu + u + t v, for many t.

The inner products of the honest rows, u and v are computed once; those of the rows at t follow from them. A rule that
needs distances only is then n x n arithmetic. Others see a sample of the columns, where there are many.

Letters: h honest rows, n rows (honest and attackers), p = n + 1 points (the rows, then the origin), w sampled columns.
"""

import math
from functools import cached_property

import numpy as np
import torch
from torch import Tensor

from kuiper import registry
from kuiper.aggregation import Rule, batched, kernels
from kuiper.aggregation.gram import GramView, gram
from kuiper.aggregation.split import SplitRule
from kuiper.attacks._moments import mean_and_deviation, shifted
from kuiper.boundary.calling import UserFunction
from kuiper.errors import JobFailed

SAMPLED = 1024
"""Columns in a sample; of four times as many or fewer all are taken."""


class Line:
    """Attackers at mu + t v, or at t v; and what a rule makes of them and the honest rows.

    Args:
        honest_hd: (h, d), h >= 1; not changed.
        count: attackers.
        rule: the receiver's; only copies of its state are touched.
        mean_d, deviation_d, along_d: mu, the honest rows' deviation from it, and v, (d,) float64. The deviation
            guides the sample; None takes that of a few rows, if a sample is needed.
        from_origin: the line leads through the origin, not through mu.
    """

    def __init__(
        self,
        honest_hd: Tensor,
        count: int,
        rule: Rule | SplitRule,
        mean_d: Tensor,
        deviation_d: Tensor | None,
        along_d: Tensor,
        from_origin: bool = False,
    ) -> None:
        parts = rule.parts(honest_hd.shape[1]) if hasattr(rule, "parts") else [(rule, slice(None))]
        self._parts = [
            Part(
                honest_hd[:, c],
                count,
                one,
                mean_d[c],
                None if deviation_d is None else deviation_d[c],
                along_d[c],
                from_origin,
            )
            for one, c in parts
        ]

    def moved(self, t: float) -> float:
        """Return the distance of the rule's result from mu; -inf where the rule refuses the rows."""
        try:
            return math.sqrt(sum(part.squared_move(t) for part in self._parts))
        except JobFailed:  # a factor that the rule refuses is no attack
            return -math.inf

    def influence(self, t: float) -> float | None:
        """Return the attackers' share of the result's weight; None of a rule whose result is no weighted mean."""
        try:
            return self._parts[0].influence(t)
        except JobFailed:
            return 0.0


class Part:
    """The line in the columns of one rule; see `Line`."""

    def __init__(
        self,
        honest_hd: Tensor,
        count: int,
        rule: Rule,
        mean_d: Tensor,
        deviation_d: Tensor | None,
        along_d: Tensor,
        from_origin: bool,
    ) -> None:
        registry.require_defined(rule.pre_confs, rule.conf, len(honest_hd) + count, rule.f)
        self.honest_hd, self.honest, self.count, self.rule = honest_hd, len(honest_hd), count, rule
        self.mean_d, self.deviation_d, self.along_d = mean_d, deviation_d, along_d
        self.from_origin = from_origin

    @np.errstate(over="ignore", invalid="ignore")
    def squared_move(self, t: float) -> float:
        view = LineView(self, t)
        result_w, weights_n = self._sampled_rule.copy().of_mixture(view)
        if result_w is not None:
            moved_w = result_w.numpy() - self._sampled[1]
            return float(moved_w @ moved_w)
        assert weights_n is not None
        weights_p = np.append(weights_n, 1 - weights_n.sum())
        return max(float(weights_p @ view.products @ weights_p), 0.0)

    @np.errstate(over="ignore", invalid="ignore")
    def influence(self, t: float) -> float | None:
        rule = self._sampled_rule.copy()
        if rule.of_mixture(LineView(self, t))[0] is not None:
            return None
        return rule.influence(range(self.honest, self.honest + self.count))

    @cached_property
    def _sampled_rule(self) -> Rule:
        """A copy of the rule, with its context and state in the sampled columns."""

        def sampled(value: Tensor) -> Tensor:
            is_vector = self._sample is not None and value.shape == self.mean_d.shape
            return torch.from_numpy(self._of(value)) if is_vector else value.cpu()

        rule = self.rule.copy()
        rule.context = rule.context.columns(lambda vector: torch.from_numpy(self._of(vector)))
        rule.state = {
            name: each.copy(sampled) if isinstance(each, UserFunction) else sampled(each)
            for name, each in rule.state.items()
        }
        return rule

    def rows(self, t: float) -> Tensor:
        """Return sampled columns of the rows (n, w), which the next call changes."""
        rows_nw, mean_w, along_w = self._sampled
        rows_nw[self.honest :] = (t * along_w if self.from_origin else mean_w + t * along_w).astype(rows_nw.dtype)
        return torch.from_numpy(rows_nw)

    @cached_property
    def _sampled(self) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
        """Columns of the rows (n, w), those of attackers unset, of mu and of v (w,)."""
        honest_hw = self._of(self.honest_hd)
        rows_nw = np.concatenate([honest_hw, np.empty_like(honest_hw, shape=(self.count, honest_hw.shape[1]))])
        return rows_nw, self._of(self.mean_d), self._of(self.along_d)

    def _of(self, values: Tensor) -> np.ndarray:
        """Return the sampled columns of vectors (..., d), float32 or float64: NumPy begins an operation sooner."""
        dtype = torch.float64 if values.dtype == torch.float64 else torch.float32  # factors may be large
        if self._sample is None:
            return values.to("cpu", dtype).numpy()
        columns, scale_w = self._sample
        picked = values.index_select(-1, torch.from_numpy(columns).to(values.device)).to("cpu", dtype).numpy()
        return picked * scale_w.astype(picked.dtype)

    @cached_property
    def _sample(self) -> tuple[np.ndarray, np.ndarray] | None:
        """Sampled columns and their factors: every 1/w-th part of the columns' shares of the variance and of v.

        A third of the sample is for all columns alike. A column with a large share may be there more than once.
        """
        if len(self.mean_d) <= 4 * SAMPLED or "layers" in self.rule.requires:
            return None
        deviation_d = mean_and_deviation(self.honest_hd[:4])[1] if self.deviation_d is None else self.deviation_d
        sampled_columns = kernels.sampled_columns if deviation_d.is_cpu else batched.sampled_columns
        columns, shares = sampled_columns(deviation_d, self.along_d, SAMPLED)
        return columns, 1 / np.sqrt(SAMPLED * shares)

    @cached_property
    def _given(self) -> np.ndarray:
        """Inner products of the honest rows, the origin and mu + v about mu, (h + 2, h + 2)."""
        given = products_about_mean(self.honest_hd, self.mean_d, self.along_d)
        if not np.isfinite(given).all():
            raise JobFailed(
                f"an attack that searches against {self.rule} found honest rows that are not finite or overflow",
                "honest nodes diverged: lower the learning rate",
            )
        return given

    @cached_property
    def powers(self) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
        """Inner products of the points about mu as a polynomial of t: those with t^0, t^1 and t^2, (p, p) each."""
        given, h, n = self._given, self.honest, self.honest + self.count
        fixed, moving = np.zeros((n + 1, h + 2)), np.zeros((n + 1, h + 2))  # points = (fixed + t moving) @ those given
        fixed[np.r_[:h, n], np.r_[:h, h]] = 1
        fixed[h:n, h], moving[h:n, h + 1] = self.from_origin, 1
        cross = fixed @ given @ moving.T
        return fixed @ given @ fixed.T, cross + cross.T, moving @ given @ moving.T


def products_about_mean(honest_hd: Tensor, mean_d: Tensor, along_d: Tensor) -> np.ndarray:
    """Return the inner products of the honest rows, the origin and mu + v about mu, (h + 2, h + 2).

    They come from one Gram product about mu + v, where the honest rows' mean is -v. v (d,) should be about as long as
    the rows are from each other: beside a much longer one their distances have fewer digits.
    """
    h = len(honest_hd)
    about = gram(honest_hd, shifted(mean_d, along_d, 1, honest_hd.dtype))
    to_mean = np.vstack([np.eye(h + 1), np.zeros(h + 1)])
    to_mean[:, :h] -= 1 / h
    with np.errstate(invalid="ignore"):
        return to_mean @ about @ to_mean.T


class LineView(GramView):
    """The rows at t, as a rule sees them: products at hand, sampled columns made when they are first looked at."""

    is_known = True

    def __init__(self, part: Part, t: float, mixture_mn: np.ndarray | None = None, f: int | None = None) -> None:
        self.part, self.t, self.mixture_mn = part, t, mixture_mn
        self.f, self.rule = part.rule.f if f is None else f, part.rule.conf["_name_"]
        self.centre_d, self.n = None, part.honest + part.count
        self.median_of = self.n
        self.far = np.zeros(len(self), bool)

    @cached_property
    def rows_nd(self) -> Tensor:  # type: ignore[override]
        return self.part.rows(self.t)

    @cached_property
    def products(self) -> np.ndarray:
        """Inner products of the points about mu, (p, p)."""
        constant, linear, square = self.part.powers
        return constant + self.t * (linear + self.t * square)

    @cached_property
    def _products(self) -> tuple[np.ndarray, np.ndarray]:
        return self.products, np.zeros(self.n, bool)

    @cached_property
    def gram_mm(self) -> np.ndarray:
        return self.products[:-1, :-1].copy() if self.mixture_mn is None else super().gram_mm

    def mixed(self, weights_km: np.ndarray, f: int) -> LineView:
        return LineView(self.part, self.t, self.of(weights_km), f)
