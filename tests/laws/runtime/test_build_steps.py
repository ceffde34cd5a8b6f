"""A process and a trial build a job with the same steps."""

from unittest import mock

import pytest

from kuiper.runtime.build import scoring
from kuiper.runtime.trial import trial
from tests.laws.own_jobs import configure, own, run


@pytest.mark.parametrize("build", [run, lambda folder, conf: trial(configure(folder, conf))], ids=["process", "trial"])
def test_the_scoring_plan_is_computed_once(build, tmp_path):
    with mock.patch.object(scoring, "scoring_plan", wraps=scoring.scoring_plan) as scoring_plan:
        build(tmp_path, {"train_step": own("step")})
    assert scoring_plan.call_count == 1
