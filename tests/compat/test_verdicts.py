"""The stored runs of all releases keep their identities, caveats and reuse verdicts."""

import json

import pytest

from tests.compat.stored import RELEASES, VERSIONS
from tests.compat.verdicts import verdicts


@pytest.mark.parametrize("version", VERSIONS)
def test_stored_runs_have_the_recorded_verdicts(version, home):
    assert verdicts(home) == json.loads((RELEASES / version / "verdicts.json").read_text())
