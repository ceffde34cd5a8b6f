"""A report: what it says, what it keeps to itself, and that a browser shows it without a complaint."""

import json
import re
import shutil
import subprocess
from dataclasses import replace
from pathlib import Path

import matplotlib.image
import pytest
from typer.testing import CliRunner

from kuiper.analysis.comparison.layout import Layout
from kuiper.analysis.curves import average
from kuiper.analysis.loading import load
from kuiper.analysis.report.content import compose
from kuiper.analysis.report.document import Grid
from kuiper.analysis.report.page import page
from kuiper.analysis.study import Runs
from kuiper.analysis.summary import compare
from kuiper.cli.app import app
from kuiper.errors import UsageError
from kuiper.record import Recorder
from tests.support.run_dirs import HEADER
from tests.support.studies import study

HOSTILE = "<script>alert(1)</script>$x_1$&0"
AXES = {"aggregator": [HOSTILE, "rule_1", "rule_2"], "attack": ["none_0", "alie_1"], "seed": ["1", "2"]}
BROWSER = next(filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None)


@pytest.fixture(scope="module")
def folders(tmp_path_factory: pytest.TempPathFactory) -> list[Path]:
    """A study of three rules, two attacks and two seeds, of which one run failed and one diverged."""
    made = study(tmp_path_factory.mktemp("study"), AXES)
    (made[-1] / "job.json").write_text(json.dumps({
        "cell": json.loads((made[-1] / "job.json").read_text())["cell"],
        "final": {"state": "FAILED", "reason": "</td>QuorumLost: 3 of 10"}}))
    with (made[-3] / "ps" / "metrics.jsonl").open("a") as file:
        file.write('{"event": "diverged", "step": 12}\n')
    return made


@pytest.fixture(scope="module")
def runs(folders: list[Path]) -> Runs:
    return load(*folders)


def grids(runs: Runs, **options) -> dict[str, list[Grid]]:
    sections = compose(runs, "study", **options).sections
    return {one.title: [part for part in one.parts if isinstance(part, Grid)] for one in sections}


def test_tables_say_who_is_best_what_failed_and_what_it_took(runs: Runs) -> None:
    found = grids(runs, target=60.0)
    [scores] = found["Scores"]
    assert scores.header == ["aggregator \\ attack", "none_0", "alie_1", "worst"]
    assert [row[0][0] for row in scores.rows] == AXES["aggregator"]
    assert "2 seeds" in scores.caption and "95%" in scores.caption
    assert ("1 of 2 diverged" in scores.rows[2][1][0], "1 of 2 failed" in scores.rows[2][2][0]) == (True, True)
    [target] = found["Time and data to a target"]
    costs = [text for text, _ in target.rows[0]]
    assert (costs[:5], costs[-1]) == (["none_0", HOSTILE, "2 of 2", "≤20", "≤10"], "≤6")
    assert target.header[4].endswith("time (s)") and target.header[-1] == "data moved (kB)"
    [gaps] = found["Failures and gaps"]
    assert {row[3][0] for row in gaps.rows} == {"failed", "diverged"}
    assert "QuorumLost" in "".join(row[4][0] for row in gaps.rows)


def test_scores_are_compared_when_all_have_moved_as_much(runs: Runs) -> None:
    """The second rule moves three times the data of the first, so that a third of its steps count."""
    two = runs.where({"attack": "none_0", "aggregator": AXES["aggregator"][:2]})
    factor = {run.folder: 1 + 2 * AXES["aggregator"].index(two.axis(run, "aggregator")) for run in two}
    moving = [replace(run, moved=tuple(100.0 * factor[run.folder] * step for step in run.rounds)) for run in two]
    [equal] = grids(two.having(moving))["Scores at equal steps, time and data"]
    assert equal.caption.startswith("After 3 kB moved in each run. ")
    assert [row[1][0].split()[0] for row in equal.rows] == ["68.25", "45.75"]
    assert "Scores at equal steps, time and data" not in grids(runs)


@pytest.mark.parametrize(("spent", "cell"), [(940, "45.75"), (960, "45.75"), (1000, "45.75"), (1001, "not evaluated")])
def test_an_evaluation_counts_if_it_is_just_below_the_budget(runs: Runs, spent: int, cell: str) -> None:
    two = runs.where({"attack": "none_0", "aggregator": AXES["aggregator"][:2]})
    moved = {HOSTILE: (0, 300, 600, 1000), "rule_1": (0, spent, 2000, 3000)}
    moving = [replace(run, moved=moved[two.axis(run, "aggregator")], next_moved=()) for run in two]
    [equal] = grids(two.having(moving))["Scores at equal steps, time and data"]
    assert equal.rows[1][1][0].startswith(cell)
    assert any("eval_at_bytes" in str(note) for note in equal.notes) == (spent in (940, 1001))


