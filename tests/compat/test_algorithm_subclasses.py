"""Users' algorithms that were written against 0.2.0, and so declare nothing, keep their results."""

from __future__ import annotations

import json
from functools import partial
from pathlib import Path

import pytest
import torch
from kuiper.algorithms.federated_variants import FedProx
from kuiper.algorithms.panel import evaluate_models

from kuiper.algorithms.base import JobParts, digest
from kuiper.algorithms.federated import summable
from kuiper.record.metrics import read_metrics
from kuiper.selection import Random
from tests.compat.stored import RELEASES
from tests.support.stage import LR, Stage

pytestmark = [pytest.mark.parametrize("version", ["0.2.0"]), pytest.mark.usefixtures("version")]


class Median(FedProx):
    def mean_update(self, step, updates, weights):
        return updates.rows.median(0).values


class Doubled(FedProx):
    @summable
    def mean_update(self, step, updates, weights):
        return 2 * super().mean_update(step, updates, weights)


class LastOnly(Doubled):
    def weights(self, step, updates):
        return 1.0 * (updates.nodes == updates.nodes.max())


@pytest.mark.parametrize(("method", "sums", "aggregate"), [
    (Median, False, lambda rows: rows.median(0).values),
    (Doubled, True, lambda rows: 2 * rows.mean(0)),
    (LastOnly, False, lambda rows: 2 * rows[-1]),
])
def test_an_override_gets_every_update_unless_it_declares_otherwise(method, sums, aggregate, tmp_path: Path) -> None:
    stage = Stage(tmp_path, 3, changes={"steps": 1})
    make = partial(method, selector=Random(), clients_per_round=3, overcommit=1.0, local_steps=1)
    assert make(stage.job).sums == sums
    before, after = stage.play(make)
    torch.testing.assert_close(after, before - LR * aggregate(stage.gradients(before, 1)))


def test_job_parts_takes_the_released_positional_arguments() -> None:
    surface = json.loads((RELEASES / "0.2.0/surface.json").read_text())
    names = surface["member kuiper.algorithms.base:JobParts.__init__"]["positional"]
    job = JobParts(*names)
    assert [getattr(job, name) for name in names] == names


def test_evaluation_functions_take_a_job(tmp_path: Path) -> None:
    job = Stage(tmp_path, 3).job
    models = torch.stack([job.theta - 1, job.theta + 1])
    with job.recorder:
        evaluate_models(job, 2.0, 1, models)
    [line] = (line for line in read_metrics(tmp_path / "metrics.jsonl") if line["event"] == "evaluation")
    assert (line["consensus_distance"], line["digest"]) == (pytest.approx(len(job.theta)), digest(models))
