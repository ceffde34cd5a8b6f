"""Tables, figures and reports of scripts, alone and beside training runs."""

import csv
import json
import math
import re
from pathlib import Path

import pytest

import kuiper
from kuiper.errors import UsageError
from kuiper.results.caveats import CaveatWarning
from tests.support.jobs import manager
from tests.support.scored_scripts import LR, SOURCE, accuracy, output, submit

OF_TRAINING = re.compile(r"simulat|virtual|algorithm|(?<!packages\.)dataset|(?<!cpu_kind\.)\bmodel|workers|nodes|traffic|data moved|bytes|eval_interval")
GRID = {"grid": {LR: [0.1, 0.2], "seed": [1, 2]}}


def plotted(*arguments: str) -> dict:
    done = manager("plot", *arguments, "--json")
    assert done.returncode == 0, done.stdout + done.stderr
    return json.loads(done.stdout)


def means(table: kuiper.Table) -> dict[str, float | None]:
    return {row: entry.mean for (row, _), entry in table.cells.items()}


def test_a_study_has_its_printed_numbers_and_real_seconds() -> None:
    assert "Identical" not in submit("grid", GRID, flags={"out": "runs/${seed}/x"})
    runs = kuiper.load("grid")
    assert runs.axes == {LR: ["0.1", "0.2"], "seed": ["1", "2"]} and not any(run.virtual for run in runs)
    summary = runs.summary()
    assert list(summary.top_1) == pytest.approx([accuracy(lr, seed) for lr in (0.1, 0.2) for seed in (1, 2)])
    assert summary.bytes.isna().all() and summary.train_clock.isna().all() and list(summary.clock) == list(summary.wall)
    assert list(runs[:1].evaluations().step) == [2, 4, 6]
    assert means(kuiper.table(runs, value="training_loss")) == pytest.approx({"0.1": 1.1, "0.2": 1.2})
    assert means(kuiper.table(runs, at="last:2"))["0.2"] == pytest.approx((accuracy(0.2, 1.5, 4) + accuracy(0.2, 1.5)) / 2)
    assert means(kuiper.table(runs, target=70)) == {"0.1": 6, "0.2": 4}
    seconds = [event["clock"] for path in Path("logs/grid").glob("lr=0.2*/*/ps/metrics.jsonl")
               for event in map(json.loads, path.read_text().splitlines()) if event.get("step") == 4 and "top_1" in event]
    assert means(kuiper.table(runs, value="time_to_target", target=70))["0.2"] == pytest.approx(sum(seconds) / 2)
    assert means(kuiper.table(runs, at="time:1h"))["0.1"] == pytest.approx(accuracy(0.1, 1.5))
    assert {entry.remark for entry in kuiper.table(runs, value="bytes").cells.values()} == {"not evaluated"}

    files = [str(run.folder / "ps" / "training_perf") for run in runs]
    for names in (["grid"], files):
        rows = plotted(*names)["configurations"]
        assert [(row["label"], row["seeds"], row["bytes"]) for row in rows] == [("lr=0.1", [1, 2], None), ("lr=0.2", [1, 2], None)]
    curve = plotted("grid", "--y", "reward")["configurations"][0]["curve"]
    assert curve["rounds"] == [1, 2, 3, 4, 5, 6] and curve["reward"] == pytest.approx([0.1 * r for r in range(1, 7)])
    assert [point["mean"] for point in plotted("grid", "--x", LR)["points"]] == pytest.approx([71.5, 81.5])
    for x in ("bytes", "epoch", "epsilon"):
        with pytest.raises(UsageError, match=f"no record of {x}"):
            kuiper.plot(runs, x=x)
    output("report", *files, "-o", "files.md")
    assert "81.50" in Path("files.md").read_text()


def test_no_output_describes_a_script_as_training() -> None:
    texts = [submit("grid", GRID), output("list"), output("show", "grid", "-v"), output("report", "grid", "--table", "--target", "50")]
    texts += [output("plot", "grid", "--x", x, "--width", "page") for x in ("time", "wall")]
    for name in ("r.md", "r.tex", "r.html"):
        output("report", "grid", "-o", name)
        texts.append(re.sub(r"<style>.*?</style>|<svg.*?</svg>", "", Path(name).read_text(), flags=re.DOTALL))
        assert "81.50" in texts[-1] and "start-up" in texts[-1]
    assert not [found for text in texts for found in OF_TRAINING.findall(text)]
    output("report", "grid", "-o", "r.csv")
    assert {row[LR]: float(row["mean"]) for row in csv.DictReader(Path("r.csv").read_text().splitlines())} == {"0.1": 71.5, "0.2": 81.5}
    refused = manager("report", "grid", "--setup")
    assert refused.returncode == UsageError.exit_code and "scripts" in refused.stderr


