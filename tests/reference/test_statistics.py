"""Intervals, tests and the marks of a table agree with SciPy and with their definitions."""

from itertools import combinations

import numpy as np
import pytest
from scipy import stats

from kuiper._base.score import ACCURACY, Score
from kuiper.analysis.curves import half_width
from kuiper.analysis.entries import Entry, mark_best
from kuiper.analysis.statistics import holm, paired_p


def closed_bonferroni(p: list[float]) -> list[float]:
    """Holm's procedure as a closed test: the largest Bonferroni p-value of any family that holds the hypothesis."""
    families = [family for size in range(len(p)) for family in combinations(range(len(p)), size + 1)]
    return [max(min(1, len(f) * min(p[j] for j in f)) for f in families if i in f) for i in range(len(p))]


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("seeds", [2, 3, 8])
def test_interval_and_p_values(seeds: int) -> None:
    first, second = np.random.default_rng(seeds).normal(90, 1, (2, seeds))
    low, high = stats.ttest_1samp(first, 0).confidence_interval(0.95)
    assert half_width(first[:, None])[0] == pytest.approx((high - low) / 2)
    assert paired_p(first, second) == pytest.approx(stats.ttest_rel(first, second).pvalue)
    p = list(np.random.default_rng(seeds).random(6) ** 2)
    assert holm(p) == pytest.approx(closed_bonferroni(p))


@pytest.mark.parametrize("dtype", [np.float32, np.float64])
def test_differences_that_are_equal_up_to_rounding_get_the_sign_test(dtype: type) -> None:
    for correct in np.random.default_rng(0).permutation(np.arange(200, 290)).reshape(-1, 3).astype(dtype):
        assert paired_p(100 * (correct + 1) / 297, 100 * correct / 297) == stats.binomtest(3, 3).pvalue
        assert paired_p(correct / 297 * 100, 100 * correct / 297) == 1


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("score", [ACCURACY, Score("loss", "loss", "", True)], ids=["higher", "lower"])
def test_marks_of_several_comparisons(score: Score) -> None:
    rng, correction_mattered = np.random.default_rng(0), 0
    for _ in range(20):
        values = rng.normal(50, 5, 4) + rng.normal(0, 0.6, (5, 4)) + np.arange(5)[:, None] * 0.6
        column = [Entry(row.mean(), None, {int(seed): row[seed] for seed in rng.permutation(4)}) for row in values]
        mark_best(column, score)
        top = (np.argmin if score.lower_is_better else np.argmax)(values.mean(1))
        p = stats.ttest_rel(np.delete(values, top, 0), np.tile(values[top], (4, 1)), axis=1).pvalue
        alike = np.array(closed_bonferroni(list(p))) >= 0.05
        assert [entry.best for entry in column] == [index == top for index in range(5)]
        assert [entry.like_best or entry.is_undecided for entry in column] == np.insert(alike, top, False).tolist()
        correction_mattered += (alike != (p >= 0.05)).any()
    assert correction_mattered


def has_higher_mean(first: dict, second: dict) -> bool:
    """Compare two methods on the seeds that both have, or on all if they share none."""
    shared = first.keys() & second.keys()
    return np.mean([first[seed] for seed in shared or first]) > np.mean([second[seed] for seed in shared or second]) + 1e-9


def test_marks_with_ties_constant_differences_and_unequal_seeds() -> None:
    rng, seen = np.random.default_rng(0), set()
    for _ in range(150):
        shared = rng.integers(0, 3, 7) * rng.integers(2)
        rows = [50.0 + shared + rng.integers(3) + rng.integers(0, 2, 7) * rng.integers(2) for _ in range(4)]
        values = [{int(seed): row[seed] for seed in rng.permutation(7)[: rng.integers(1, 8)]} for row in rows]
        column = [Entry(np.mean([*each.values()]), None, each) for each in values]
        mark_best(column, ACCURACY)
        unbeaten = [entry for entry in column if not any(has_higher_mean(other.values, entry.values) for other in column)]
        assert [entry.best for entry in column] == [any(entry is each for each in unbeaten) for entry in column]
        if not unbeaten:  # On different shared seeds, each can lose to another.
            continue
        top, expected = max(unbeaten, key=lambda entry: (entry.count, [*entry.values.values()])), {}
        for index, entry in enumerate(column):
            pairs = [(top.values[seed], value) for seed, value in entry.values.items() if seed in top.values]
            differences = {a - b for a, b in pairs}
            if entry is top or len(pairs) < 2:
                kind = "top" if entry is top else "too few"
            elif differences == {0}:
                kind, expected[index] = "tie", 1.0
            elif len(differences) == 1:
                kind, expected[index] = "sign", stats.binomtest(0, len(pairs)).pvalue
            else:
                kind, expected[index] = "t", stats.ttest_rel(*zip(*pairs, strict=True)).pvalue
            seen.add(kind)
        adjusted = dict(zip(expected, closed_bonferroni([*expected.values()]), strict=True))
        for index, entry in enumerate(column):
            assert entry.p_value == pytest.approx(adjusted.get(index))
            assert (entry.like_best or entry.is_undecided) == (not entry.best and adjusted.get(index, 0) >= 0.05)
            if entry.like_best or entry.is_undecided:
                gaps = [top.values[seed] - value for seed, value in entry.values.items() if seed in top.values]
                ends = stats.ttest_1samp(gaps, 0).confidence_interval() if len({*gaps}) > 1 else gaps
                assert entry.like_best == (np.abs(ends).max() <= 0.05 * top.mean)
    assert seen == {"top", "too few", "tie", "sign", "t"}
