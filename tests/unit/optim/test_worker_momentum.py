"""Worker momentum against loops written out, and what it comes to in cases that are known."""

from collections.abc import Callable, Iterator
from dataclasses import replace

import pytest
import torch
from torch import Tensor

from kuiper._base.memory import pieces
from kuiper.errors import SpecError
from kuiper.optim import SGD, Optimizer
from kuiper.optim.anytime import Anytime
from kuiper.optim.averaging import averaging_weight
from kuiper.optim.worker_momentum import Damped, Mu2, Storm, Undamped, WorkerMomentum

ALL = {
    "none": WorkerMomentum(), "damped": Damped(beta=0.8), "undamped": Undamped(beta=0.8), "storm": Storm(beta=0.3),
    "mu2": Mu2(), "mu2-paper": Mu2(variant="paper"), "mu2-floor": Mu2(floor=0.3), "mu2-fixed": Mu2(beta=0.9),
}  # fmt: skip
each = pytest.mark.parametrize("momentum", ALL.values(), ids=ALL)


def gradient(x: Tensor, node: int, batch: int) -> Tensor:
    """Of some batch of a node, not linear in x."""
    return torch.sin(x * (1 + node)) + (batch % 5) * x + 0.1 * node


def blocks(momentum: WorkerMomentum, d: int = 7, k: int = 4, steps: int = 9) -> Iterator[tuple[list[int], Tensor, Tensor]]:
    """Nodes, model and rows of each step, in which some nodes are left out; the models do not depend on the rows."""
    points = torch.randn(steps, d, generator=torch.Generator().manual_seed(1))
    state = momentum.init(points[0].expand(k, -1), d)
    for batch, x in enumerate(points):
        nodes = [node for node in range(k) if node == 0 or (batch + node) % 3]

        def again(at: Tensor, indices: Tensor, nodes: list[int] = nodes, batch: int = batch) -> Tensor:
            return torch.stack([gradient(row, nodes[i], batch) for row, i in zip(at, indices.tolist(), strict=True)])

        rows = torch.stack([gradient(x, node, batch) for node in nodes])
        yield nodes, x, momentum.step(state, torch.tensor(nodes), rows, x, again)


def loop(name: str, node: int, history: list[tuple[int, Tensor]]) -> Iterator[Tensor]:
    """The definitions, for one node that computes at these (batch, model)."""
    m, before = torch.zeros_like(history[0][1]), history[0][1]
    for t, (batch, x) in enumerate(history, 1):
        g = gradient(x, node, batch)
        beta = {"storm": 0.3, "mu2": max(round(1 / t, 3), 0.01), "mu2-paper": 1 / t, "mu2-floor": max(round(1 / t, 3), 0.3),
                "mu2-fixed": 0.9}.get(name, 0.8)  # fmt: skip
        if name == "none":
            m = g
        elif name in ("damped", "undamped"):
            m = 0.8 * m + (0.2 if name == "damped" else 1.0) * g
        else:
            m = g if t == 1 else g + (1 - beta) * (m - gradient(before, node, batch))
        before = x
        yield m


