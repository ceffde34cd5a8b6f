"""Every law is run over every compressor: what theory bounds, known answers, and bytes that nobody has made."""

import asyncio
import tracemalloc
from functools import partial
from pathlib import Path

import numpy as np
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from torch import Tensor

from kuiper import aggregation, registry
from kuiper._base.memory import pieces
from kuiper.algorithms import gossip
from kuiper.algorithms.byzantine import ByzSGD, Collectives, Learn
from kuiper.algorithms.federated import FedAvg, FedDyn, QFedAvg, Scaffold
from kuiper.algorithms.gossip import DPSGD, Choco, GossipMethod
from kuiper.algorithms.synchronous import AllReduce, ParameterServer
from kuiper.attacks import sign_flip
from kuiper.attacks.adversary import Adversary
from kuiper.compression import (
    ERROR,
    QSGD,
    Compressor,
    ErrorFeedback,
    PowerSGD,
    RandomK,
    SignNorm,
    TopK,
    bfloat16,
    float16,
)
from kuiper.link.transport.wire import frame_bytes
from kuiper.selection import Random
from kuiper.topology import Topology
from kuiper.topology.graphs import chain, ring
from tests.support.compressors import NODES, SHAPES, TABLE, WIDTH
from tests.support.stage import Stage, close

each = pytest.mark.parametrize(("compressor", "size"), TABLE.values(), ids=TABLE)


def normal(*shape: int, seed: int = 1) -> Tensor:
    return torch.randn(*shape, generator=torch.Generator().manual_seed(seed))


def sent(compressor: Compressor, rows: Tensor, nodes: np.ndarray = NODES, step: int = 1) -> Tensor:
    return compressor.decode(compressor.encode(rows, nodes, step), nodes, step, rows.shape[1])


def test_every_yaml_is_in_the_table() -> None:
    assert set(registry.table("compressor")) == {name.split()[0] for name in TABLE} - {"split"} | {"none"}


@each
def test_a_row_has_always_as_many_bytes(compressor: Compressor, size: int) -> None:
    assert compressor.row_bytes(WIDTH) == size
    for rows in (normal(4, WIDTH), torch.zeros(4, WIDTH)):
        data = compressor.encode(rows, NODES, 1)
        assert (data.shape, data.dtype) == ((4, size), torch.uint8)
        assert compressor.decode(data, NODES, 1, WIDTH).dtype == torch.float32
    for width in range(1, 12):  # and of the narrowest models
        assert sent(compressor, normal(4, width)).shape == (4, width)
    assert compressor.encode(normal(0, WIDTH), NODES[:0], 1).shape == (0, size)


@pytest.mark.quick(rows=1)
@each
@pytest.mark.parametrize("heavy", [False, True])
def test_the_error_is_within_the_bound_of_the_theory(compressor: Compressor, size: int, heavy: bool) -> None:
    """||C(x) - x||^2 <= c ||x||^2, in the mean over draws where it is unbiased, and the mean is then x."""
    draws = 1200 if compressor.unbiased else 4
    row = normal(1, WIDTH) ** (5 if heavy else 1)
    got = sent(compressor, row.expand(draws, -1).contiguous(), np.arange(draws)).double()
    row, c = row.double(), compressor.distortion(WIDTH)
    assert (got - row).square().sum(1).mean() <= c * row.square().sum() * (1.1 if compressor.unbiased else 1 + 1e-6)
    if compressor.unbiased:
        off = (got.mean(0) - row).norm() / row.norm()
        assert off < 1.3 * (c / draws) ** 0.5
        assert (got - row).norm() > 0, "nothing was drawn"


@each
def test_bits_do_not_depend_on_the_block(compressor: Compressor, size: int) -> None:
    """Those of a node are the same alone, in another order of memory, and in other steps only if it draws."""
    rows = normal(4, WIDTH)
    data = compressor.encode(rows, NODES, 7)
    for index, node in enumerate(NODES):
        alone = compressor.encode(rows[index : index + 1], np.array([node]), 7)
        assert torch.equal(alone[0], data[index])
    assert torch.equal(compressor.encode(rows.T.contiguous().T, NODES, 7), data)
    whole = compressor.decode(data, NODES, 7, WIDTH)
    parts = [compressor.decode(data[i : i + 1].clone(), NODES[i : i + 1], 7, WIDTH) for i in range(4)]
    assert torch.equal(torch.cat(parts), whole)


