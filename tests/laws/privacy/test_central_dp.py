"""Central differential privacy: against NumPy references, after a resume, in reports, and what it refuses."""

import json
import math
import subprocess
import sys
from functools import cache
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from scipy import stats
from scipy.special import gammaln, logsumexp, ndtri, xlog1py

from kuiper import random, registry
from kuiper.algorithms.federated import FedAvg
from kuiper.analysis.runs import X, load_runs
from kuiper.analysis.study import compared
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.config.warnings import warnings
from kuiper.errors import JobFailed, RecordError, SpecError
from kuiper.privacy.accountant import epsilon_of, noise_for
from kuiper.privacy.gaussian import Gaussian
from kuiper.record.privacy import epsilon_note
from kuiper.runtime.process import Process
from tests.reference.federated import train
from tests.reference.simulation import BASE, SEED, N, Simulation
from tests.support.summary import summary

ROUNDS, STEPS, DELTA = 8, 2, 1e-5
BATCH_NORM = {"model": {"mlp": {"hidden": [4], "norm": "batch"}}}


def job(cohort: int = 2, algorithm: str = "fedavg", **mechanism: Any) -> dict[str, Any]:
    options = {"clients_per_round": cohort, "overcommit": 1, "weighting": "uniform", "local_steps": STEPS}
    return {"algorithm": {algorithm: options}, "rounds": ROUNDS, "central_dp": {"gaussian": mechanism}}


def composed(conf: dict[str, Any]) -> dict[str, Any]:
    return compose(load({"job_name": "job", "mode": "simulate", "job_conf": BASE | conf}))


@cache
def renyi_epsilon(noise: float, rate: float, rounds: int) -> float:
    """The bound at whole orders, from the binomial expansion. Fractional orders can only lower it."""
    bounds = []
    for a in range(2, 64):
        k = np.arange(a + 1)
        binomial = gammaln(a + 1) - gammaln(k + 1) - gammaln(a - k + 1) + k * math.log(rate) + xlog1py(a - k, -rate)
        renyi = logsumexp(binomial + k * (k - 1) / (2 * noise**2)) / (a - 1)
        bounds.append(rounds * renyi + math.log1p(-1 / a) - math.log(a * DELTA) / (a - 1))
    return min(bounds)


def uniforms(purpose: str, step: int, count: int) -> np.ndarray:
    return np.random.Generator(np.random.PCG64DXSM(int(random.keys(SEED, purpose, step)))).random(count)


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize(("rate", "noise", "rounds", "whole_orders", "exact"), [
    (1.0, 1.0, 1, 4.7527, 4.3772), (0.1, 1.0, 100, 7.9729, 7.0466), (0.01, 1.0, 1000, 2.1078, 1.8282), (0.01, 4.0, 10_000, 1.0355, 0.9470)])
def test_known_epsilons(rate: float, noise: float, rounds: int, whole_orders: float, exact: float) -> None:
    assert exact < 0.99 * whole_orders < epsilon_of(noise, rate, rounds, DELTA) < whole_orders + 1e-4


@pytest.mark.quick
def test_the_noise_for_a_target_is_enough_and_no_more() -> None:
    noise = noise_for(1.0355, 0.01, 10_000, DELTA)
    assert noise == pytest.approx(4.0, abs=0.002)
    assert epsilon_of(noise, 0.01, 10_000, DELTA) <= 1.0355 < epsilon_of(noise - 0.001, 0.01, 10_000, DELTA)


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize(("algorithm", "attack"), [("fedavg", "sign_flip"), ("fedprox", "nan"), ("fedavg", "crash")])
def test_rounds_follow_the_reference(tmp_path: Path, algorithm: str, attack: str) -> None:
    clip, noise, liar = 0.25, 2.0, 3
    conf = job(2, algorithm, clip=clip, noise=noise) | {"num_byzantine": 1, "byzantine": [liar], "attack": attack}
    run = Simulation(tmp_path, conf | {"rounds": 12, "server_optimizer": {"fedavgm": {"lr": 0.7, "momentum": 0.5}}})
    x, velocity, norms, cohorts, mu = run.start, 0, [], [], 0.1 * (algorithm == "fedprox")
    for t, line in enumerate(run.events("step"), 1):
        cohorts.append(np.flatnonzero(uniforms("central dp cohort", t, N) < 2 / N).tolist())
        assert line["clients"] == [i for i in cohorts[-1] if i != liar or attack != "crash"]
        total = noise * clip * ndtri(uniforms("central dp noise", t, len(x)))
        for i in cohorts[-1]:
            update = train(run, x, i, t, STEPS, lambda y, x=x: mu * (y - x))
            norms.append(np.linalg.norm(update))
            total += update * min(1, clip / norms[-1]) * (1 if i != liar else -1 if attack == "sign_flip" else 0)
        velocity = 0.5 * velocity + total / 2
        x = x + 0.7 * velocity
        np.testing.assert_allclose(run.evaluated[t], x, atol=1e-5)
        assert line["epsilon"] == pytest.approx(renyi_epsilon(noise, 2 / N, t), rel=0.02)
        assert (line["noise_multiplier"], line["randomness"]) == (noise, "seed")
    assert min(norms) < clip < max(norms) and [] in cohorts and any(liar in each for each in cohorts)


