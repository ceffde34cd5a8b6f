"""The operations on node ids agree with NumPy's."""

import numpy as np
import pytest

from kuiper._base.node_sets import among, runs


@pytest.mark.parametrize("count", [0, 1, 7, 2000])
def test_among_is_isin_also_after_a_result_or_an_argument_was_changed(count: int) -> None:
    generator = np.random.default_rng(count)
    nodes, members = generator.integers(-1, 9, count), generator.integers(9, size=3).astype(np.uint32)
    for _ in range(3):
        for _ in range(2):
            found = among(nodes, members)
            assert found.tolist() == np.isin(nodes, members).tolist()
            found ^= True
        nodes += 1


@pytest.mark.parametrize("nodes", [[], [4], [4, 4, 4], [0, 2, 2, 5, 9, 9]])
def test_runs_are_the_places_of_each_distinct_id(nodes: list[int]) -> None:
    found = [(node, nodes[part]) for node, part in runs(np.array(nodes, np.int64))]
    assert found == [(node, [node] * nodes.count(node)) for node in sorted(set(nodes))]
