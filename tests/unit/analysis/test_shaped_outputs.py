"""Parts of a study, decimals, notes, ties and `tune_on`."""

from pathlib import Path

import pytest

import kuiper
from kuiper._base.score import ACCURACY
from kuiper.analysis.entries import Entry, mark_best
from kuiper.analysis.study_parts import selected, split_name
from kuiper.analysis.tuning import choose
from kuiper.config.load import load
from kuiper.errors import SpecError, UsageError
from tests.support.jobs import write_spec
from tests.support.noisy_studies import synthetic_study
from tests.support.scored_scripts import output

LR = "optimizer.lr"
AXES = {"aggregator": ["average", "median"], "attack": ["alie", "ipm"], LR: ["0.01", "0.1", "1"], "seed": ["1", "2"]}


def part(study, text):
    return selected(study, split_name(f"s/{text}")[1])


@pytest.mark.parametrize("text, axes", [
    ("aggregator=median", {"aggregator": ["median"]}), ("lr=[1.0, 0.01]", {LR: ["0.01", "1"]}),
    ("optimizer.lr=0.1,1,attack=ipm", {LR: ["0.1", "1"], "attack": ["ipm"]}),
])
def test_a_name_selects_by_values_and_lists(tmp_path, text, axes):
    assert part(synthetic_study(tmp_path, AXES), text).axes == AXES | axes


@pytest.mark.parametrize("text, named", [("attack=[alie,imp]", "'imp'"), ("atack=alie", "'atack'"), ("seed=1,seed=2", "twice"), ("seed=", "''")])
def test_a_wrong_selection_is_refused(tmp_path, text, named):
    with pytest.raises(UsageError, match=named):
        part(synthetic_study(tmp_path, AXES), text)


def best_rate(study, **values):
    means = study.where(values).summary().groupby(LR)["validation_top_1"].mean()
    return means.idxmax()


def rates(runs):
    return {f"{run.config['conf']['optimizer']['lr']:g}" for run in runs}


@pytest.mark.parametrize("tune_on", [{"seed": ["2"]}, {"attack": ["ipm"]}, {"attack": ["alie", "ipm"], "seed": ["1"]}])
def test_tune_on_ranks_on_a_part_and_applies_to_all(tmp_path, tune_on):
    study = synthetic_study(tmp_path, AXES, {"over": LR, "tune_on": tune_on})
    chosen = choose(study)[0]
    assert len(chosen) == 8
    for aggregator in AXES["aggregator"]:
        for attack in AXES["attack"]:
            where = {"aggregator": aggregator, "attack": attack}
            assert rates(chosen.where(where)) == {best_rate(study, **where | tune_on)}


def test_selecting_a_seed_keeps_the_tuned_values(tmp_path):
    study = synthetic_study(tmp_path, AXES, {"over": LR})
    assert [run.folder for run in choose(part(study, "seed=1"))[0]] == [run.folder for run in choose(study)[0].where({"seed": 1})]


@pytest.mark.parametrize("tune_on, problem", [({"seed": [2]}, ""), ({"seed": [3]}, "names 3"), ({"sed": [1]}, "no key"), ({LR: [0.1]}, "`over`")])
def test_the_spec_reads_tune_on(tmp_path, tune_on, problem):
    conf = {"algorithm": "fedavg", "num_workers": 2, "dataset": "digits", "model": "mlp", "rounds": 1, "validation": 0.1}
    path = write_spec(tmp_path, "s", conf, 0, study={"grid": {LR: [0.1, 1], "seed": [1, 2]}, "tune": {"over": LR, "tune_on": tune_on}})
    if problem:
        with pytest.raises(SpecError, match=f"study.tune.tune_on.*{problem}"):
            load(path, simulate=True)
    else:
        assert load(path, simulate=True).study.tune["tune_on"] == {"seed": ["2"]}


@pytest.mark.parametrize("scores, is_tie", [([30.0, 88.76], False), ([88.0, 90.0], False), ([89.9, 90.5], True)])
def test_two_seeds_show_a_tie_only_if_their_differences_agree(scores, is_tie):
    best, other = (Entry(sum(each) / 2, None, dict(enumerate(each))) for each in ([90.0, 90.5], scores))
    mark_best([best, other], ACCURACY)
    assert other.p_value > 0.05 and (other.like_best, other.is_undecided) == (is_tie, not is_tie)


@pytest.mark.parametrize("options", [["--table", "-o", "t.md"], ["--table", "-o", "t.tex"], ["-o", "t.html"]])
def test_decimals_and_notes_in_the_terminal(tmp_path, monkeypatch, options):
    monkeypatch.chdir(tmp_path)
    Path("a.csv").write_text("method,round,accuracy\nA,10,50\nA,20,81.267\nB,10,40\nB,20,70.04\n")
    printed = output("report", "a.csv", "--decimals", "1", "--no-notes", *options)
    written = Path(options[-1]).read_text()
    assert "81.3" in written and "70.04" not in written.split("<svg")[0] and "accuracy (%)" in written.replace("\\", "")
    assert printed.count("another program") == 1 and "another program" not in written


def test_a_cost_between_two_evaluations_is_an_upper_bound(tmp_path):
    (tmp_path / "a.csv").write_text("method,round,accuracy\nA,10,50\nA,20,90\nB,10,40\nB,11,90\n")
    made = kuiper.table(kuiper.load(tmp_path / "a.csv"), value="steps_to_target", target=80)
    assert [made.entry_text(entry) for entry in made.cells.values()] == ["≤20", "11"]
