"""Rules and attacks give on an emulated GPU what the kernels of the CPU give, also for rows that are hard for them."""

from collections.abc import Callable

import pytest
import torch
from torch import Tensor

from kuiper.errors import JobFailed
from tests.emulated_gpu import emulated_gpu
from tests.laws.rules import Row, each, normal
from tests.support import attacks
from tests.support.wide_rows import F, N, drawn

PLAIN, ATTACKERS = normal(0, N, 5, dtype=torch.float32), torch.tensor([1, 4])
CASES = {
    "not finite": PLAIN.index_put((ATTACKERS, ATTACKERS), torch.tensor([torch.nan, -torch.inf])),
    "no columns": PLAIN[:, :0],
    "diverged": PLAIN * torch.inf,
    "huge": PLAIN.index_fill(0, ATTACKERS, 3e38),
    "huge in float64": PLAIN.double().index_fill(0, ATTACKERS, 1e300),
    "tiny": PLAIN * 1e-30,
    "ties": PLAIN.round(),
    "equal": PLAIN[0].repeat(N, 1),
    "zero": PLAIN * 0,
    "float16": PLAIN.half() * 1e4,
    "bfloat16": PLAIN.bfloat16(),
    "wide": drawn(),
}


def assert_same(function: Callable[[Tensor], Tensor], rows: Tensor) -> None:
    try:
        expected = function(rows)
    except JobFailed:
        with emulated_gpu(), pytest.raises(JobFailed):
            function(rows.to("cuda"))
        return
    with emulated_gpu():
        found = function(rows.to("cuda"))
        assert found.is_cuda
    size = expected.double().nan_to_num(0, 0, 0).abs().numpy().max(initial=0)
    tolerance = max(1e-5, torch.finfo(rows.dtype).eps) * size
    torch.testing.assert_close(found, expected, rtol=0, atol=tolerance, equal_nan=True)


@each()
@pytest.mark.parametrize("case", CASES)
def test_rules(row: Row, case: str) -> None:
    assert_same(lambda rows: row(rows, F), CASES[case])


@pytest.mark.parametrize("row", attacks.SENDING, ids=lambda row: row.name)
@pytest.mark.parametrize("case", [name for name in CASES if name != "no columns"])
def test_attacks_that_send(row: attacks.Row, case: str) -> None:
    assert_same(lambda rows: row.make(N, F)(rows[:-F], rows[-F:], step=1), CASES[case])
