"""Privacy noise comes from the operating system, except in a simulation."""

import numpy as np
import pytest
import torch
from scipy import optimize, stats

from kuiper.algorithms.federated import FedAvg
from kuiper.api.in_process.replay import replay
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import SpecError
from kuiper.identity.configuration import effective
from kuiper.optim.local_dp import Gaussian
from tests.reference.simulation import BASE
from tests.support.jobs import events, write_spec
from tests.support.simulating import simulate

NOISE = 8
JOB = BASE | {"algorithm": {"fedavg": {"local_steps": 1, "weighting": "uniform"}}, "rounds": 4, "checkpoint_interval": 2}


def local(randomness):
    return JOB | {"local_dp": {"gaussian": {"noise": NOISE, "randomness": randomness}}}


def epsilon(releases):
    """Balle & Wang 2018, theorem 8."""
    mu = 2 * np.sqrt(releases) / NOISE
    return optimize.brentq(lambda e: stats.norm.cdf(mu / 2 - e / mu) - np.exp(e) * stats.norm.cdf(-mu / 2 - e / mu) - 1e-5, 0, 50)


class Killed(BaseException):
    """Stands in for SIGKILL."""


def interrupt(folder, conf):
    """Run a job until the server has the updates of round 4, two rounds after its checkpoint."""

    def correct(self, step, change, *_):
        if step == 4:
            raise Killed
        return change, {}

    with pytest.MonkeyPatch.context() as patch, pytest.raises(BaseExceptionGroup):
        patch.setattr(FedAvg, "correct", correct)
        simulate(folder, conf)


@pytest.mark.quick
@pytest.mark.parametrize("group", ["local_dp", "central_dp"])
@pytest.mark.parametrize("simulated, written, used", [(True, {}, "seed"), (False, {}, "system"), (False, {"randomness": "seed"}, "seed")])
def test_the_default_source(group, simulated, written, used, tmp_path):
    spec = write_spec(tmp_path, "job", JOB | {group: {"gaussian": {"noise": 1} | written}}, 0 if simulated else 1)
    assert compose(load(spec, simulate=simulated), simulated)["conf"][group]["randomness"] == used


def test_a_run_without_the_key_was_seeded(tmp_path):
    seeded, secret = (compose(load(write_spec(tmp_path, "job", local(each), 0), simulate=True), True)["conf"] for each in ("seed", "system"))
    stored = seeded | {"local_dp": {key: value for key, value in seeded["local_dp"].items() if key != "randomness"}}
    assert effective(stored) == effective(seeded) != effective(secret)


@pytest.mark.quick
@pytest.mark.parametrize("randomness", ["seed", "system"])
def test_the_noise_is_normal_and_only_seeded_noise_repeats(randomness):
    mechanism = Gaussian(clip=0.5, noise=3, randomness=randomness)
    first, second = (mechanism.privatise(torch.zeros(2, 20_000), 1, np.arange(2), 1) for _ in range(2))
    assert stats.kstest(first.ravel().numpy(), stats.norm(0, 1.5).cdf).pvalue > 1e-9
    assert torch.equal(first, second) == (randomness == "seed") and not torch.equal(*first)


@pytest.mark.quick
@pytest.mark.parametrize("randomness, releases", [("seed", [1, 2, 3, 4]), ("system", [1, 2, 5, 6])])
def test_repeated_rounds_count_unless_they_are_seeded(randomness, releases, tmp_path):
    interrupt(tmp_path, local(randomness))
    steps = events(simulate(tmp_path, local(randomness), resume=True), "step")
    assert [step["epsilon"] for step in steps] == pytest.approx([epsilon(count) for count in releases])


@pytest.mark.quick
def test_a_fork_counts_the_round_that_its_parent_did_not_record(tmp_path):
    interrupt(tmp_path / "parent", local("system"))
    fork = simulate(tmp_path / "fork", local("system"), parent=tmp_path / "parent")
    assert events(fork, "step")[-1]["epsilon"] == pytest.approx(epsilon(4 + 2))


def test_a_fork_of_a_seeded_run_has_no_guarantee(tmp_path):
    parent = simulate(tmp_path / "parent", local("seed"))
    assert events(simulate(tmp_path / "fork", local("system"), parent=parent, from_step=2), "step")[-1]["non_finite"]["epsilon"] == "inf"


@pytest.mark.parametrize("group", ["local_dp", "central_dp"])
def test_a_replay_is_refused(group, tmp_path):
    run = simulate(tmp_path, JOB | {"rounds": 1, group: {"gaussian": {"noise": 1, "randomness": "system"}}})
    with pytest.raises(SpecError, match=f"{group}.randomness"):
        replay(str(run), 0)
