"""Aggregators and compressors on an emulated GPU: few launches, no gradient on the host, and the CPU's results."""

from collections.abc import Iterator

import numpy as np
import pytest
import torch
from torch import Tensor

from kuiper import aggregation, attacks, registry
from kuiper.aggregation import batched, kernels
from kuiper.aggregation.gram import gram
from kuiper.aggregation.kernels.inner_products import WIDE
from kuiper.compression import QSGD, Compressor, PowerSGD, TopK
from kuiper.link.channel import Channel
from tests.emulated_gpu import counted, emulated_gpu
from tests.laws.rules import normal
from tests.support import compressors, wide_rows
from tests.support.compressors import NODES, WIDTH

N, F, D = 25, 5, WIDE + 3
ROWS = normal(0, N, D, dtype=torch.float32)
COMPRESSORS = pytest.mark.parametrize("compressor", [one for one, _ in compressors.TABLE.values()], ids=compressors.TABLE)


def test_the_counter_sees_launches_and_every_way_to_the_host() -> None:
    with emulated_gpu():
        gpu, cpu = torch.ones(4, 4, device="cuda"), torch.ones(4, 4)
        with counted() as usage:
            gpu[1:].T.abs() @ gpu[1:]
        assert (usage.launches, usage.host_bytes, usage.multiplications) == (2, 0, {torch.float32: 48})
        with counted() as usage:
            gpu.cpu(), gpu.to("cpu"), gpu.tolist(), gpu.numpy(force=True), cpu.copy_(gpu), float(gpu[0, 0])
            cpu[:] = gpu
        assert usage.host_bytes == 6 * 64 + 4


def test_a_median_of_25_million_values_takes_at_most_30_launches() -> None:
    rows = torch.randn(25, 1_000_000, generator=torch.Generator().manual_seed(0))
    with emulated_gpu():
        on_gpu = rows.to("cuda")
        with counted() as usage:
            found = aggregation.make("median", F)(on_gpu)
    assert usage.launches <= 30 and usage.host_bytes == 0
    assert torch.equal(found, rows.median(0).values)


def test_as_many_blocks_of_a_narrower_median_take_at_most_30_launches(monkeypatch: pytest.MonkeyPatch) -> None:
    blocks = len(batched.blocks(25, 1_000_000))
    monkeypatch.setattr(batched, "VALUES", 25 * batched.SEGMENT)
    rows = ROWS[:, : blocks * batched.SEGMENT]
    with emulated_gpu():
        on_gpu = rows.to("cuda")
        with counted() as usage:
            found = aggregation.make("median", F)(on_gpu)
    assert usage.launches <= 30 and torch.equal(found, rows.median(0).values)


@pytest.mark.parametrize(("name", "pre"), [*((name, ()) for name in aggregation.names()),
                                           *(("multi_krum", pre) for pre in aggregation.pre_names())])
def test_every_aggregator_stays_on_the_gpu(name: str, pre: str) -> None:
    with emulated_gpu():
        rows = ROWS.to("cuda")
        with counted() as usage:
            aggregation.make(name, F, pre)(rows)
    assert usage.launches <= 80
    assert usage.host_bytes <= 2 * 8 * (N + 1) ** 2  # two Gram matrices
    if pre not in ("clip", "arc"):  # one weighted sum, and dnc's product of 10,000 columns
        assert usage.multiplications[torch.float64] <= N * D + (name == "dnc") * (N + 1) ** 2 * 10_240


@pytest.mark.parametrize("name", [name for name, conf in registry.table("attack").items() if conf["_acts_on_"] == "gather"])
def test_no_attack_copies_a_gradient_to_the_host(name: str) -> None:
    with emulated_gpu():
        rows = ROWS.repeat(1, 4).to("cuda")
        with counted() as usage:
            attacks.make(name, N, F, aggregation.make("multi_krum", F))(rows[F:], rows[:F], step=1)
    assert usage.host_bytes < rows[0].nbytes / 2