def test_without_noise_sampling_and_clipping_it_is_uniform_fedavg(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "dp_accounting", None)  # neither job imports it
    conf = job(N, clip=1e9, noise=0)
    private, plain = Simulation(tmp_path / "a", conf), Simulation(tmp_path / "b", conf | {"central_dp": "none"})
    np.testing.assert_allclose(private.evaluated, plain.evaluated, atol=1e-6)
    assert not any("epsilon" in line for line in private.events("step"))


@pytest.mark.quick
@pytest.mark.parametrize("value", [0.0, 1e-30, 0.1, 3e38, math.inf, math.nan])
def test_no_update_moves_the_sum_by_more_than_clip(value: float) -> None:
    others, mechanism = torch.randn(3, 50, generator=torch.Generator().manual_seed(0)), Gaussian(clip=0.5)
    moved = mechanism.clipped_sum(torch.cat([others, torch.full((1, 50), value)])) - mechanism.clipped_sum(others)
    assert float(moved.norm()) == pytest.approx(min(0.5, value * 50**0.5) if math.isfinite(value) else 0, abs=1e-12)


@pytest.mark.quick
@pytest.mark.parametrize("randomness", ["seed", "system"])
def test_the_distributions_of_noise_and_cohorts(randomness: str) -> None:
    mechanism, totals = Gaussian(clip=0.5, randomness=randomness), torch.zeros(2, 300_000, dtype=torch.float64)
    for total in totals:
        mechanism.add_noise(total, 3.0, SEED, 1)
    assert stats.kstest(totals[0].numpy(), stats.norm(0, 1.5).cdf).pvalue > 1e-9 and len(totals[0].unique()) > 299_990
    cohorts = [mechanism.cohort(1000, 0.1, SEED, step) for step in (1, *range(1, 1000))]
    sizes = [len(each) for each in cohorts]
    assert np.mean(sizes) == pytest.approx(100, abs=2) and np.var(sizes) == pytest.approx(90, rel=0.3)
    assert torch.equal(*totals) == np.array_equal(*cohorts[:2]) == (randomness == "seed")


@pytest.mark.quick
def test_batch_norm_statistics_are_clipped_with_the_update_and_flags_get_no_noise(tmp_path: Path) -> None:
    conf = BATCH_NORM | {"buffers": "aggregate", "unused_parameters": "skip", "rounds": 1}
    clipped = Simulation(tmp_path / "a", job(N, clip=0.01, noise=0) | conf)
    assert 0 < np.linalg.norm(clipped.evaluated[1] - clipped.start) <= 0.01
    noised = Simulation(tmp_path / "b", job(N, clip=0.01, noise=2) | conf)
    flags, noise = noised.learner.model.flags, noised.evaluated[1] - clipped.evaluated[1]
    assert flags and noise[:-flags].all() and not noise[-flags:].any()


class Killed(BaseException):
    """Stands in for SIGKILL."""


def interrupt(folder: Path, conf: dict[str, Any], at: int, resume: bool = False) -> None:
    """Run a job until round `at` has its noised mean, before anything of that round is recorded."""

    def correct(self: FedAvg, step: int, change: torch.Tensor, *_: Any) -> Any:
        if step == at:
            raise Killed
        return change, {}

    with pytest.MonkeyPatch.context() as patch, pytest.raises(BaseExceptionGroup) as raised:
        patch.setattr(FedAvg, "correct", correct)
        Simulation(folder, conf, resume)
    assert raised.group_contains(Killed)


@pytest.mark.quick
def test_repeated_rounds_count_with_the_randomness_of_the_system(tmp_path: Path) -> None:
    conf = job(noise=2.0, randomness="system") | {"checkpoint_interval": 3}
    interrupt(tmp_path, conf, 5)
    interrupt(tmp_path, conf, 4, resume=True)
    lines = Simulation(tmp_path, conf, resume=True).events("step")
    released = [1, 2, 3, 7, 8, 9, 10, 11]
    assert [line["epsilon"] for line in lines] == pytest.approx([renyi_epsilon(2.0, 2 / N, t) for t in released], rel=0.02)
    assert json.loads((tmp_path / "ps" / "privacy.json").read_text())["epsilon"] == lines[-1]["epsilon"]
    runs = compared(load_runs([tmp_path]))
    assert (runs.rows()[0]["epsilon"], runs.rows()[0]["repeated_rounds"]) == (lines[-1]["epsilon"], 3)
    assert runs[0].along(X.EPSILON) == (0, *(line["epsilon"] for line in lines))
    assert "larger epsilon than planned" in str(runs.notes[0])


