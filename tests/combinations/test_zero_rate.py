"""A learning rate of 0, as at the start of a warm-up, leaves every algorithm finite."""

import pytest

from kuiper import registry
from tests.combinations.jobs import job_of
from tests.combinations.running import outcome_of


def factor(step):
    return [0, 1, 1e-60, 1][step % 4]


@pytest.mark.parametrize("name", registry.table("algorithm"))
def test_a_rate_of_zero(name, root, caplog):
    length = "rounds" if registry.table("algorithm")[name].get("_unit_") == "round" else "steps"
    job = job_of((f"algorithm={name}", length)).changed(schedule={"_target_": f"{__name__}.factor"})
    values = outcome_of(job, root).values
    losses = [value for (_, _, key), value in values.items() if key == "loss"]
    assert losses and all(isinstance(loss, float) and loss < 10 for loss in losses)
    assert "NaN" not in caplog.text and "diverged" not in caplog.text
