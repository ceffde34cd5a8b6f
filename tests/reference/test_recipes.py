"""Each recipe gives the results of its authors' code, which record_recipes.py has run on the same job."""

import json

import pytest
import torch

from kuiper import registry
from kuiper.results.caveats import caveats_in
from tests.reference.record_recipes import RECORDED, SOURCES, sampled
from tests.support.recipes import CONF, SETTINGS, results, run
from tests.support.simulating import simulate

EXPECTED = json.loads(RECORDED.read_text())
NAMES = list(registry.table("recipe"))


def distance(name, found):
    """Return the largest difference from the recorded values. The server's tensors stand in for those that clients lack."""
    pairs = [(found.get(key, found.get(key.partition("/")[2])), values) for key, values in EXPECTED[name].items()]
    return max((torch.tensor(sampled(ours)) - torch.tensor(values)).abs().max().item() for ours, values in pairs if ours is not None)


def test_every_recipe_has_a_source_and_recorded_results():
    assert NAMES == list(SOURCES) == list(SETTINGS) == sorted(EXPECTED)


@pytest.mark.quick("moon")
@pytest.mark.parametrize("name", NAMES)
def test_a_recipe_equals_its_authors_code(name, tmp_path, caplog):
    found = results(run(name, tmp_path / "recipe"))
    assert EXPECTED[name].keys() <= found.keys() and distance(name, found) < 1e-5
    assert not caveats_in(tmp_path / "recipe") and not [each.message for each in caplog.records if each.levelname == "WARNING"]
    plain = {key: value for key, value in SETTINGS[name].items() if not key.startswith("recipe.")}
    assert distance(name, results(simulate(tmp_path / "fedavg", CONF | plain, allow=["tests.support"]))) > 1e-4