@pytest.mark.quick
def test_a_resumed_job_ends_its_training_at_the_target(tmp_path: Path) -> None:
    conf = job(N, epsilon=2.0, randomness="system") | {"checkpoint_interval": 3, "server_optimizer": "fedavgm", "save_model": "last"}
    interrupt(tmp_path, conf, 5)
    run = Simulation(tmp_path, conf, resume=True)
    lines, digests = run.events("step"), [line["digest"] for line in run.events("evaluation")]
    assert 1.99 < max(line["epsilon"] for line in lines) <= 2.0
    assert renyi_epsilon(lines[-1]["noise_multiplier"], 1, ROUNDS) == pytest.approx(2.0, rel=0.02)
    assert digests[5] != digests[6] == digests[7] == digests[8] and lines[6]["clients"] == lines[7]["clients"] == []
    assert (tmp_path / "ps" / "model.safetensors").exists()
    assert "fewer rounds" in str(compared(load_runs([tmp_path])).notes[-1])


def test_a_seeded_job_counts_a_repeated_round_once(tmp_path: Path) -> None:
    conf = job(N, epsilon=2.0) | {"checkpoint_interval": 3}
    interrupt(tmp_path / "a", conf, 5)
    resumed, whole = Simulation(tmp_path / "a", conf, resume=True), Simulation(tmp_path / "b", conf)
    assert np.array_equal(resumed.evaluated[-1], whole.evaluated[-1])
    assert [line["epsilon"] for line in resumed.events("step")] == [line["epsilon"] for line in whole.events("step")]


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("content", [None, "{", '{"rounds": 2, "noise_multiplier": 2.0}'])
def test_no_resume_without_the_count_of_rounds(tmp_path: Path, content: str | None) -> None:
    conf, ledger = job(noise=2.0, randomness="system") | {"checkpoint_interval": 3}, tmp_path / "ps" / "privacy.json"
    interrupt(tmp_path, conf, 5)
    ledger.unlink() if content is None else ledger.write_text(content)
    with pytest.raises((RecordError, BaseExceptionGroup)) as raised:
        Simulation(tmp_path, conf, resume=True)
    assert "epsilon spent so far is unknown" in repr(raised.value)


def test_check_shows_the_other_value_and_the_source_of_the_noise() -> None:
    conf = {"num_workers": 100, "rounds": 10_000}
    seeded, secret = composed(job(1, epsilon=1.0355) | conf), composed(job(1, noise=4, randomness="system", delta=0.01) | conf)
    assert "epsilon 1.035 at delta 1e-05: noise multiplier 4, clip 1, randomness from the seed" in "".join(summary(seeded))
    assert "randomness from the operating system" in "".join(summary(secret))
    assert "seed" not in "".join(warnings(seeded["conf"])) and "knows it" in epsilon_note(seeded)
    assert "should be well below 0.01" in "".join(warnings(secret["conf"])) and "seed" not in epsilon_note(secret)


ATTACKED = {"num_byzantine": 1}


@pytest.mark.quick
@pytest.mark.parametrize(("change", "key", "reason"), [
    ({"central_dp": "gaussian"}, "central_dp", "neither noise nor epsilon"),
    ({"central_dp.epsilon": 3}, "central_dp", "both noise and epsilon"),
    ({"central_dp": {"gaussian": {"noise": 1e-4}}}, "central_dp.noise", "no meaningful epsilon"),
    ({"algorithm": {"fedavg": {"clients_per_round": 2, "weighting": "uniform", "overcommit": 1.3}}}, "algorithm.overcommit", "displace"),
    ({"algorithm": {"fedavg": {"clients_per_round": 2, "weighting": "samples"}}}, "algorithm.weighting", "more than clip"),
    *(({"selector": name}, "selector", "independently") for name in registry.table("selector") if name != "random"),
    ({"aggregator": "median"}, "aggregator", "calibrated to a sum"),
    ({"pre_aggregator": "nnm"}, "pre_aggregator", "updates of others"),
    ({"availability": "diurnal"}, "availability", "who is online"),
    ({"deadline": 5}, "deadline", "delay others"),
    ({"on_nan": "stop"}, "on_nan", "reveals"),
    ({"on_divergence": "stop"}, "on_divergence", "training loss"),
    ({"save_model": "best"}, "save_model", "scores"),
    ({"local_dp": "gaussian"}, "local_dp", "epsilon of its own"),
    (ATTACKED | {"attack": "ipm"}, "attack", "omniscient"),
    (ATTACKED | {"partition_among": "honest"}, "partition_among", "several updates"),
    (BATCH_NORM, "buffers", "BatchNorm"),
    ({"algorithm": {"scaffold": {"clients_per_round": 2}}}, "central_dp", "control variates"),
    ({"algorithm": {"feddyn": {"clients_per_round": 2}}}, "central_dp", "server state"),
    ({"algorithm": {"fednova": {"clients_per_round": 2}}}, "central_dp", "numbers of steps"),
    ({"algorithm": {"qfedavg": {"clients_per_round": 2}}}, "central_dp", "losses"),
    ({"algorithm": {"fedbuff": {"buffer": 2, "concurrency": 3}}}, "central_dp", "fastest clients"),
    ({"algorithm": "all_reduce", "rounds": None, "steps": 3}, "central_dp", "does not use it"),
])
def test_what_voids_the_guarantee_is_refused(change: dict[str, Any], key: str, reason: str) -> None:
    with pytest.raises(SpecError) as raised:
        composed(job(noise=1.0) | change)
    [problem] = raised.value.problems
    assert problem.key == f"job_conf.{key}" and reason in problem.message


