"""Wide rows are multiplied in float32 and summed by compiled code: the results are those of float64."""

import hashlib

import numpy as np
import pytest
import torch

from kuiper import aggregation
from kuiper.aggregation import kernels
from kuiper.aggregation.sums import partial_sum
from tests.support.wide_rows import CASES, D, F, N, drawn


def distances(gram: np.ndarray) -> np.ndarray:
    return gram.diagonal() + gram.diagonal()[:, None] - 2 * gram


@pytest.mark.parametrize("case", CASES)
def test_distances_are_the_direct_ones(case: str) -> None:
    rows, (change, in_float32) = drawn(), CASES[case]
    change(rows)
    found, exact = (kernels.gram(rows, None, N, exact=exact) for exact in (False, True))
    assert np.array_equal(found, exact) != in_float32
    sizes = np.sqrt(exact.diagonal())
    assert (np.abs(found - exact) <= 4e-6 * np.outer(sizes, sizes)).all()
    points = torch.cat([rows, torch.zeros(1, D)]).double()
    direct = torch.stack([(points - one).square().sum(1) for one in points]).numpy()
    np.testing.assert_allclose(distances(found), direct, rtol=1e-4 if "conspire" in case else 1e-6)


def test_products_have_the_same_bits_on_every_processor() -> None:
    """The digest is that of vectors of 32 bytes, and of 64."""
    found = np.stack([kernels.gram(drawn(), None, N, exact=exact) for exact in (False, True)])
    assert hashlib.sha256(found.tobytes()).hexdigest()[:16] == "b8201b027072358d"


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("name", aggregation.names())
def test_rules_give_what_they_give_with_float64_products(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    rows = drawn()
    rows[-F:] = rows[:-F].mean(0) - 0.5 * rows[:-F].std(0)
    before = [(), "arc" if name == "foolsgold" else "nnm", {"clip": {"c": 1.0}}]  # nnm hides the senders
    found = [aggregation.make(name, F, pre)(rows) for pre in before]
    monkeypatch.setattr("kuiper.aggregation.kernels.inner_products.WIDE", D + 1)
    for pre, result in zip(before, found, strict=True):
        wanted = aggregation.make(name, F, pre)(rows)
        assert (result - wanted).norm() <= 1e-6 * wanted.norm(), pre


def test_a_compiled_partial_sum_has_the_bits_of_its_narrow_parts() -> None:
    rows, weights = drawn(70_001), np.linspace(0.3, 1.7, N).tolist()
    rows[3, 5] = torch.inf
    parts = torch.cat([partial_sum(part, weights) for part in rows.split(30_000, 1)])
    assert torch.equal(partial_sum(rows, weights), parts)
    assert torch.equal(partial_sum(rows[:4, 9:], weights[:4], partial_sum(rows[4:, 9:], weights[4:])), parts[9:])


def test_columns_are_sampled_by_their_shares() -> None:
    first, second = drawn()[:2].double()
    second[-1] = 100
    shares = (1 / D + first.square() / first.square().sum() + second.square() / second.square().sum()).numpy() / 3
    columns, found = kernels.sampled_columns(first, second, 500)
    assert columns.tolist() == np.searchsorted(shares.cumsum(), (np.arange(500) + 0.5) / 500).tolist()
    np.testing.assert_allclose(found, shares[columns])