@pytest.mark.parametrize("piece", [pieces.PIECE, 15, 3], ids=["whole", "two rows at once", "parts of a row"])
@pytest.mark.parametrize("name", ALL)
def test_is_the_loop_of_its_definition_whoever_is_left_out(name: str, piece: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each node goes by the rows that it has made, and corrects from the model of its last."""
    monkeypatch.setattr(pieces, "PIECE", piece)
    histories: dict[int, list[tuple[int, Tensor]]] = {node: [] for node in range(4)}
    found: dict[int, list[Tensor]] = {node: [] for node in range(4)}
    for batch, (nodes, x, rows) in enumerate(blocks(ALL[name])):
        for node, row in zip(nodes, rows, strict=True):
            histories[node].append((batch, x))
            found[node].append(row)
    assert len({len(history) for history in histories.values()}) > 1
    for node, history in histories.items():
        torch.testing.assert_close(torch.stack(found[node]), torch.stack(list(loop(name, node, history))))


def trace(momentum: WorkerMomentum, optimizer: Optimizer, zs: list[float]) -> list[float]:
    """Models of one worker that minimises (x - z)^2 / 2 from x = 1, the last z not used."""
    x = torch.ones(1, dtype=torch.float64)
    server, worker, found = optimizer.init(x), momentum.init(x[None], 1), []
    for z in zs:
        row = momentum.step(worker, torch.tensor([0]), (x - z)[None], x, lambda at, _, z=z: at - z)
        x, server = optimizer.step(x, row[0], server)
        found.append(float(x))
    return found


ZS = [0.3, -0.2, 0.5, 0.1, -0.4]


def test_the_golden_trace_of_mu2() -> None:
    expected = [0.93, 0.871304, 0.8230793, 0.777861748, 0.7313677876]
    assert trace(Mu2(), Anytime(0.1), ZS) == pytest.approx(expected, abs=5e-9)


def test_with_beta_one_over_t_every_batch_weighs_the_same() -> None:
    """On a quadratic the paper's d is x less the mean z, and its x the mean of the iterates weighted by 1, 2, 3..."""
    x = w = 1.0
    iterates, expected = [1.0], []
    for t in range(1, 6):
        w -= 0.01 * t * (x - sum(ZS[:t]) / t)
        iterates.append(w)
        x = sum(i * each for i, each in enumerate(iterates, 1)) / sum(range(1, t + 2))
        expected.append(x)
    assert trace(Mu2(variant="paper"), Anytime(0.01, variant="paper"), ZS) == pytest.approx(expected, rel=1e-12)


def test_the_ends_are_known() -> None:
    sgd = SGD(0.1)
    plain = trace(WorkerMomentum(), sgd, ZS)
    for same in (Damped(beta=0.0), Undamped(beta=0.0), Storm(beta=1.0), Mu2(beta=1.0), WorkerMomentum(clip=100.0)):
        assert trace(same, sgd, ZS) == plain
    assert trace(WorkerMomentum(), Anytime(0.1, gamma=1.0), ZS) == pytest.approx(plain)
    # with beta 0 only the first batch's noise is left, on a quadratic
    assert trace(Storm(beta=0.0), sgd, ZS) == pytest.approx(trace(WorkerMomentum(), sgd, ZS[:1] * 5))
    assert trace(Mu2(beta=0.3), sgd, ZS) == trace(Storm(beta=0.3), sgd, ZS)
    assert [each.passes for each in (WorkerMomentum(), Damped(), Undamped(), Storm(), Mu2(), Storm(beta=1.0))] == [1, 1, 1, 2, 2, 1]


def test_iterates_are_kept_in_a_ball() -> None:
    optimizer, x = Anytime(1.0, gamma=1.0, radius=2.0), torch.tensor([[3.0, 4.0], [0.3, 0.4]])
    moved, state = optimizer.step(x, torch.zeros(2, 2), optimizer.init(x))
    torch.testing.assert_close(moved, torch.tensor([[1.2, 1.6], [0.3, 0.4]]))
    assert torch.equal(state["iterate"], moved)


@each
def test_a_block_has_the_bits_of_its_nodes_and_changes_no_gradient(momentum: WorkerMomentum) -> None:
    clipped = replace(momentum, clip=0.7)
    for d in (1, 7, 103):
        block, x = torch.randn(5, d, generator=torch.Generator().manual_seed(d)), torch.ones(d)
        block[0, 0] = 1e-3
        whole, alone = (clipped.init(x.expand(k, -1), d) for k in (5, 1))
        others = [clipped.init(x[None], d) for _ in range(5)]
        assert all(state.keys() == whole.keys() for state in (alone, *others))
        for step in range(3):
            before, later = block.clone(), 0.5 * block + step
            rows = clipped.step(whole, torch.arange(5), block, x + step, lambda at, indices: later[indices])
            assert torch.equal(block, before)
            for i in range(5):
                own = clipped.step(others[i], torch.tensor([0]), block[i : i + 1], x + step, lambda at, _, i=i: later[i : i + 1])
                assert torch.equal(own[0], rows[i])


def test_gradients_are_clipped_before_they_are_averaged() -> None:
    rows = torch.tensor([[3.0, 4.0], [0.3, 0.4], [0.0, 0.0], [float("inf"), 1.0]])
    sent = WorkerMomentum(clip=2.0).step({}, torch.arange(4), rows, rows, lambda at, _: at)
    torch.testing.assert_close(sent[:3], torch.tensor([[1.2, 1.6], [0.3, 0.4], [0.0, 0.0]]))
    storm, state = Storm(beta=0.5, clip=2.0), Storm(beta=0.5, clip=2.0).init(rows[:1], 2)
    first = storm.step(state, torch.tensor([0]), rows[:1], rows[:1], lambda at, _: at)
    second = storm.step(state, torch.tensor([0]), rows[1:2], rows[1:2], lambda at, _: at * 10)
    torch.testing.assert_close(first, torch.tensor([[1.2, 1.6]]))
    torch.testing.assert_close(second, torch.tensor([[0.3, 0.4]]))  # the earlier one is clipped to (1.2, 1.6) too


def test_an_unknown_variant_is_refused() -> None:
    schedule: Callable[..., float] = averaging_weight
    assert (schedule(1 / 3, "repo"), schedule(1 / 300, "repo"), schedule(1 / 300, "paper", 0.1)) == (0.333, 0.01, 0.1)
    with pytest.raises(SpecError, match="variant: 'papr' is not known"):
        schedule(0.5, "papr")
