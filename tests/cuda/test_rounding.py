"""The GPU's rounding changes no aggregate or attack by much, and does not make the self-check refuse a correct job."""

import pytest

from kuiper.results.caveats import caveats_in
from tests.cuda.jobs import DIGITS, own, run_on
from tests.support import row_functions

CALLS = {f"{kind} {name}": make for kind, name, make in row_functions.calls()}


@pytest.mark.parametrize("name", CALLS)
def test_a_function_of_updates_gives_the_result_of_the_cpu(name):
    rows, make = row_functions.random_rows(100_003), CALLS[name]
    assert row_functions.difference(make()(rows.cuda()), make()(rows)) <= row_functions.TOLERANCE


@pytest.mark.parametrize("seed", range(1, 11))
def test_the_self_check_accepts_a_cnn_with_adam_and_tf32(seed, tmp_path):
    conf = DIGITS | {"model": own("convolutions"), "optimizer": {"_target_": "torch.optim.Adam"}, "tf32": True, "batch_size": 64, "rounds": 1, "seed": seed}
    assert not caveats_in(run_on("cuda", tmp_path, conf, allow=["tests.cuda"]))
