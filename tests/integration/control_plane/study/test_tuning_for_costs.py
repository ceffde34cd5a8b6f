"""`tune` and `search` rank by the time or the traffic to the target, as calculated from the pickles."""

import pickle
import re
from pathlib import Path
from statistics import fmean

import pytest

import kuiper
from kuiper.analysis.tuning import choose
from kuiper.analysis.tuning_notes import bounds_of, edge_side
from kuiper.cluster.runs import ledger
from kuiper.errors import SpecError
from tests.support.jobs import manager, write_spec

CONF = {"algorithm": {"fedavg": {"clients_per_round": 3}}, "num_workers": 6, "dataset": "digits", "model": "softmax",
        "devices": "phones", "validation": 0.2, "rounds": 12, "eval_interval": 1, "stop_at": {"validation_top_1": 80}}
KEY, STEPS = "algorithm.local_steps", [1, 8, 80]


def costs(steps: int) -> dict | None:
    """Return the mean costs of one candidate; None if a seed misses the target."""
    paths = [job.run_dir / "ps" / "training_perf" for job in ledger.find("grid") if job.cell[KEY] == str(steps)]
    ends = [[*pickle.loads(path.read_bytes())["perf"].values()][-1] for path in paths]
    if any(end["validation_top_1"] < 80 for end in ends):
        return None
    return {None: fmean(end["round"] for end in ends), "time_to_target": fmean(end["clock"] for end in ends),
            "bytes_to_target": fmean(end["bytes_in"] + end["bytes_out"] for end in ends)}


def test_the_cheapest_candidate_that_reaches_the_target_wins(tmp_path: Path) -> None:
    for by, winner in (("time_to_target", 8), ("bytes_to_target", 80), (None, 80)):
        studies = {"grid": {"grid": {KEY: STEPS, "seed": [1, 2]}, "tune": {"over": KEY, "by": by}},
                   "race": {"grid": {"seed": [1, 2]}, "search": {"space": {KEY: STEPS}, "by": by, "race": True}}}
        summaries = []
        for name, study in studies.items():
            done = manager("submit", str(write_spec(tmp_path, name, CONF, 0, mode="simulate", study=study)), "--follow")
            assert done.returncode == 0, done.stdout + done.stderr
            summaries.append(done.stdout)
        assert costs(1) is None and min([8, 80], key=lambda steps: costs(steps)[by]) == winner
        (tuned, [choice]), searched = choose(kuiper.load("grid")), kuiper.load("race")
        raced = searched.tuning.choices[""]
        assert [choice.tried[choice.chosen].mean, raced.tried[raced.chosen].mean] == pytest.approx([costs(winner)[by]] * 2)
        if by == "time_to_target":  # The later studies reuse these runs.
            for summary in [*summaries, manager("wait", "grid").stdout]:
                [(steps, amount, unit)] = re.findall(rf"{KEY} (\d+): ([\d.,]+) (s|min) to 80%", summary)
                seconds = float(amount.replace(",", "")) * (60 if unit == "min" else 1)
                assert (int(steps), seconds) == (winner, pytest.approx(costs(winner)[by], rel=0.005))
                assert "local_steps=1," not in summary
        saved = 1 - costs(8)["time_to_target"] / costs(80)["time_to_target"]
        for runs in (tuned, searched):
            assert [run.config["conf"]["algorithm"]["local_steps"] for run in runs] == [winner] * 2
            notes = [str(note) for note in runs.notes if "by: time_to_target" in str(note)]
            assert ["local_steps 8 " in note and f"{saved:.0%}" in note for note in notes] == ([] if by else [True])


def test_a_target_for_client_accuracy_ranks_personalised_jobs(tmp_path: Path) -> None:
    conf = CONF | {"client_holdout": 0.25, "stop_at": {"nodes_mean": 80}}
    study = {"grid": {KEY: [8, 80]}, "tune": {"over": KEY, "by": "time_to_target"}}
    done = manager("submit", str(write_spec(tmp_path, "own", conf, 0, mode="simulate", study=study)), "--follow")
    assert done.returncode == 0, done.stdout + done.stderr
    curves = {job.cell[KEY]: pickle.loads((job.run_dir / "ps" / "training_perf").read_bytes())["perf"] for job in ledger.find("own")}
    times = {steps: min(each["clock"] for each in curve.values() if each["nodes_mean"] >= 80) for steps, curve in curves.items()}
    _, [choice] = choose(kuiper.load("own"))
    assert (choice.chosen, choice.tried[choice.chosen].mean) == (min(times, key=times.get), pytest.approx(min(times.values())))


@pytest.mark.parametrize(("conf", "search", "cause"), [
    ({"stop_at": None}, {}, "no target"),
    ({"stop_at": {"clock": 300}}, {}, "no target"),
    ({}, {"by": {"bytes_to_target": "max"}}, "lowest"),
    ({}, {"space": {"stop_at": [{"top_1": 50}, {"top_1": 60}]}}, "differ in stop_at"),
])
def test_a_cost_that_cannot_rank_is_refused(tmp_path: Path, conf: dict, search: dict, cause: str) -> None:
    study = {"search": {"space": {KEY: STEPS}, "by": "time_to_target"} | search}
    with pytest.raises(SpecError, match=f"study.search.by.*{cause}"):
        kuiper.check(write_spec(tmp_path, "s", CONF | conf, 0, mode="simulate", study=study))


@pytest.mark.parametrize(("key", "bound", "inside"), [
    ("selector.alpha", 0, 2), ("selector.oort.exploration_min", 1, 0.5), (KEY, 1, 4), ("batch_size", 1, 8),
    ("algorithm.clients_per_round", 6, 3), ("local_update.mu", 0, 1),
])
def test_no_value_beyond_a_bound_is_advised(tmp_path: Path, key: str, bound: float, inside: float) -> None:
    [config] = kuiper.check(write_spec(tmp_path, "s", CONF | {"selector": "oort"}, 0, mode="simulate"))
    bounds, tried = bounds_of(key, config["conf"]), sorted([bound, inside])
    for declared in (None, {"uniform": tried}):
        assert not edge_side(bound, tried, declared, bounds) and edge_side(inside, tried, declared, bounds)
