"""Every algorithm follows its reference step by step."""

import networkx as nx
import numpy as np
import pytest

from kuiper import registry
from tests.reference import diloco, federated, gossip, personal, synchronous  # noqa: F401, they fill CASES
from tests.reference.cases import CASES
from tests.reference.simulation import STEPS, Simulation

ROWS = sorted(CASES, key=lambda case: case[0].__name__)  # Other test files import some references earlier.
NAMES = [reference.__name__ for reference, _, _ in ROWS]


def test_every_algorithm_has_a_reference() -> None:
    assert {name.partition("__")[0] for name in NAMES} == {path.stem for path in (registry.GROUPS / "algorithm").glob("*.yaml")}


@pytest.mark.quick
@pytest.mark.parametrize(("reference", "conf", "parameters"), ROWS, ids=NAMES)
@pytest.mark.in_ci
def test_models_equal_the_reference_after_every_step(reference, conf, parameters, tmp_path) -> None:
    if isinstance(graph := conf.get("topology"), nx.Graph):
        nx.write_edgelist(graph, tmp_path / "edges.txt", data=False)
        conf = conf | {"topology": {"file": {"path": str(tmp_path / "edges.txt"), "directed": graph.is_directed()}}}
    run = Simulation(tmp_path, conf | {"algorithm": {reference.__name__.partition("__")[0]: parameters}})
    expected = np.stack([np.atleast_2d(models) for models in reference(run, **parameters)])
    if expected.shape[1] > 1:  # several models are followed by their mean
        distances = [line["consensus_distance"] for line in run.events("evaluation")[1:]]
        np.testing.assert_allclose(distances, expected.var(1).sum(1), atol=1e-5)
        expected = np.concatenate([expected, expected.mean(1, keepdims=True)], axis=1)
    np.testing.assert_allclose(np.reshape(run.evaluated[1:], (STEPS, -1, len(run.start))), expected, atol=2e-5)
