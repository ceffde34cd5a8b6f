"""A study of algorithms and defences that are named without parameters equals plain loops from their papers."""

import math

import numpy as np
import pytest

from kuiper.config.load import load
from tests.reference.simulation import BATCH, LR, Simulation
from tests.support.jobs import write_spec

CLIENTS, COHORT, ATTACKERS, MU = 15, 10, [2, 7, 11], 0.1
F = len(ATTACKERS) * COHORT // CLIENTS
CONF = {"algorithm": {"fedavg": {"local_epochs": 1}}, "num_workers": CLIENTS, "rounds": 4, "schedule": "constant", "model": "softmax",
        "dataset": {"synthetic": {"samples": 300, "test_samples": 60, "features": 4, "classes": 3, "noise": 2.0}}}
ATTACKED = {"attack": "sign_flip", "num_byzantine": len(ATTACKERS), "byzantine": ATTACKERS}
ALGORITHMS, DEFENCES = ("fedavg", "fedprox", "scaffold", "fednova"), ("trimmed_mean", "krum", "centered_clipping", "rfa")
METHODS = {name: {"algorithm": name} for name in ALGORITHMS} | {name: ATTACKED | {"aggregator": name} for name in DEFENCES}


def defended(name, updates, radius, previous):
    if name == "trimmed_mean":  # Yin et al. 2018
        return np.sort(updates, 0)[F:-F].mean(0)
    if name == "krum":  # Blanchard et al. 2017
        squared = np.sort(((updates[:, None] - updates) ** 2).sum(2), 1)
        return updates[squared[:, 1 : COHORT - F - 1].sum(1).argmin()]
    centre = previous if name == "centered_clipping" else 0 * previous
    for _ in range(3):
        distances = np.linalg.norm(updates - centre, axis=1)
        if name == "centered_clipping":  # Karimireddy et al. 2021
            centre = centre + np.minimum(1, radius / distances) @ (updates - centre) / COHORT
        else:  # Pillutla et al. 2022
            centre = np.average(updates, 0, 1 / np.maximum(distances, radius))
    return centre


def plain_loop(name, run):
    """Yield the model after each round."""
    x, change, variates = run.start, 0 * run.start, np.zeros((CLIENTS, len(run.start)))
    steps = np.array([math.ceil(samples / BATCH) for samples in run.samples])
    for line in run.events("step"):
        clients, updates, mean_variate = np.array(line["clients"]), [], variates.mean(0)
        assert len(clients) == COHORT and not line["stragglers"]
        for client in clients:
            y = x
            for step in range(1, steps[client] + 1):
                gradient = run.gradient(y, client, (line["step"] - 1) * steps[client] + step)
                y = y - LR * (gradient + (name == "fedprox") * MU * (y - x) + mean_variate - variates[client])
            updates.append(y - x)
        updates, shares, taken = np.array(updates), run.samples[clients] / run.samples[clients].sum(), steps[clients]
        if name in DEFENCES:
            attacks = np.isin(clients, ATTACKERS)
            assert attacks.sum() == F
            change = defended(name, np.where(attacks[:, None], -updates, updates), line.get("aggregator_radius"), change)
        elif name == "scaffold":  # Karimireddy et al. 2020, option II
            variates[clients] += -mean_variate - updates / (LR * taken[:, None])
            change = updates.mean(0)
        elif name == "fednova":  # Wang et al. 2020
            change = (shares @ taken) * (shares / taken) @ updates
        else:
            change = shares @ updates
        x = x + change
        yield x


@pytest.mark.parametrize("name", METHODS)
def test_a_method_equals_its_plain_loop(name, tmp_path):
    study = load(write_spec(tmp_path, "study", CONF, 0, study={"methods": METHODS}), simulate=True)
    [job] = [job for job in study.each() if job.cell.method.name == name]
    run = Simulation(tmp_path / "run", job.job_conf)
    assert run.samples.max() > 2 * run.samples.min()
    np.testing.assert_allclose(run.evaluated[1:], list(plain_loop(name, run)), atol=1e-5)