def test_commands_and_flags_that_advance_together_name_the_curves() -> None:
    commands = ["python main.py --out ${seed}-${seed}", "python main.py --shift 3"]
    submit("both", {"together": [{"script.command": commands, LR: [0.1, 0.2]}]})
    rows = plotted("both")["configurations"]
    assert {row["label"]: row["top_1"] for row in rows} == {f"{commands[0]}, lr=0.1": 71, f"{commands[1]}, lr=0.2": 84}


def test_separate_jobs_are_seeds_although_their_patterns_differ() -> None:
    submit("a", seed=1, flags={"out": "x${seed}"})
    submit("b", seed=2, flags={"out": "x${seed}"}, scores=["Round {step}", "acc {top_1}"])
    submit("c", seed=1, flags={"out": "x${seed}", "lr": 0.2})
    runs = kuiper.load("a", "b", "c")
    assert list(runs.axes) == [LR, "seed"]
    assert means(kuiper.table(runs)) == pytest.approx({"none": accuracy(0.1, 1.5), "0.2": accuracy(0.2, 1)})


def test_scripts_beside_training_share_no_settings_and_no_clock() -> None:
    submit("grid", {"grid": {LR: [0.1, 0.2]}})
    Path("own.yml").write_text("job_name: own\nstudy: {grid: {aggregator: [average, median]}}\njob_conf: "
                               "{algorithm: parameter_server, dataset: iris, model: mlp, num_workers: 3, steps: 6}")
    output("submit", "own.yml", "--simulate", "--follow")
    runs = kuiper.load("own", "grid")
    assert runs.axes["method"] == ["average", "median", "grid"]
    assert accuracy(0.2, 1) in means(kuiper.table(runs, f"method,{LR}", "")).values()
    assert "start-up" in kuiper.table(kuiper.load("grid"), value="time_to_target", target=10).caption
    assert not any(entry.best for entry in kuiper.table(runs, f"method,{LR}", "", "time_to_target", target=10).cells.values())
    costs = kuiper.table(runs, f"method,{LR}", "", "steps_to_target", target=70, baseline={"method": "grid", LR: 0.1})
    assert costs.cells["grid, 0.2", ""].speedup == 6 / 4
    figure = plotted("own", "grid")
    assert [row["label"] for row in figure["configurations"]] == ["average", "median", "grid, lr=0.1", "grid, lr=0.2"]
    assert not re.search("iris|mlp|nodes|time", figure["caption"])
    assert "different clocks" in manager("plot", "own", "grid", "--x", "time").stderr
    assert [row["method"] for row in kuiper.table(runs, value="setup").records()] == ["average", "median"]
    output("report", "own", "grid", "-o", "r.md")
    assert "environments (" not in Path("r.md").read_text()


@pytest.mark.parametrize(("conf", "measured", "best"), [
    ({"primary_metric": {"reward": "max"}}, "Reward", ("0.2", 1.2)),
    ({"scores": ["train {training_loss}"]}, "Training loss", ("0.1", 1.1)),
], ids=["own", "training_loss"])
def test_any_score_can_be_the_primary_metric(conf: dict, measured: str, best: tuple[str, float]) -> None:
    submit("grid", {"grid": {LR: [0.1, 0.2]}}, **conf)
    cells = kuiper.table(kuiper.load("grid")).cells
    assert [(row, entry.mean) for (row, _), entry in cells.items() if entry.best] == [best]
    assert plotted("grid")["caption"].startswith(f"{measured};")
    output("report", "grid", "-o", "r.md")
    assert f"test {measured.lower()}" not in Path("r.md").read_text().lower()


def test_nan_and_early_ends_are_marked() -> None:
    submit("grid", {"grid": {"script.flags.nan": [2, 99], LR: [0.2, 0.5]}}, stop_at={"top_1": 75})
    cells = kuiper.table(kuiper.load("grid"), "script.flags.nan", LR).cells
    assert {at: (entry.mean, entry.remark) for at, entry in cells.items()} == {
        ("2", "0.2"): (None, "diverged"), ("2", "0.5"): (None, "diverged"),
        ("99", "0.2"): (accuracy(0.2, 1, 4), "ended early"), ("99", "0.5"): (accuracy(0.5, 1), "")}
    output("report", "grid", "-o", "r.md")
    texts = [Path("r.md").read_text(), output("plot", "grid"), output("show", "grid/nan=99,lr=0.2")]
    assert all("ended early at round 4" in text and "None" not in text for text in texts)


def test_a_primary_metric_that_is_nan_is_a_divergence_everywhere() -> None:
    summary = submit("grid", {"grid": {"script.flags.nan": [3]}}, scores=["Round {step} train {training_loss}"])
    assert "diverged" in summary and "diverged" in output("report", "grid", "--table")


