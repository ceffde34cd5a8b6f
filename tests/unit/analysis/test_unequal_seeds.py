"""Entries with different seeds: their marks, the best of a column, and the test between them."""

import pytest
from scipy import stats

import kuiper
from kuiper.analysis.statistics import welch_p
from tests.support.small_studies import write_run


def table_of(folder, scores):
    runs = [write_run(folder / f"{name}{seed}", {"aggregator": {"_name_": name}, "seed": seed}, top_1=score)
            for name, by_seed in scores.items() for seed, score in by_seed.items()]
    return {row: entry for (row, _), entry in kuiper.table(kuiper.load(*runs)).cells.items()}


def test_a_method_that_loses_on_the_shared_seeds_is_not_the_best(tmp_path):
    cells = table_of(tmp_path, {"average": {1: 50.0, 2: 91.0, 3: 92.0}, "median": {2: 90.0, 3: 90.5}})
    assert cells["median"].mean > cells["average"].mean
    assert {row: (entry.best, entry.remark) for row, entry in cells.items()} == {
        "average": (True, ""), "median": (False, "2 of 3 seeds")}
    assert cells["median"].p_value == pytest.approx(stats.ttest_rel([91, 92], [90, 90.5]).pvalue)


def test_an_entry_with_one_seed_does_not_narrow_the_comparison_of_the_others(tmp_path):
    cells = table_of(tmp_path, {"average": {1: 81.0, 2: 70.0}, "median": {1: 80.0, 2: 90.0}, "krum": {1: 60.0}})
    assert [row for row, entry in cells.items() if entry.best] == ["median"]


def test_no_entry_is_the_best_if_each_loses_to_another(tmp_path):
    cells = table_of(tmp_path, {"average": {1: 80.0, 2: 70.0}, "median": {2: 80.0, 3: 70.0}, "krum": {3: 80.0, 1: 70.0}})
    assert not any(entry.best for entry in cells.values())


@pytest.mark.parametrize(("first", "second"), [([71, 73.5], [80, 81, 85]), ([1, 2, 3, 9], [2.5, 2.6])])
def test_welch_p_equals_scipy(first, second):
    assert welch_p(first, second) == pytest.approx(stats.ttest_ind(first, second, equal_var=False).pvalue)


def test_welch_p_of_constant_values_counts_permutations():
    assert (welch_p([1, 1], [1, 1, 1]), welch_p([1, 1, 1], [2, 2, 2])) == (1, 2 / 20)