@pytest.mark.parametrize("make", [partial(RandomK, 0.1), partial(QSGD, 2), partial(PowerSGD, 2, [(25, 28)])])
def test_draws_go_by_seed_node_and_step(make: type[Compressor]) -> None:
    rows = normal(1, WIDTH).expand(2, -1).contiguous()
    nodes = np.array([1, 2])
    first, second = sent(make(seed=1), rows, nodes, 1)
    assert torch.equal(sent(make(seed=1), rows, nodes, 1)[0], first)
    for other in (second, sent(make(seed=1), rows, nodes, 2)[0], sent(make(seed=2), rows, nodes, 1)[0]):
        assert not torch.equal(other, first)


@each
@settings(max_examples=40, deadline=None, derandomize=True, database=None)
@given(data=st.data())
def test_any_bytes_are_decoded(compressor: Compressor, size: int, data: st.DataObject) -> None:
    """A hostile sender's row is a row like any other, and takes no more memory."""
    seed, word = data.draw(st.integers(0, 2**32)), data.draw(st.sampled_from([None, 0, 0x7F, 0x80, 0xFF]))
    drawn = np.random.default_rng(seed).integers(0, 256, (2, size), np.uint8)
    if word is not None:
        drawn[:, data.draw(st.integers(0, size)) :] = word
    compressor.decode(torch.from_numpy(drawn), NODES[:2], 1, WIDTH)  # the first call compiles
    tracemalloc.start()
    rows = compressor.decode(torch.from_numpy(drawn), NODES[:2], 1, WIDTH)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert (rows.shape, rows.dtype) == ((2, WIDTH), torch.float32)
    assert peak < 64 * 2 * WIDTH + 2**20


@each
def test_the_pieces_of_any_bytes_are_the_decoded_row(compressor: Compressor, size: int, monkeypatch: pytest.MonkeyPatch) -> None:
    noise = torch.randint(256, (2, size), dtype=torch.uint8, generator=torch.Generator().manual_seed(0))
    noise[1] *= torch.arange(size) % 4 == 0  # small indices, in no order and repeated
    data = torch.cat([compressor.encode(normal(2, WIDTH), NODES[:2], 3), noise])
    expected = compressor.decode(data, NODES, 3, WIDTH)
    monkeypatch.setattr(pieces, "PIECE", 52)
    found = [list(compressor._pieces(row, node, 3, WIDTH)) for row, node in zip(data, NODES.tolist(), strict=True)]
    [lengths] = {tuple(map(len, row)) for row in found}
    assert max(lengths) <= 56
    torch.testing.assert_close(torch.stack([torch.cat(row) for row in found]), expected, rtol=0, atol=0, equal_nan=True)


def test_a_subclass_with_its_own_coding_is_not_decoded_in_pieces() -> None:
    class Doubled(TopK):
        def decode_row(self, data: np.ndarray, out: np.ndarray, node: int, step: int) -> None:
            super().decode_row(data, out, node, step)
            out *= 2

    assert type("Renamed", (TopK,), {})._decodes_in_pieces and not Doubled._decodes_in_pieces


def test_power_sgd_finds_a_matrix_behind_a_scalar_parameter() -> None:
    row = torch.cat([torch.ones(1), torch.outer(normal(6), normal(5)).flatten()])[None]
    torch.testing.assert_close(sent(PowerSGD(1, [(), (6, 5)]), row, np.array([0])), row)


@each
@pytest.mark.parametrize("bad", [torch.nan, torch.inf, -torch.inf])
def test_what_is_not_finite_stays_so(compressor: Compressor, size: int, bad: float) -> None:
    """So that the receiver's policy finds it; the other rows have nothing of it."""
    for column in (0, 333, WIDTH - 1):
        rows = normal(4, WIDTH)
        expected = sent(compressor, rows)
        rows[2, column] = bad
        got = sent(compressor, rows)
        assert got.isfinite().all(1).tolist() == [True, True, False, True]
        assert torch.equal(got[[0, 1, 3]], expected[[0, 1, 3]])


