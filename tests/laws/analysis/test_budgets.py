"""A score at a budget is the score of a model that the run really had."""

from pathlib import Path

import numpy as np
import pytest

from kuiper.analysis.comparison.layout import Layout
from kuiper.analysis.curves import average
from kuiper.analysis.loading import load
from kuiper.analysis.report.budgets import budget_grids
from kuiper.analysis.runs import X
from kuiper.spec.schema import VALUES, check
from tests.reference.simulation import Simulation
from tests.support.resuming import forget_last_checkpoint

JOBS = {
    "server": {"algorithm": "parameter_server"},
    "federated": {"algorithm": {"fedavg": {"clients_per_round": 3, "local_steps": 2}}, "rounds": 6},
    "all_reduce": {"algorithm": "all_reduce"},
    "gossip": {"algorithm": "elastic_gossip"},
    "servers": {"algorithm": "byzsgd", "num_servers": 2},
}


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("name", JOBS)
def test_the_last_step_within_each_budget_is_evaluated_also_after_a_resume(name: str, tmp_path: Path) -> None:
    conf = JOBS[name] | {"devices": "lognormal"}
    dense = Simulation(tmp_path / "dense", conf)
    [every] = load(dense.folder)
    conf |= {"eval_at_time": [0, every.clock[2] * 0.99, 1e6], "eval_at_bytes": [every.moved[2], every.moved[5] - 1]}
    conf |= {"eval_interval": 100, "checkpoint_interval": 4}
    for resume in (False, True):
        if resume:
            forget_last_checkpoint(tmp_path / "sparse")
        sparse = Simulation(tmp_path / "sparse", conf, resume)
        [run] = load(sparse.folder)
        assert [line["step"] for line in sparse.events("resumed")] == [4] * resume
        assert run.rounds == (0, 1, 2, 4, 6)
        for key in ("clock", "loss", "top_1", "bytes_out"):
            assert [each[key] for each in run.evaluations] == [every.evaluations[step][key] for step in run.rounds]
        digests = [line["digest"] for line in dense.events("evaluation")]
        assert {line["step"]: line["digest"] for line in sparse.events("evaluation")} == {step: digests[step] for step in run.rounds}


def test_a_table_has_the_measured_score_or_says_that_there_is_none(tmp_path: Path) -> None:
    def study(name: str, **conf):
        conf |= {"topology": "ring", "steps": 8}
        return load(*(Simulation(tmp_path / f"{name}{period}", conf | {"algorithm": {"d_psgd": {"period": period}}}).folder for period in (1, 4)))

    def table(runs):
        [grid] = budget_grids(runs, Layout.of(runs))
        return [row[1] for row in grid.rows], " ".join(map(str, grid.notes))

    often, rarely = study("dense")
    cells, notes = table(study("sparse", eval_interval=8))
    assert cells == [("not evaluated", False), (f"{rarely.values[8]:.2f}", False)]
    assert f"eval_at_bytes: [{rarely.bytes}]" in notes
    cells, _ = table(study("asked", eval_interval=8, eval_at_bytes=[0.9 * rarely.bytes]))
    assert [text for text, _ in cells] == [f"{often.values[1]:.2f}", f"{rarely.values[7]:.2f}"]


def test_a_curve_keeps_seeds_whose_budgets_end_at_different_steps(tmp_path: Path) -> None:
    conf = {"algorithm": "parameter_server", "devices": "lognormal", "steps": 20, "eval_interval": 20, "eval_at_time": [0.2]}
    runs = load(*(Simulation(tmp_path / str(seed), conf | {"seed": seed}).folder for seed in (1, 2, 3)))
    [curve] = average(runs)
    assert len({run.rounds for run in runs}) > 1 and (len(curve.runs), curve.rounds) == (3, (0, 20))
    assert curve.values[1] == pytest.approx(np.mean([run.values[-1] for run in runs]))
    assert curve.along(X.TIME)[1] == pytest.approx(np.mean([run.clock[-1] for run in runs]))


def test_sizes_take_units() -> None:
    assert check(VALUES["eval_at_bytes"], [7, "15.1MB", "2 kB", "1GiB"]) == ([7, 15_100_000, 2000, 2**30], "")
    for wrong in (-1, "15Mb", "MB", True, 10**400):
        assert "a size such as" in check(VALUES["eval_at_bytes"], [wrong])[1]