@pytest.mark.parametrize("name", aggregation.names())
def test_results_do_not_depend_on_the_blocks(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    rows = ROWS[:11, :600].index_fill(0, torch.tensor([3]), torch.nan) if name != "average" else ROWS[:11, :600]
    monkeypatch.setattr(batched, "VALUES", 1)
    with emulated_gpu():
        found = aggregation.make(name, 2)(rows.to("cuda"))
    torch.testing.assert_close(found, aggregation.make(name, 2)(rows))


@pytest.mark.parametrize("case", wide_rows.CASES)
def test_inner_products_keep_their_bound(case: str) -> None:
    rows, (change, in_float32) = wide_rows.drawn(), wide_rows.CASES[case]
    change(rows)
    points = torch.cat([rows, torch.zeros_like(rows[:1])]).double() - rows.median(0).values
    exact = (points @ points.T).numpy()
    with emulated_gpu(), counted() as usage:
        found = gram(rows.to("cuda"), None, len(rows))
    assert (torch.float64 not in usage.multiplications) == in_float32
    sizes = np.sqrt(exact.diagonal())
    assert (np.abs(found - exact) <= (1.6e-5 if in_float32 else 1e-12) * np.outer(sizes, sizes)).all()


@pytest.fixture(params=[name for name in ("allow_tf32", "fp32_precision") if hasattr(torch.backends.cuda.matmul, name)])
def tf32(request: pytest.FixtureRequest) -> Iterator[None]:
    """Enable TF32 with the older or the newer interface."""
    owner, on, off = (torch.backends.cuda.matmul, True, False) if request.param == "allow_tf32" else (torch.backends, "tf32", "none")
    setattr(owner, request.param, on)
    yield
    setattr(owner, request.param, off)
    if hasattr(torch.backends.cuda.matmul, "fp32_precision"):
        torch.backends.cuda.matmul.fp32_precision = "none"


@pytest.mark.usefixtures("tf32")
def test_distances_are_never_computed_in_tf32() -> None:
    with emulated_gpu(), counted() as usage:
        gram(ROWS[:3].to("cuda"), None)
    assert list(usage.multiplications) == [torch.float64]


def test_the_gpu_samples_the_columns_that_the_cpu_does() -> None:
    first, second = ROWS[:2].double()
    for found, expected in zip(batched.sampled_columns(first, second, 500), kernels.sampled_columns(first, second, 500), strict=True):
        np.testing.assert_allclose(found, expected)


def hard_rows() -> Tensor:
    rows = ROWS[:8, :WIDTH].clone()
    rows[1], rows[2, 5:], rows[3], rows[4] = rows[1].round(), -0.0, 0, rows[4] * 1e-42
    rows[5, 7], rows[6, 600], rows[7] = torch.nan, -torch.inf, rows[7] * 1e37
    return rows


@COMPRESSORS
def test_compressors_send_and_receive_what_they_do_on_the_cpu(compressor: Compressor, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kuiper.compression.base._VALUES", 3 * WIDTH)
    rows, nodes = hard_rows(), np.arange(8) * 3
    data = compressor.encode(rows, nodes, 7)
    noise = torch.randint(256, data.shape, dtype=torch.uint8, generator=torch.Generator().manual_seed(0))
    noise[4:] *= torch.arange(noise.shape[1]) % 4 == 0  # small indices, some of them repeated
    with emulated_gpu():
        sent = compressor.encode(rows.to("cuda"), nodes, 7)
        received = [compressor.decode(one.to("cuda"), nodes, 7, WIDTH) for one in (data, noise)]
        assert sent.is_cuda and received[0].is_cuda
    if isinstance(compressor, PowerSGD):  # its products are rounded in another order
        torch.testing.assert_close(compressor.decode(sent, nodes, 7, WIDTH), received[0], equal_nan=True)
    else:
        assert torch.equal(sent, data)
    for found, one in zip(received, (data, noise), strict=True):
        torch.testing.assert_close(found, compressor.decode(one, nodes, 7, WIDTH), rtol=0, atol=0, equal_nan=True)


@COMPRESSORS
@pytest.mark.parametrize("width", [0, 1, 33])
def test_compressors_take_narrow_rows(compressor: Compressor, width: int) -> None:
    rows = ROWS[:4, :width].contiguous()
    with emulated_gpu():
        found = compressor.decode(compressor.encode(rows.to("cuda"), NODES, 1), NODES, 1, width)
    assert torch.equal(found, compressor.decode(compressor.encode(rows, NODES, 1), NODES, 1, width))


@COMPRESSORS
def test_a_channel_compresses_on_the_gpu(compressor: Compressor) -> None:
    channel, nodes = Channel("gradient", 1, D, compressor=compressor), np.arange(N)
    with emulated_gpu():
        rows = ROWS.to("cuda")
        with counted() as usage:
            assert channel.decoded(channel.encoded(rows, nodes, 1), nodes, 1, rows.device).is_cuda
    assert usage.host_bytes == 0 and usage.launches <= 70


def test_a_subclass_with_its_own_coding_gets_rows_on_the_cpu() -> None:
    class Negated(TopK):
        def encode_row(self, row: np.ndarray, out: np.ndarray, node: int, step: int) -> None:
            super().encode_row(-row, out, node, step)

    class Renamed(QSGD):
        pass

    channel = Channel("gradient", 1, WIDTH, compressor=Negated(1.0))
    with emulated_gpu():
        rows = ROWS[:4, :WIDTH].to("cuda")
        found = channel.decoded(channel.encoded(rows, NODES, 1), NODES, 1, rows.device)
        assert found.is_cuda and torch.equal(found, -rows)
    assert Renamed.runs_on_device
