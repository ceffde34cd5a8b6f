"""Several servers over the local link: equal, lying and silent ones, and what workers make of their models."""

from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from torch import Tensor

from kuiper.aggregation import make
from kuiper.algorithms.byzantine import ByzSGD
from kuiper.algorithms.byzantine.answers import Answers
from kuiper.algorithms.synchronous import ParameterServer
from kuiper.attacks import sign_flip
from kuiper.attacks.adversary import Adversary
from kuiper.devices.profiles import Profiles, lognormal
from kuiper.link import Request
from kuiper.optim import SGD
from kuiper.record.metrics import read_metrics
from tests.support.stage import SEED, STEPS, Stage

N, SERVERS = 5, 4
VARIANTS = ("servers", "median")
NOBODY = np.empty(0, np.int64)
SYNCHRONOUS = partial(ByzSGD, asynchronous=False)


class Seen(Stage):
    """Keeps the rows that each server's rule gets, and the points at which workers compute."""

    def __post_init__(self) -> None:
        self.rows: dict[int, list[Tensor]] = {}
        self.points: list[Tensor] = []
        super().__post_init__()
        gradients = self.learner.gradients

        def watched(thetas: Tensor, nodes: np.ndarray, batch: int) -> tuple[Tensor, np.ndarray]:
            self.points.append(thetas.clone())
            return gradients(thetas, nodes, batch)

        self.learner.gradients = watched

    def make(self, **parameters: object) -> partial:
        seen = self

        class Watched(ByzSGD):
            def aggregate(self, step: int, gathered: object, f: int, rule: object = None) -> Tensor:
                server = next(node for node, one in self.rule_of.items() if one is rule)
                seen.rows.setdefault(server, []).append(gathered.rows.clone())
                return super().aggregate(step, gathered, f, rule)

        return partial(Watched, **{"asynchronous": False, **parameters})


def staged(folder: Path, attack: object = None, acts_on: str = "rows", byzantine: tuple[int, ...] = (),
           servers: int = SERVERS, **changes: object) -> Seen:
    folder.mkdir(exist_ok=True)
    liars = Adversary(np.array(byzantine, np.int64), acts_on, attack, SEED) if byzantine else None
    changes = {"model_rule": make("median", f=len(byzantine)), "f_servers": len(byzantine), "eval_interval": 2,
               "byzantine_servers": np.array(byzantine, np.int64),
               "silent_servers": liars.silent if liars else NOBODY,
               "optimizer": SGD(0.3, momentum=0.9), **changes}
    return Seen(folder, N, adversary=Adversary(NOBODY, servers=liars), servers=servers, changes=changes)


def evaluations(stage: Stage) -> list[dict]:
    return [line for line in read_metrics(stage.folder / "metrics.jsonl") if line["event"] == "evaluation"]


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("variant", VARIANTS)
def test_one_honest_server_is_a_parameter_server(tmp_path: Path, variant: str) -> None:
    """With the same bits, and on the same clock."""
    profiles = lognormal(N, SEED, kbit_per_s=100.0, latency=0.1, server_kbit_per_s=300.0)
    one, plain = (staged(tmp_path / name, servers=1) for name in ("one", "plain"))
    one.profiles = plain.profiles = profiles
    one.play(one.make(variant=variant))
    plain.play(ParameterServer)
    kept = ("step", "top_1", "loss", "digest", *(["clock"] if variant == "servers" else []))
    assert [[line[key] for key in kept] for line in evaluations(one)] == [
        [line[key] for key in kept] for line in evaluations(plain)]
    assert [(line["loss"], line["rows"]) for line in one.steps()] == [
        (line["loss"], line["rows"]) for line in plain.steps()]


@pytest.mark.parametrize("variant", VARIANTS)
def test_honest_servers_stay_identical(tmp_path: Path, variant: str) -> None:
    one, several = (staged(tmp_path / str(servers), servers=servers) for servers in (1, SERVERS))
    one.play(ParameterServer)
    several.play(several.make(variant=variant))
    for line in evaluations(several)[1:]:
        assert line["consensus_distance"] == 0 and line["best"] == line["worst"]
        assert set(line["servers"]) == {str(node) for node in range(N, N + SERVERS)}
    assert [line["loss"] for line in evaluations(several)] == [line["loss"] for line in evaluations(one)]