@each
def test_extreme_rows(compressor: Compressor, size: int) -> None:
    assert not sent(compressor, torch.zeros(4, WIDTH)).any()
    tiny = sent(compressor, torch.full((4, WIDTH), 1e-42))
    assert tiny.isfinite().all() and tiny.abs().max() < 1e-39


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize(("compressor", "row", "expected"), [
    (TopK(0.5), [1, -5, 0, 3, 3, 2], [0, -5, 0, 3, 3, 0]),
    (TopK(0.34), [2, -2, 2, 2, 0, 0], [2, -2, 0, 0, 0, 0]),  # of equal ones the first
    (TopK(0.5), [0, 0, 7, 0, 0, 0], [0, 0, 7, 0, 0, 0]),
    (TopK(1e-9), [1, -5, 0, 3, 3, 2], [0, -5, 0, 0, 0, 0]),
    (SignNorm(), [1, -2, 3, -6], [3, -3, 3, -3]),
    (QSGD(8, 3), [127, -64, 0, 0.5, 0.25, 0], [127, -64, 0, 0.5, ..., 0]),
    (QSGD(2, 2), [4, -4, 0, 0], [4, -4, 0, 0]),
    (RandomK(1.0), [1, -5, 0, 3], [1, -5, 0, 3]),
    (PowerSGD(1, [(3, 4)]), [1, 2, 0, 4, 2, 4, 0, 8, -1, -2, 0, -4, 9], [1, 2, 0, 4, 2, 4, 0, 8, -1, -2, 0, -4, 9]),
    (bfloat16(), [1, 1.001, 3e38], [1, 1, 3.0041e38]),
    (float16(), [1, 1.0001, 1e9], [1, 1, torch.inf]),
])  # fmt: skip
def test_known_answers(compressor: Compressor, row: list[float], expected: list) -> None:
    got = sent(compressor, torch.tensor([row], dtype=torch.float32), np.array([1]))[0].tolist()
    known = [(one, value) for one, value in zip(got, expected, strict=True) if value is not ...]
    assert [one for one, _ in known] == pytest.approx([value for _, value in known], rel=1e-4, abs=1e-6)


@pytest.mark.parametrize("width", [1, 33, 5000, 300_001])
@pytest.mark.parametrize("ratio", [1e-4, 0.01, 0.3, 1.0])
@pytest.mark.parametrize("kind", ["normal", "few values", "mostly zero", "sorted"])
def test_top_k_are_the_largest(width: int, ratio: float, kind: str) -> None:
    row = normal(width, seed=width)
    if kind == "few values":
        row = row.mul(2).round()
    if kind == "mostly zero":
        row[torch.rand(width) < 0.995] = 0
    if kind == "sorted":
        row = row.sort().values
    got, k = sent(TopK(ratio), row[None], np.array([0]))[0], max(1, round(ratio * width))
    index = torch.from_numpy(np.lexsort((np.arange(width), -row.abs().numpy()))[:k].copy())
    expected = torch.zeros(width)
    expected[index] = row[index]
    assert torch.equal(got, expected)


def test_power_sgd_finds_the_directions_that_matter() -> None:
    """Its error is near that of the best matrix of its rank."""
    left, right = (torch.linalg.qr(normal(size, 30, seed=size)).Q for size in (60, 40))
    spectrum = 0.7 ** torch.arange(30)
    matrix = left @ torch.diag(spectrum) @ right.T
    error = (sent(PowerSGD(4, [(60, 40)]), matrix.reshape(1, -1), np.array([0])) - matrix.reshape(1, -1)).norm()
    assert spectrum[4:].norm() <= error * (1 + 1e-5) and error < 1.15 * spectrum[4:].norm()


