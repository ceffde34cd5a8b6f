"""When the GPU runs out of memory, the remedy names the settings of that phase, and they help."""

import pytest

from tests.cuda.jobs import ALLOW, DIGITS, losses, own, report_of, run_on

SHORT = DIGITS | {"rounds": 1, "batch_size": 16}
CASES = {
    "training": ({"model": own("Greedy", training=True, size=16)}, "batch_size", 8),
    "own training": ({"model": own("Greedy", training=True, size=16), "local_update": own("on_any_device")}, "batch_size", 8),
    "evaluation": ({"model": own("Greedy", training=False, size=100)}, "eval_batch_size", 50),
    "aggregation": ({"aggregator": own("greedy_mean")}, "aggregator", "average"),
}
KEYS = {key for _, key, _ in CASES.values()}


@pytest.mark.in_ci
@pytest.mark.parametrize("phase", CASES)
def test_the_remedy_names_the_setting_that_helps(phase, tmp_path):
    conf, key, value = CASES[phase]
    report = report_of(tmp_path / "failed", SHORT | conf)
    assert report["cause"] == "memory"
    assert {each for each in KEYS if f"`{each}" in report["remedy"]} == {key}, report
    assert losses(run_on("cuda", tmp_path / "helped", SHORT | conf | {key: value}, allow=ALLOW))