def far_off(rows: Tensor, generator: np.random.Generator) -> Tensor:
    return torch.from_numpy(generator.normal(0, 100, rows.shape)).float()


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("variant", VARIANTS)
@pytest.mark.parametrize("acts_on", ["rows", "nothing_sent"])
def test_up_to_f_servers_lie_or_are_silent(tmp_path: Path, variant: str, acts_on: str) -> None:
    """Honest servers end with the models of a job without the liar: the median of models that are equal but for one."""
    honest, attacked = staged(tmp_path / "honest"), staged(tmp_path / "attacked", far_off, acts_on, byzantine=(N,))
    honest.play(honest.make(variant=variant))
    attacked.play(attacked.make(variant=variant))
    assert [line["loss"] for line in evaluations(attacked)[1:]] == [line["loss"] for line in evaluations(honest)[1:]]
    assert set(evaluations(attacked)[-1]["servers"]) == {str(node) for node in range(N + 1, N + SERVERS)}


def test_a_worker_computes_once_for_servers_that_hold_the_same_model(tmp_path: Path) -> None:
    """One of four servers that lies asks at another model, and honest ones before and after it get the same rows."""
    agreed, attacked = staged(tmp_path / "agreed"), staged(tmp_path / "attacked", far_off, byzantine=(N + 1,))
    for stage, models in ((agreed, 1), (attacked, 2)):
        stage.play(stage.make())
        assert len(stage.points) == len(stage.learner.trained) == models * STEPS


def test_a_lying_server_changes_no_honest_servers_gradients(tmp_path: Path) -> None:
    """Servers that do not exchange models: each worker answers each server at that server's own."""
    honest, attacked = staged(tmp_path / "honest"), staged(tmp_path / "attacked", far_off, byzantine=(N + 1,))
    for stage in (honest, attacked):
        stage.play(stage.make(gather_period=STEPS + 1))
    for server in (N, N + 2, N + 3):
        assert all(torch.equal(*pair) for pair in zip(honest.rows[server], attacked.rows[server], strict=True))
    assert not torch.equal(honest.rows[N + 1][1], attacked.rows[N + 1][1])


def test_a_server_that_flips_the_sign_of_its_update() -> None:
    """It had 10 when step 1 began, 7 after it; 8 when step 2 began, 5 after it: changes of -3, -2 and -3."""
    servers = Adversary(np.array([1]), "rows", sign_flip, SEED, publishes=True)
    sent = [servers.leaving(np.array([0, 1]), torch.tensor([[1.0], [model]]), step)[:, 0].tolist()
            for step, model in ((1, 10.0), (1, 7.0), (2, 8.0), (2, 5.0))]
    assert sent == [[1, 10], [1, 13], [1, 12], [1, 11]]


def test_an_attack_that_knows_the_rule_sees_the_state_of_the_server_that_gathers(tmp_path: Path) -> None:
    """Centred clipping keeps its last result, and the attacker sends each server another row."""
    rule, known, kept = make("centered_clipping", f=1), [], []

    def spy(honest: Tensor, count: int, *, rule: object) -> Tensor:
        known.append(next(iter(rule.state.values()), torch.zeros(0)))
        return len(known) * honest[:1].expand(count, -1)  # another for each server

    here = staged(tmp_path / "here", servers=2, f=1, rule=rule, averages=False)
    here.adversary.byzantine, here.adversary.acts_on, here.adversary.attack = np.array([0]), "gather", spy
    here.adversary.rule, here.job = rule, replace(here.job, byzantine=np.array([0]), attacked_rules=here.adversary.rules)
    made = here.make(gather_period=STEPS + 1)

    class Keeps(made.func):
        def aggregate(self, step: int, gathered: object, f: int, rule: object = None) -> Tensor:
            kept.append(next(iter(rule.state.values()), torch.zeros(0)))
            return super().aggregate(step, gathered, f, rule)

    here.play(partial(Keeps, **made.keywords))
    assert len(known) == len(kept) == 2 * STEPS and not torch.equal(*kept[-2:])
    assert all(torch.equal(*pair) for pair in zip(known, kept, strict=True))


