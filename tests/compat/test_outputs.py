"""Tables, figures and reports change only on purpose. `python -m tests.compat.outputs` accepts a change."""

import pytest

from tests.compat.outputs import RELEASE, STORED, SYNTHETIC, differences, pinned, stored_outputs, synthetic_outputs


@pytest.mark.parametrize("version", [RELEASE])
@pytest.mark.parametrize("jobs", STORED)
def test_the_outputs_of_stored_jobs_are_as_pinned(jobs, home):
    assert not differences(pinned()[jobs], stored_outputs(jobs, home))


@pytest.mark.parametrize("name", SYNTHETIC)
def test_the_outputs_of_synthetic_studies_are_as_pinned(name, tmp_path):
    assert not differences(pinned()[name], synthetic_outputs(name, tmp_path))