@pytest.mark.parametrize("change", [
    ATTACKED | {"attack": {"min_max": {"knowledge": "own"}}}, ATTACKED | {"attack": "nan", "on_nan": "drop"},
    {"compressor": "top_k"}, {"row_dtype": "bfloat16"}, {"scores": ["nodes"], "eval_at_time": [0.02]}])
def test_what_keeps_it_runs(tmp_path: Path, change: dict[str, Any]) -> None:
    run = Simulation(tmp_path, job(noise=2.0) | change)
    assert np.isfinite(run.evaluated).all()
    assert run.events("step")[-1]["epsilon"] == pytest.approx(renyi_epsilon(2.0, 2 / N, ROUNDS), rel=0.02)


OWN = """
import torch
from kuiper.algorithms.federated import FedAvg

class PrivateBias(FedAvg):
    @staticmethod
    def private_tensors(module, options):
        return [name for name, _ in module.named_parameters() if name.endswith("bias")]

class OwnLoop(FedAvg):
    async def serve(self, link):
        async for step, server in self.server_steps(link, {}):
            with self.aggregating(server, await self.ask(link, step, server.theta)) as updates:
                server.aggregate = updates.rows.mean(0)
            server.theta = server.theta + server.aggregate

def normalised():
    return torch.nn.Sequential(torch.nn.BatchNorm1d(4), torch.nn.Linear(4, 3))
"""


def run_own(folder: Path, target: str, declared: bool, **more: Any) -> Path:
    """Run an algorithm whose group file inherits from that of fedavg."""
    (folder / "groups" / "algorithm").mkdir(parents=True)
    (folder / "ps").mkdir()
    (folder / "own_private.py").write_text(OWN)
    declaration = f"_central_dp_: own_private.{target}\n" * declared
    (folder / "groups/algorithm/own.yaml").write_text(f"defaults: [fedavg, _self_]\n_target_: own_private.{target}\n{declaration}")
    conf = BASE | job(2, "own", noise=2.0) | more
    (folder / "conf.yml").write_text(json.dumps({"job_name": "job", "mode": "simulate", "allow": ["own_private"], "job_conf": conf}))
    process = Process(compose(load(folder / "conf.yml")), folder, 0)
    with process.recorder:
        process.run()
    return process.recorder.metrics.path


def test_an_algorithm_gets_an_epsilon_only_by_its_own_declaration(tmp_path: Path) -> None:
    with pytest.raises(SpecError, match="_central_dp_: own_private.PrivateBias"):
        run_own(tmp_path / "a", "PrivateBias", declared=False)
    lines = map(json.loads, run_own(tmp_path / "b", "PrivateBias", declared=True).read_text().splitlines())
    assert sum("epsilon" in line for line in lines) == ROUNDS
    with pytest.raises(BaseExceptionGroup) as raised:
        run_own(tmp_path / "c", "OwnLoop", declared=True)
    assert raised.group_contains(JobFailed, match="without clipping and noise")


def test_batch_norm_of_an_own_model_is_refused_when_it_is_built(tmp_path: Path) -> None:
    with pytest.raises(SpecError, match="buffers.*BatchNorm"):
        run_own(tmp_path, "PrivateBias", declared=True, model={"_target_": "own_private.normalised"})


def test_other_jobs_do_not_import_the_accountant() -> None:
    code = "import sys, kuiper.config.compose, kuiper.privacy.accountant; sys.exit('dp_accounting' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], timeout=120).returncode == 0