def test_workers_compute_within_the_honest_models(tmp_path: Path) -> None:
    """Coordinate by coordinate, with servers that differ because each waits for other workers."""
    here = staged(tmp_path / "here", far_off, byzantine=(N + 2,), quorum=2)
    rng = np.random.default_rng(0)
    here.profiles = Profiles(rng.uniform(1, 9, N), np.full(N, np.inf), np.zeros(N), np.inf)
    sent: list[Tensor] = []
    made = here.make(variant="median", asynchronous=True, gather_period=3)

    class Sends(made.func):
        async def step(self, link: object, step: int, mine: np.ndarray, thetas: Tensor, state: object) -> tuple:
            sent.append(thetas[np.flatnonzero(mine != N + 2)])
            return await super().step(link, step, mine, thetas, state)

    here.play(partial(Sends, **made.keywords))
    assert len(sent) == STEPS
    for points, models in zip(here.points, sent, strict=True):
        assert (points <= models.max(0).values).all() and (points >= models.min(0).values).all()


def test_a_worker_answers_servers_one_after_the_other(tmp_path: Path) -> None:
    """3 ms a sample and a batch of 8: two servers have their answers after one and two turns."""
    here = staged(tmp_path / "here", servers=2, steps=1, eval_interval=1)
    here.profiles = Profiles(np.full(N, 1000.0 / 24), np.full(N, np.inf), np.zeros(N), np.inf)
    here.play(here.make(gather_period=2))
    assert evaluations(here)[-1]["clock"] == pytest.approx(2.0)
    one = staged(tmp_path / "one", servers=2, steps=1, eval_interval=1)
    one.profiles = here.profiles
    one.play(one.make(gather_period=2, variant="median"))
    assert evaluations(one)[-1]["clock"] == pytest.approx(1.0)


def test_bytes_are_those_of_the_formula(tmp_path: Path) -> None:
    """A step of s servers and n workers: s n models and s n gradients; every other step s (s - 1) models."""
    here = staged(tmp_path / "here")
    here.play(here.make(gather_period=2))
    d, head, node, loss = 4 * here.learner.size, 32, 4, 8
    out = [SERVERS * N * (head + node + d), SERVERS * N * (head + node + loss + d), SERVERS * (SERVERS - 1) * (head + node + d)]
    lines = here.steps()
    assert [line["bytes_out"] for line in lines] == [out[0] + out[2] * (step % 2 == 0) for step in range(1, STEPS + 1)]
    assert [line["bytes_in"] for line in lines] == [out[1] + out[2] * (step % 2 == 0) for step in range(1, STEPS + 1)]


def test_a_block_that_is_asked_node_by_node_computes_once_for_equal_models() -> None:
    """Also where a liar asks in between."""
    computed: list[tuple[int, float]] = []

    def gradients(row: Tensor, nodes: np.ndarray, batch: int) -> tuple[Tensor, np.ndarray]:
        computed.append((int(nodes[0]), float(row[0])))
        return row[None] * (1 + nodes[0]), np.zeros(1)

    answers = Answers(SimpleNamespace(gradients=gradients), kept=2)
    asked = [(server, node) for server in (5, 6, 7) for node in (0, 1, 2)]
    given = {
        (server, node): answers.gradients(Request(1, server, np.array([node]), torch.full((4,), float(server == 6))))
        for server, node in asked
    }
    assert computed == [(0, 0.0), (1, 0.0), (2, 0.0), (0, 1.0), (1, 1.0), (2, 1.0)]
    assert all(given[7, node][0] is given[5, node][0] for node in range(3))