def test_no_mean_time_leaves_out_a_seed_that_missed_the_target(runs: Runs) -> None:
    """The two seeds end at 68 and 68.5."""
    [target] = grids(runs, target=68.2)["Time and data to a target"]
    assert [text for text, _ in target.rows[0][2:]] == ["1 of 2", "–", "–", "–", "–"]
    stopped = replace(runs[1], rounds=(0,), values=(1.0,), clock=(0.0,))
    [row] = compare(average([runs[0], stopped]), 60.0)
    assert (row["reached"], row["time_to_target"]) == (1, None)


def test_curves_are_drawn_again_only_against_an_axis_that_changes_them(runs: Runs) -> None:
    def figures(costs: dict[str, int]) -> list[str]:
        moving = [replace(run, moved=tuple(costs.get(runs.axis(run, "aggregator"), 7) * step for step in run.rounds)) for run in runs]
        return [picture.name for picture in compose(runs.having(moving), "study").pictures]

    assert figures({}) == ["curves-1-round"]
    assert figures({"rule_1": 9}) == ["curves-1-round", "curves-1-bytes"]


def test_axes_can_be_chosen_and_what_is_left_takes_a_table_each(runs: Runs) -> None:
    [turned] = grids(runs, rows="attack")["Scores"]
    assert turned.header[1:] == AXES["aggregator"]
    assert len(grids(runs, rows="attack", columns="seed")["Scores"]) == 3
    assert Layout.of(runs) == Layout("aggregator", "attack")
    with pytest.raises(UsageError, match="'rule' is no axis"):
        compose(runs, "study", rows="rule")


def test_an_axis_that_the_rows_determine_gives_no_diagonal_table(tmp_path: Path) -> None:
    made = load(*study(tmp_path, {"aggregator": ["rule_1", "rule_2"], "seed": ["1", "2"]}, evaluations=2))
    rates = {"rule_1": "0.1", "rule_2": "0.3"}
    zipped = Runs(made, [{**made.cell(run), "lr": rates[made.axis(run, "aggregator")]} for run in made])
    [scores] = grids(zipped)["Scores"]
    assert Layout.of(zipped) == Layout("aggregator,lr", "") and scores.header == ["aggregator", "lr", "accuracy (%)"]


def test_the_tuned_choice_is_told_with_what_the_others_gave(tmp_path: Path) -> None:
    rates = ["0.1", "0.3", "1.0"]
    made = load(*study(tmp_path, {"aggregator": ["rule_1", "rule_2"], "attack": rates, "seed": ["1", "2"]}, evaluations=2))
    cells = [{"lr" if axis == "attack" else axis: value for axis, value in made.cell(run).items()} for run in made]
    tuned = Runs(list(made), cells, {"over": "lr", "by": "validation_top_1"})
    found = grids(tuned)
    [choice] = found["Tuning"]
    assert choice.header == ["aggregator", "lr", "validation accuracy"] and len(choice.rows) == 6
    chosen = [[text for text, _ in row] for row in choice.rows if row[0][1]]
    assert chosen[0] == ["rule_1", "1.0", "44.75%"] and chosen[1][:2] == ["rule_2", "1.0"]
    assert any("was chosen" in str(note) for note in found["Scores"][0].notes)
    both = compose(tuned, "study", columns="lr")
    assert "Tuning" not in [section.title for section in both.sections]
    assert both.pictures[0].name == "scores-1"  # an axis of numbers has a heat map


def test_participation_and_fairness_are_means_over_the_seeds(runs: Runs, tmp_path: Path) -> None:
    """Of 4 clients, the updates that count are 2, 2, 0, 0 with one seed and 2, 1, 1, 0 with the other; 16 were asked for."""
    made = study(tmp_path, {"seed": ["1", "2"]}, 0, 0, num_workers=4, rounds=2)
    for seed, run in enumerate(made, 1):
        with Recorder(run / "ps", "ps", HEADER) as recorder:
            recorder.step(1, clients=[0, 1], stragglers=[2, 3], dropped=[])
            recorder.step(2, clients=[0, seed], stragglers=[3 - seed], dropped=[3])
            recorder.evaluation(2, 1.0, 0.5, top_1=80.0, nodes_worst=20.0 * seed, nodes_std=5.0 + seed, nodes_scored=4, nodes_set="train")
    took_part, spread = ({name: text for name, (text, _) in zip(grid.header, *grid.rows, strict=True)} for grid in grids(load(*made))["Nodes"])
    assert took_part == {"rounds": "2", "clients that took part": "2.5 of 4", "updates a client": "1",
                         "fewest / median / most": "0 / 1 / 2", "stragglers": "37.5 %", "dropped": "12.5 %"}
    assert spread == {"accuracy": "80.00%", "accuracy, worst of the nodes": "30.00%", "accuracy, std of the nodes": "6.50%"}
    assert "Nodes" not in grids(runs)


