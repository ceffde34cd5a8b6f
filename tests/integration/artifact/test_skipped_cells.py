"""A study with skipped cells and cells without attackers, from its submit to its archive."""

import json

from tests.integration.artifact.test_artifact import archived, author, submitted  # noqa: F401
from tests.support.artifacts import says


def test_the_archived_spec_has_the_same_jobs(author):  # noqa: F811
    grid = {"attack": ["sign_flip", "ipm"], "num_byzantine": [0, 1, 2]}
    submitted("paper", {"num_workers": 4, "aggregator": "median"}, study={"grid": grid})
    assert sorted(archived("paper", "num_byzantine")) == [(0,), (1,), (1,)]
    said = says("plot", "paper", "--x", "num_byzantine", "--worst-over", "attack", "--json")
    points = json.loads(said.stdout)["points"]
    assert [(point["num_byzantine"], point["worst"] in grid["attack"]) for point in points] == [("0", False), ("1", True)]