# -- errors ----------------------------------------------------------------------------------


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("compressor", [TopK(0.1), SignNorm(), PowerSGD(1, SHAPES)])
def test_nothing_is_lost_for_good(compressor: Compressor) -> None:
    """What has been sent and the error are what was to be sent, for nodes that take part now and then."""
    state = {ERROR: torch.zeros(4, WIDTH)}
    feedback, wanted, came = ErrorFeedback(state, NODES), torch.zeros(4, WIDTH), torch.zeros(4, WIDTH)
    for step in range(1, 30):
        index = np.flatnonzero(np.arange(4) % 3 != step % 3)
        rows = normal(len(index), WIDTH, seed=step)
        corrected = feedback.corrected(NODES[index], rows)
        got = sent(compressor, corrected, NODES[index], step)
        feedback.keep(NODES[index], corrected, lambda: got)
        wanted[index] += rows
        came[index] += got
    torch.testing.assert_close(came + state[ERROR], wanted, rtol=0, atol=1e-4)
    assert state[ERROR].norm() < 0.9 * wanted.norm() * 10


@pytest.mark.parametrize("large", [2, pieces.LARGE])
def test_a_row_that_is_lost_takes_no_other_with_it(large: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """One that is not finite, or that an attack replaced: its node begins again."""
    monkeypatch.setattr(pieces, "LARGE", large)
    state = {ERROR: torch.ones(4, 2)}
    feedback = ErrorFeedback(state, NODES)
    rows = torch.tensor([[1.0, 2.0], [torch.nan, 0.0], [1.0, 2.0], [1.0, 2.0]])
    came = torch.tensor([[0.0, 2.0], [torch.nan, 0.0], [-99.0, 0.0], [torch.inf, 0.0]])
    feedback.keep(NODES, rows, lambda: came)
    assert state[ERROR].tolist() == [[1.0, 0.0], [0.0, 0.0], [0.0, 0.0], [0.0, 0.0]]


# -- in algorithms ---------------------------------------------------------------------------


@pytest.fixture
def stage(tmp_path: Path) -> partial[Stage]:
    return partial(Stage, tmp_path)


ROUND = {"selector": Random(), "clients_per_round": 4, "overcommit": 1.0, "local_steps": 1}


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("make", [ParameterServer, partial(FedAvg, **ROUND)], ids=["parameter_server", "fedavg"])
@pytest.mark.parametrize("compressor", [None, TopK(0.1), TopK(0.1, error_feedback=False), QSGD()],
                         ids=["none", "top_k", "without feedback", "qsgd"])  # fmt: skip
def test_a_server_gets_what_the_compressor_sends(make: type, compressor: Compressor, stage: partial[Stage]) -> None:
    """The rows and the bytes, exactly; worked out step by step for all workers at once."""
    here = stage(4, changes={"compressor": compressor, "steps": 4})
    shown = here.play(make)
    theta, errors, nodes = here.job.theta, torch.zeros(4, here.learner.size), np.arange(4)
    scale = 1 if make is ParameterServer else -here.job.optimizer.lr
    for step, reached in enumerate(shown[1:], 1):
        rows = scale * here.gradients(theta, step) + errors
        got = rows if compressor is None else sent(compressor, rows, nodes, step)
        if compressor is not None and compressor.error_feedback:
            errors = rows - got
        theta = theta - here.job.optimizer.lr / scale * got.mean(0) if make is ParameterServer else theta + got.mean(0)
        close(reached, theta)
        theta = reached
    algorithm = make(here.job)
    channel = algorithm.channels[1]
    width = here.learner.size
    if channel.layout == "sum":
        assert compressor is None
    else:
        assert channel.row_bytes == (4 * width if compressor is None else compressor.row_bytes(width))
        assert [line["bytes_in"] for line in here.steps()] == [4 * frame_bytes(channel, 1)] * 4


@pytest.mark.parametrize(("make", "rows"), [
    (AllReduce, 12), (Collectives, 12), (Learn, 12), (ByzSGD, 4),
    *((partial(kind, **ROUND), 4) for kind in (QFedAvg, Scaffold, FedDyn)),
    *((partial(kind, topology=Topology(chain, 4, 1)), rows) for kind, rows in (
        (gossip.D2, 6), (gossip.ExactDiffusion, 6), (gossip.GradientTracking, 12), (gossip.RelaySGD, 6), (gossip.ADPSGD, 8))),
], ids=lambda each: getattr(getattr(each, "func", each), "__name__", None))  # fmt: skip
def test_with_8_bits_an_algorithm_learns_as_with_16_and_saves_what_the_format_says(
    make: type, rows: int, stage: partial[Stage]
) -> None:
    ends, moved = [], []
    for compressor in (float16(), QSGD(8)):
        here = stage(4, changes={"compressor": compressor, "eval_interval": 6, "model_rule": aggregation.make("average")})
        ends.append(here.play(make)[-1])
        moved.append(here.steps()[-1]["bytes_in"] - rows * compressor.row_bytes(here.learner.size))
    assert 0 < (ends[0] - ends[1]).norm() < 0.1 * (ends[0] - here.job.theta).norm()
    assert moved[0] == moved[1]


def test_all_reduce_keeps_errors_as_the_workers_of_a_server_do(stage: partial[Stage]) -> None:
    close(*(stage(4, changes={"compressor": TopK(0.1)}).play(make)[-1] for make in (AllReduce, ParameterServer)))


@pytest.mark.parametrize("kind", [Scaffold, FedDyn])
def test_the_variate_of_a_server_stays_the_mean_of_its_clients(kind: type, stage: partial[Stage]) -> None:
    variates = {}

    class Keeping(kind):
        def keep(self, role: str, link: object, step: int, state: dict, nodes: object = None) -> None:
            variates[role, step] = state["variate"].clone()

        def answer(self, request, states):
            answer = super().answer(request, states)
            variates["work", request.step] = states.of(self.job.nodes)["variate"]
            return answer

    stage(4, changes={"compressor": QSGD(4)}).play(partial(Keeping, **ROUND))
    close(variates["work", 5].mean(0), variates["serve", 5])


def peers(stage: partial[Stage], make: type[GossipMethod], **changes: object) -> list[Tensor]:
    here = stage(6, changes=changes)
    return here.play_peers(partial(make, topology=Topology(ring, 6, 1)))


def test_choco_without_a_compressor_is_d_psgd(tmp_path: Path) -> None:
    d_psgd = peers(partial(Stage, tmp_path), partial(DPSGD, order="adapt_then_combine"))
    choco = peers(partial(Stage, tmp_path), Choco)
    assert all(torch.equal(*both) for both in zip(d_psgd, choco, strict=True))


def test_choco_finds_the_mean_whatever_the_compressor_loses(tmp_path: Path) -> None:
    """Of nodes that only mix; D-PSGD moves it by its noise."""
    apart = {"schedule": lambda step, steps: float(step == 0), "steps": 150}

    def measured(make: type[GossipMethod], compressor: Compressor) -> list[float]:
        """How far nodes are from their mean, and it from the first, over the distance at first."""
        models = peers(partial(Stage, tmp_path), make, compressor=compressor, **apart)
        first, last = models[1], models[-1]
        size = (first - first.mean(0)).norm()
        return [float((last - last.mean(0)).norm() / size), float((last.mean(0) - first.mean(0)).norm() / size)]

    for compressor in (TopK(0.05), RandomK(0.1), SignNorm(), QSGD(2)):  # with the step size that suits each
        spread, moved = measured(Choco, compressor)
        assert spread < 0.1 and moved < 1e-4
    assert measured(DPSGD, QSGD(4))[1] > 0.02


def test_an_attack_at_the_sender_comes_before_the_compressor(stage: partial[Stage]) -> None:
    """Its row has the bytes of any other, and node 2 keeps no error of the row that it never sent."""
    from kuiper.link.build import local_links
    from kuiper.link.channel import Channel
    from kuiper.link.clock import WallClock
    from kuiper.topology import Exchange

    _, block = local_links(3, Adversary(np.array([2]), "rows", sign_flip), WallClock())
    channel = Channel("gradient", 1, 4, compressor=TopK(0.25))
    rows = torch.tensor([[1.0, 2.0, 3.0, 0.0]]).repeat(3, 1)
    along = Exchange.complete(np.arange(3), np.array([3]))
    got = asyncio.run(block.send(channel, 1, np.arange(3), rows, along))()
    assert got.tolist() == [[0, 0, 3, 0], [0, 0, 3, 0], [0, 0, -3, 0]]
