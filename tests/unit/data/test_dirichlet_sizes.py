"""The Dirichlet splits of papers, against the sizes and skew that their definitions give."""

import numpy as np
import pytest

from kuiper import random
from kuiper.data.partition import dirichlet
from kuiper.errors import SpecError

LABELS = np.arange(50_000) % 10


def skew(parts, labels):
    return np.mean([np.bincount(labels[part]).max() / len(part) for part in parts])


@pytest.mark.parametrize("sizes, nodes, alpha, smallest, largest, main_share", [
    ("capped", 10, 0.5, 2617, 6622, 0.39), ("capped", 20, 0.1, 158, 5094, 0.72), ("equal", 100, 0.3, 500, 500, 0.48),
    ("grouped", 25, 0.1, 2000, 2000, 0.54), ("grouped", 16, 0.01, 3125, 3125, 0.78),
])
def test_sizes_and_skew_of_published_settings(sizes, nodes, alpha, smallest, largest, main_share):
    """The expected values are medians of ten draws of an independent implementation, so they are noisy too."""
    splits = [dirichlet(LABELS, nodes, np.random.default_rng(seed), alpha=alpha, sizes=sizes, min_samples=10) for seed in range(40)]
    for extreme, expected in ((min, smallest), (max, largest)):
        low, high = np.quantile([extreme(map(len, parts)) for parts in splits], [0.1, 0.9])
        assert low <= expected <= high
    assert np.median([skew(parts, LABELS) for parts in splits]) == pytest.approx(main_share, abs=0.05)


def test_equal_has_the_skew_of_drawing_one_sample_at_a_time():
    labels, rng = np.repeat(np.arange(4), [100, 60, 30, 10]), np.random.default_rng(0)

    def one_at_a_time():
        priors, held = rng.dirichlet([0.3] * 4, 10), np.zeros((10, 4))
        for _ in labels:
            node = rng.choice(np.flatnonzero(held.sum(1) < 20))
            chances = priors[node] * (held.sum(0) < np.bincount(labels))
            held[node] += rng.multinomial(1, chances / chances.sum())
        return held.max(1).mean() / 20

    ours = [skew(dirichlet(labels, 10, rng, alpha=0.3, sizes="equal"), labels) for _ in range(200)]
    assert np.mean(ours) == pytest.approx(np.mean([one_at_a_time() for _ in range(80)]), abs=0.025)


def test_capped_keeps_the_draws_of_the_recorded_niid_bench_runs():
    parts = dirichlet(LABELS, 10, random.numpy_generator(1, "partition"), sizes="capped", min_samples=10)
    assert list(map(len, parts)) == [6010, 4667, 4070, 5243, 5440, 7429, 3612, 4194, 4167, 5168]


@pytest.mark.parametrize("nodes, alpha", [(1, 0.5), (7, 0.001), (21, 0.3), (13, 1000)])
@pytest.mark.parametrize("sizes", ["capped", "equal", "grouped"])
def test_every_sample_has_one_node(sizes, nodes, alpha):
    labels = 3 * np.random.default_rng(0).integers(10, size=1003)
    parts = dirichlet(labels, nodes, np.random.default_rng(1), alpha=alpha, sizes=sizes, min_samples=15)
    assert sorted(np.concatenate(parts)) == list(range(1003)) and len(parts) == nodes
    assert min(map(len, parts)) >= (15 if sizes == "capped" else 1003 // nodes)


@pytest.mark.parametrize("sizes", ["capped", "grouped"])
def test_a_split_that_cannot_be_drawn_is_refused(sizes):
    with pytest.raises(SpecError, match="sizes: equal") as error:
        dirichlet(LABELS % 2, 1000, np.random.default_rng(0), alpha=0.01, sizes=sizes)
    assert error.value.key == "partition.alpha"