def test_a_page_needs_nothing_else_and_nothing_in_it_is_run(runs: Runs) -> None:
    text = page(compose(runs, HOSTILE))
    assert "<script" not in text and "</td>Quorum" not in text and "alert(1)" in text
    assert not re.search(r'(src|href)="(?!#)', text) and "url(http" not in text and "@import" not in text
    assert "ssh_user" not in text  # a report is there to be shown to others
    ids = re.findall(r'\bid="([^"]*)"', text)
    assert len(ids) == len(set(ids)) and set(re.findall(r"url\(#([^)]*)\)", text)) <= set(ids)
    assert len(text) < 500_000


@pytest.mark.browser
@pytest.mark.skipif(BROWSER is None, reason="needs chromium, to open the page")
@pytest.mark.parametrize("width", [1200, 500])
def test_a_browser_shows_the_page_and_has_nothing_to_say(runs: Runs, tmp_path: Path, width: int) -> None:
    (tmp_path / "report.html").write_text(page(compose(runs, "study")))
    done = subprocess.run(
        [BROWSER, "--headless", "--no-sandbox", "--disable-gpu", "--hide-scrollbars", "--enable-logging=stderr", "--v=0",
         f"--user-data-dir={tmp_path / 'profile'}", f"--screenshot={tmp_path / 'page.png'}", f"--window-size={width},1500",
         f"file://{tmp_path / 'report.html'}"],
        capture_output=True, text=True, timeout=300)
    assert not done.returncode, done.stderr
    assert [line for line in done.stderr.splitlines() if "CONSOLE" in line] == []
    picture = matplotlib.image.imread(tmp_path / "page.png")
    assert picture.shape[:2] == (1500, width)
    assert (picture[..., :3].min(axis=2) < 0.5).mean() > 0.01  # there is text
    assert picture[:, -8:, :3].min() > 0.9  # and none beyond the edge


def test_papers_get_the_same_content(folders: list[Path], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    jobs = [str(folder) for folder in folders]

    def report(*options: str) -> str:
        done = CliRunner().invoke(app, ["report", *jobs, *options])
        assert done.exception is None, done.exception
        return Path(done.output.strip()).read_text()

    text = report("--format", "md")
    assert "| rule_1 |" in text and "&lt;script>" in text
    pictures = re.findall(r"\]\((.*\.svg)\)", text)
    assert pictures and all("<svg" in Path(one).read_text() for one in pictures)
    source = report("-o", "tables.tex")
    assert r"\$x\_1\$\&0" in source and "{tables-figures/curves-1-round-page.pdf}" in source
    drawn = (tmp_path / "tables-figures" / "curves-1-round-column.pdf").read_bytes()
    assert b"/FontFile2" in drawn and b"/Type3" not in drawn
    lines = report("-o", "scores.csv", "--value", "loss").splitlines()
    assert lines[0].startswith("aggregator,attack,score,mean,half_width") and len(lines) == 7
    refused = CliRunner().invoke(app, ["report", *jobs, "-o", "report.doc"])
    assert isinstance(refused.exception, UsageError) and ".html" in str(refused.exception)


@pytest.mark.parametrize(("changed", "warned"), [("used.py", True), ("unused.py", False)])
def test_other_code_is_told_where_runs_used_it(changed: str, warned: bool, tmp_path: Path) -> None:
    for number, run in enumerate(made := study(tmp_path, {"seed": ["1", "2"]}, evaluations=1)):
        files = {"used.py": "a", "unused.py": "b"} | ({changed: "c"} if number else {})
        (run / "code.json").write_text(json.dumps({"files": files}))
        (run / "ps" / "code.json").write_text(json.dumps({"files": ["used.py"]}))
        (run / "environment.json").write_text(json.dumps({"code": f"digest {number}"}))
    assert ("different code: used.py" in page(compose(load(*made), "study"))) == warned


def test_jobs_without_any_evaluation_have_a_report_too(tmp_path: Path) -> None:
    made = study(tmp_path, {"aggregator": ["rule_1", "rule_2"]}, evaluations=1)
    for folder in made:
        (folder / "ps" / "training_perf").unlink()
        (folder / "job.json").write_text(json.dumps({"final": {"state": "FAILED", "reason": "out of memory"}}))
    report = compose(load(*made), "study")
    assert [section.title for section in report.sections] == ["Scores", "Failures and gaps", "Provenance"]
    assert "out of memory" in page(report)


def test_jobs_with_only_their_first_evaluation_have_a_report_too(tmp_path: Path) -> None:
    made = study(tmp_path, {"aggregator": ["rule_1", "rule_2"]}, evaluations=1)
    assert "<svg" in page(compose(load(*made), "study"))