def test_a_seed_whose_failure_a_pipe_hides_is_named() -> None:
    source = SOURCE.replace("    if r % 2 == 0:", "    if a.seed == 2 and r == 3:\n        break\n    if r % 2 == 0:")
    texts = [submit("grid", {"grid": {"seed": [1, 2, 3]}}, source=source), output("report", "grid", "--table"), output("plot", "grid")]
    assert all("before their other seeds: grid/seed=2 at round 2 of 6." in text for text in texts)


def test_one_accuracy_above_100_leaves_the_study_readable() -> None:
    submit("grid", {"grid": {"script.flags.shift": [0, 50]}})
    with pytest.warns(CaveatWarning, match="exceeds 100"):
        assert means(kuiper.table(kuiper.load("grid"))) == {"0": accuracy(0.1, 1), "50": accuracy(0.1, 1) + 50}


def test_a_script_without_scores_is_reported_as_not_evaluated() -> None:
    submit("silent", scores=["nothing {reward}"])
    with pytest.warns(CaveatWarning, match="No scores"):
        runs = kuiper.load("silent")
    assert math.isnan(runs.summary().best_reward[0]) and runs.evaluations().empty
    output("report", "silent", "-o", "r.md")
    assert "not evaluated" in Path("r.md").read_text() and "accuracy" not in Path("r.md").read_text()
    refused = manager("plot", "silent")
    assert refused.returncode and "script.scores" in refused.stderr


def test_seeds_that_print_one_score_in_different_rounds_have_a_mean() -> None:
    submit("grid", {"grid": {LR: [0.1, 0.2], "seed": [2, 3]}}, flags={"rounds": "${seed}"}, scores=["Round {step}", "final {top_1}"])
    assert [row["top_1"] for row in plotted("grid")["configurations"]] == [82.5, 92.5]
    output("report", "grid", "-o", "r.md")


IGNORING = """
import argparse, time
parser = argparse.ArgumentParser()
parser.add_argument("--lr", type=float); parser.add_argument("--seed", type=int)
parser.add_argument("--pretrained", action="store_true")
a = parser.parse_args()
for r in (1, 2, 3):
    print(f"Round {r}, accuracy {70 if r == 3 else 50 + 10 * a.lr + r + SEED} at {time.time()}")
"""


@pytest.mark.parametrize("uses_seed", [False, True])
def test_flags_and_seeds_without_effect_are_named(uses_seed: bool) -> None:
    """All curves end at 70, and a second score differs in every run."""
    grid = {"script.flags.pretrained": [True, False], LR: [0.1, 0.2], "seed": [1, 2]}
    summary = submit("same", {"grid": grid}, source=IGNORING.replace("SEED", "a.seed" if uses_seed else "0"),
                     scores=["Round {step}, accuracy {top_1} at {moment}"])
    output("report", "same", "-o", "r.md")
    for text in (summary, Path("r.md").read_text()):
        assert "Identical curves" in text and "models" not in text and "lr 0.1 and 0.2" not in text
        assert all(f"pretrained true and false (with lr {lr})" in text for lr in (0.1, 0.2))
        assert ("seed 1 and 2" in text) is not uses_seed


def test_counted_rounds_give_no_cost_in_rounds() -> None:
    submit("counted", GRID, scores=["acc {top_1}"])  # The script prints them in rounds 2, 4 and 6.
    runs = kuiper.load("counted")
    assert set(means(kuiper.table(runs, value="rounds_to_target", target=60)).values()) == {None}
    assert None not in means(kuiper.table(runs, value="time_to_target", target=60)).values()
    output("report", "counted", "--target", "60", "--format", "md", "-o", "counted.md")
    assert re.search(r"\| 2 of 2 +\| +– +\| +[\d.]+", Path("counted.md").read_text())


def test_rounds_that_have_only_a_validation_score_are_evaluations() -> None:
    source = """import sys
for epoch, value in enumerate([60, 90, 70, 50, 40, 30], 1):
    print(f"epoch {epoch} val {value}", f"acc {value - 1}" * (epoch % int(sys.argv[2]) == 0))
"""
    submit("grid", {"grid": {"seed": [3, 6]}}, source=source, scores=["epoch {step} val {validation_top_1}", "acc {top_1}"])
    runs = kuiper.load("grid")
    for at, expected in (("best_validation", 90), ("last:3", 40), ("last", 30), ("time:1h", 30)):
        assert [*means(kuiper.table(runs, "seed", "", "validation_top_1", at=at)).values()] == [expected] * 2
    assert means(kuiper.table(runs, "seed", "", at="best_validation")) == {"3": 69, "6": None}
    submit("short", {"grid": {"seed": [6]}}, source=source, scores=["epoch {step} val {validation_top_1}", "acc {top_1}"], patience=1)
    for at, expected in (("best_validation", 90), ("last:2", 80), ("last", 70)):
        assert means(kuiper.table(kuiper.load("short"), "seed", "", "validation_top_1", at=at)) == {"6": expected}
