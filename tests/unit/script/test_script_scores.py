"""Scores from printed lines: the patterns, the rounds, the caveats and the record."""

import io
import json
import math
import random
from pathlib import Path

import pytest

from kuiper.record.metrics import read_metrics
from kuiper.record.perf import load_perf, scores_by_name
from kuiper.results.script_scores import scores_by_round
from kuiper.script import curve as curves
from kuiper.script import record as records
from kuiper.script.curve import CONTINUES, Curve
from kuiper.script.patterns import score_names
from kuiper.script.record import KeptLines, ScoreRecord, kept_blocks
from kuiper.script.sources import MAX_LINE, LineSplitter, WrittenFiles

EXAMPLES = [json.loads(line) for line in Path(__file__).with_name("lines.jsonl").read_text().splitlines()]


def conf_of(scores, **more):
    names = score_names(scores)
    primary = "top_1" if "top_1" in names else names[0]
    return {"script": {"scores": scores}, "primary_metric": primary, "stop_at": None, "patience": None, "seed": 1} | more


def read(scores, output, block=10**9, **more):
    curve, lines, data = Curve(conf_of(scores, **more)), LineSplitter(), output.encode()
    for start in range(0, len(data), block):
        curve.read(lines.add(data[start : start + block]), 0.0, "output")
    curve.read(lines.finish(), 0.0, "output")
    curve.settle()
    return curve


def scores_of(curve):
    return {step: scores for step in curve.rounds() if (scores := curve.scores_at(step))}


@pytest.mark.parametrize("block", [1, 7, 10**9])
def test_the_styles_of_research_code_are_read_whatever_the_size_of_the_blocks(block):
    for example in EXAMPLES:
        curve = read(example["scores"], example["output"], block)
        records = [
            {"step": step, **{name: "nan" if math.isnan(value) else value for name, value in scores.items()}}
            for step, scores in scores_of(curve).items()
        ]
        assert records == example["expected"], example["name"]
        assert bool(curve.caveats(is_complete=True)) == example["caveat"], example["name"]


@pytest.mark.parametrize(("scores", "output", "quoted"), [
    (["Round {step}", "acc {top_1}"], "Round 1\nacc 10\nbest acc 20\n", ["'acc 10'", "'best acc 20'"]),
    (["Round {step}", "acc {top_1}"], "Round 2\nacc 10\nRound 1\n", ["'Round 2'", "'Round 1'"]),
    (["acc {top_1}"], "train acc 10\ntest acc 20\n", ["'train acc 10'", "'test acc 20'"]),
    (["acc {top_1}", "loss {loss}"], "acc 10\n", ["'loss {loss}'"]),
    (["acc={top_1}"], "\r 10%|#  | 1/10 [00:01<00:09, 6.6it/s, acc=10]\n", ["progress bar"]),
    (["acc {top_1}"], "acc 0.5\n", ["{top_1*100}"]),
    (["acc {top_1*100}"], "acc 50\n", ["exceeds 100"]),
    (["Round {step-1} acc {top_1}"], "Round 0 acc 5\nRound 1 acc 6\n", ["'Round 0 acc 5'"]),
])
def test_a_caveat_quotes_its_cause(scores, output, quoted):
    text = read(scores, output).caveats(is_complete=True)["doubtful scores"]
    assert all(each in text for each in quoted)


@pytest.mark.timeout(60)
@pytest.mark.parametrize("line", ["acc " + "1" * 60_000 + ".2.3", "a 1 " * 15_000, " " * 60_000 + "a"], ids=len)
def test_a_long_line_that_nearly_matches_is_given_up(line):
    assert not scores_of(read(["a{}a{}a{}a{}b {top_1}", "acc {loss} end"], line))


def test_a_line_beyond_the_limit_is_skipped_and_the_next_is_read():
    output = "acc 1\n" + "." * MAX_LINE + " acc 2\nacc 3\n"
    for block in (1000, 10**9):
        assert scores_of(read(["acc {top_1}"], output, block)) == {1: {"top_1": 1}, 2: {"top_1": 3}}


def test_binary_output_hides_no_score():
    curve, lines = Curve(conf_of(["acc {top_1}"])), LineSplitter()
    curve.read(lines.add(random.Random(0).randbytes(1 << 20) + b"\nacc 7\n"), 0.0, "output")
    assert scores_of(curve) == {1: {"top_1": 7}}


@pytest.mark.parametrize("count", [8, 9, 10, 17, 100, 1001])
def test_a_long_curve_is_thinned_evenly_and_keeps_its_end_and_the_rare_scores(monkeypatch, count):
    monkeypatch.setattr(curves, "MAX_VALUES", 8)
    output = "".join(f"step {step} loss {step}\n" + f"acc {step % 90 + 2}\n" * (step in (2, 6)) for step in range(1, count + 1))
    curve = read(["step {step} loss {loss}", "acc {top_1}"], output)
    kept = {step: scores["loss"] for step, scores in scores_of(curve).items() if "loss" in scores}
    *regular, last = kept
    assert len(kept) <= 12 and last == count and all(step == value for step, value in kept.items())
    assert regular == list(range(1, count, regular[1] - 1))
    assert [curve.scores_at(step)["top_1"] for step in (2, 6)] == [4, 8]
    assert ("curve thinned" in curve.caveats(is_complete=True)) == (len(kept) < count)


ROUNDS = "".join(f"Round {step}\nacc {acc}\nval {val}\n" for step, (acc, val) in enumerate([(10, 9), (50, 8), (70, 7), (90, 99)], 1))


@pytest.mark.parametrize("numbered", [True, False])
@pytest.mark.parametrize(("condition", "last"), [
    ({"stop_at": {"top_1": 50}}, 2),
    ({"stop_at": {"validation_top_1": {"at_most": 7}, "top_1": 95}}, 3),
    ({"patience": 2}, 3),
])
def test_a_condition_ends_the_curve_with_the_whole_round_that_meets_it(numbered, condition, last):
    curve = read(["Round {step}"] * numbered + ["acc {top_1}", "val {validation_top_1}"], ROUNDS, **condition)
    assert curve.is_over and curve.early_end["step"] == last
    assert [len(scores) for scores in scores_of(curve).values()] == [2] * last


@pytest.mark.parametrize("seed", range(4))
def test_the_record_is_the_same_whenever_it_is_updated(tmp_path, seed):
    scores = ["Round {step}", "train {training_loss}", "acc {top_1}", "test {loss}"]
    lines = [line for step in range(1, 7) for line in (f"Round {step}", f"train {step}", *[f"acc {step}0", f"test {step}.5"] * (step % 2 == 0))]
    job = {"job_name": "a", "run_id": "b", "command_line": {"shown": "python main.py"}}
    record, draws = ScoreRecord(tmp_path, {"job": job, "conf": conf_of(scores)}), random.Random(seed)
    for seconds, line in enumerate(lines):
        record.curve.read(line, float(seconds), "output")
        if draws.random() < seed / 3:
            record.update()
    record.close(True, {})

    events = read_metrics(tmp_path / "metrics.jsonl")
    steps = [event["step"] for event in events[1:]]
    assert steps == sorted(steps)
    assert [(each["step"], each["loss"]) for each in events if each["event"] == "step"] == [(step, step) for step in range(1, 7)]
    expected = {step: (10.0 * step, step + 0.5, lines.index(f"acc {step}0")) for step in (2, 4, 6)}
    last = {each["step"]: each for each in events if each["event"] == "evaluation"}
    for found in (last, scores_by_name(load_perf(tmp_path / "training_perf"))):
        assert {step: (each["top_1"], each["loss"], each["clock"]) for step, each in found.items()} == expected


@pytest.mark.parametrize("numbered", [False, True])
def test_scores_that_arrive_after_their_rounds_are_recorded(tmp_path, numbered):
    job = {"job_name": "a", "run_id": "b", "command_line": {"shown": "python main.py"}}
    record = ScoreRecord(tmp_path, {"job": job, "conf": conf_of(["Round {step}"] * numbered + ["acc {top_1}", "val {validation_top_1}"])})
    for source, name, rounds in (("output", "acc", (1, 2, 3, 4)), ("a.log", "val", (1, 2))):
        for step in rounds:
            record.curve.read(f"Round {step}\n{name} {step}0\n", 0.0, source)
            record.update()
    record.close(True, {})
    expected = {step: {"top_1": 10 * step} | ({"validation_top_1": 10 * step} if step < 3 else {}) for step in (1, 2, 3, 4)}
    assert scores_by_round(read_metrics(tmp_path / "metrics.jsonl")) == expected


@pytest.mark.parametrize(("pattern", "line", "expected"), [
    ("ppl {a}", "ppl 1,020.5", {"a": 1020.5}), ("ppl {a}, acc {b}", "ppl 12,020, acc 3,5", {"a": 12020, "b": 3}),
    ("{a},{b}", "1,200.5", {"a": 1, "b": 200.5}), ("ppl {a}", "ppl 0,123", {"a": 0}), ("ppl {a}", "ppl 7,1234", {"a": 7}),
])
def test_a_comma_groups_thousands_unless_the_pattern_separates_numbers_by_it(pattern, line, expected):
    assert scores_of(read([pattern], line)) == {1: expected}


def test_a_file_is_read_once_whether_it_grows_or_is_written_again(tmp_path):
    path = tmp_path / "a.txt"
    path.write_text("old 0\n")
    files, seen = WrittenFiles(tmp_path, ["**/*.txt"]), []
    for content in ("old 0\nacc 1\n", "", "old 0\nacc 1\nacc", "old 0\nacc 1\nacc 2\n", "old 0\nacc 3\nacc 4\n"):
        path.write_text(content)
        seen += [line for text in files.new() for line in text.splitlines()]
    assert seen == ["acc 1", "acc 2", "old 0", "acc 3", "acc 4"]


def test_a_score_that_is_printed_behind_a_progress_bar_is_not_in_doubt():
    output = "\r 10%|#  | 1/10 [00:01<00:09, 6.6it/s]acc 10\n\r 20%|## | 2/10 [00:02<00:08, 6.6it/s]acc 20\n"
    assert not read(["acc {top_1}"], output).caveats(is_complete=True)


def test_a_score_whose_source_names_no_round_is_in_doubt():
    curve = read(["Round {step}", "acc {top_1}"], "acc 90\n")
    curve.read("Round 50\n", 1.0, "files")
    assert "count as round 0" in curve.caveats(is_complete=True)["doubtful scores"]


@pytest.mark.parametrize("block", [1, 10**9])
@pytest.mark.parametrize("leave", [True, False])
@pytest.mark.parametrize("is_nested", [True, False])
def test_a_bar_of_tqdm_counts_as_last_shown(block, leave, is_nested):
    tqdm, screen = pytest.importorskip("tqdm").tqdm, io.StringIO()
    for epoch in (1, 2, 3):
        for batch in (bar := tqdm(range(4), f"Epoch {epoch}", file=screen, leave=leave, mininterval=0)):
            bar.set_postfix(acc=10 * epoch + batch)
            list(tqdm(range(2 * is_nested), "inner", file=screen, leave=False, disable=not is_nested))
    curve = read(["Epoch {step}{}acc={top_1}"], screen.getvalue(), block)
    assert scores_of(curve) == {epoch: {"top_1": 10 * epoch + 3} for epoch in (1, 2, 3)} and not curve.caveats(is_complete=True)
    curve = read(["Epoch {step}{}acc={top_1}"], screen.getvalue(), block, stop_at={"top_1": 21})
    assert curve.is_over and scores_of(curve) == {1: {"top_1": 13}, 2: {"top_1": 23}}


BAR = "100%|##| 2/2 [00:01<00:00, 2it/s, acc {}]"


@pytest.mark.parametrize(("scores", "output", "expected", "is_doubtful"), [
    (["acc {top_1}"], "\racc 10\racc 11\n\racc 20\racc 21\n", [11, 21], False),
    (["acc {top_1}"], "acc 10\r\nacc 20\r\n", [10, 20], False),
    (["Round {step} acc {top_1}"], "Round 1 acc 10\rRound 2 acc 20\r", [10, 20], False),
    (["Round {step}", "acc {top_1}"], "Round 0\nacc 5\nRound 1\n\r   \racc 10\n\r   \rbest acc 20\n", [5, 10], True),
    (["Round {step}", "acc {top_1}"], f"Round 1\n\rtrain: {BAR.format(10)}\n\rtest: {BAR.format(20)}\n", [], True),
    (["Round {step}", "acc {top_1}"], f"Round 0\nacc 5\nRound 1\n\r{BAR.format(10)}\nbest acc 20\n", [5, 10], True),
])
def test_only_a_redraw_replaces_a_value(scores, output, expected, is_doubtful):
    curve = read(scores, output)
    assert [each["top_1"] for each in scores_of(curve).values()] == expected and bool(curve.caveats(is_complete=True)) == is_doubtful


def continued(attempts, scores=("Round {step}", "acc {top_1}", "val {validation_top_1}"), **more):
    curve = Curve(conf_of(list(scores), **more))
    for index, output in enumerate(attempts):
        if index:
            curve.read("", 0.0, CONTINUES)
        curve.read(output, 0.0, "output")
    curve.settle()
    return curve


@pytest.mark.parametrize(("second", "expected"), [
    ("Round 5\nacc 5", [10, 50, 70, 90, 5]),
    ("Round 3\nacc 3", [10, 50, 3]),
    ("acc 50\nRound 3\nacc 3\nRound 4\nacc 4", [10, 50, 3, 4]),
    ("Round 0\nacc 50\nRound 3\nacc 3", [10, 50, 3]),
    ("loaded Round 2\nRound 3\nacc 3\nRound 4\nacc 4", [10, 50, 3, 4]),
])
def test_a_continued_curve_keeps_the_earlier_rounds_and_replaces_the_repeated_ones(second, expected):
    curve = continued([ROUNDS, second])
    assert {step: each["top_1"] for step, each in scores_of(curve).items()} == dict(enumerate(expected, 1))
    assert not curve.caveats(is_complete=True)


@pytest.mark.parametrize(("printed", "saved"), [(3, 1), (3, 2), (3, 3), (4, 1), (4, 4)])
def test_patience_counts_every_round_of_a_continued_curve_once(printed, saved):
    rounds = [f"Round {step}\nacc 50\nval {val}\n" for step, val in enumerate([5, 9, 8, 7, 6, 5, 4], 1)]
    assert continued(["".join(rounds[:printed]), "".join(rounds[saved:])], patience=3).early_end["step"] == 5


def test_counted_rounds_of_a_continued_script_are_in_doubt():
    assert "{step}" in continued([ROUNDS, ROUNDS], ["acc {top_1}"]).caveats(is_complete=True)["doubtful scores"]


def test_the_lines_with_scores_are_kept_beyond_the_limit_and_after_a_torn_block(tmp_path, monkeypatch):
    monkeypatch.setattr(records, "MAX_KEPT_BYTES", 500)
    curve = Curve(conf_of(["acc {top_1}"]))
    for continues, values in ((False, range(1, 6)), (True, range(6, 11))):
        kept = KeptLines(tmp_path, curve, continues)
        for value in values:
            kept.add(f"{'.' * 300}\nacc {value}", 0.0, "output")
        kept.close()
        with open(tmp_path / records.LINES, "ab") as file:
            file.write(b'[0.0, "out')
    for seconds, source, text in kept_blocks(tmp_path):
        curve.read(text, seconds, source)
    assert not kept.is_complete and scores_of(curve) == {value: {"top_1": value} for value in range(1, 11)}


@pytest.mark.parametrize("pattern", ["epoch {step} val {validation_top_1}", "val {validation_top_1}"])
@pytest.mark.parametrize(("condition", "last"), [({"patience": 1}, 3), ({"stop_at": {"validation_top_1": 80}}, 2)])
def test_a_validation_score_ends_a_script_that_tests_only_at_its_end(pattern, condition, last):
    output = "".join(f"epoch {step} val {value}\n" for step, value in enumerate([60, 90, 70, 50, 40], 1))
    curve = read([pattern, "acc {top_1}"], output, **condition)
    assert curve.is_over and curve.early_end["step"] == last == curve.rounds()[-1]


def test_the_training_losses_of_batches_are_left_out_and_the_accuracy_stays():
    curve = read(["Round {step}", "loss {training_loss}", "acc {top_1}"], "Round 1\nloss 3\nloss 2\nacc 50\n")
    assert scores_of(curve) == {1: {"top_1": 50}} and "training_loss is left out" in curve.caveats(is_complete=True)["doubtful scores"]


@pytest.mark.parametrize(("repeated", "expected"), [([4], [10, 20, 30, 40]), ([1], [10, 20, 30, 40]), ([1, 3, 4], [])])
def test_there_is_no_score_only_if_most_rounds_have_different_values(repeated, expected):
    curve = read(["Round {step}", "acc {top_1}"], "".join(f"Round {step}\nacc {step}0\n" + "acc 99\n" * (step in repeated) for step in (1, 2, 3, 4)))
    assert [each["top_1"] for each in scores_of(curve).values()] == expected


def test_a_round_applies_to_its_whole_line():
    lines = [{"eval_accuracy": 0.5, "epoch": 1.0}, {"loss": 0.7, "epoch": 1.5}, {"eval_accuracy": 0.6, "epoch": 2.0}]
    curve = read(["'epoch': {step}", "'eval_accuracy': {top_1*100}"], "\n".join(map(str, lines)))
    assert scores_of(curve) == {1: {"top_1": 50}, 2: {"top_1": 60}} and not curve.caveats(is_complete=True)


@pytest.mark.parametrize("block", [1, 10**9])
@pytest.mark.parametrize("scores", [["Round {step}", "Personal\nacc {top_1}"], ["Round {step}", r"Personal\nacc {top_1}"], ["Personal models of {step}\nacc {top_1}"]])
def test_a_pattern_may_name_the_line_before_it(scores, block):
    output = "".join(f"Round {step}\r\nShared model\nacc {step}\n\x1b[1mPersonal models of {step}\x1b[0m\n\nacc {step}0\nacc 99\n" for step in (1, 2))
    curve = read(scores, output, block)
    assert scores_of(curve) == {1: {"top_1": 10}, 2: {"top_1": 20}} and not curve.caveats(is_complete=True)


@pytest.mark.quick
@pytest.mark.parametrize(("output", "ambiguous", "edited", "last"), [
    ("Test acc 53\nTrain acc 92\nTest acc 54\nTrain acc 93\n", ["acc {top_1}"], ["Test acc {top_1}"], 54),
    ("Round 1\nacc 53\nRound 2\nacc 54\nBest acc 99\n", ["acc {top_1}"], ["Round {step}", "acc {top_1}"], 54),
    ("acc 70 epoch 2.0\nacc 80 epoch 2.99\n", ["acc {top_1}", "epoch {step}"], ["acc {top_1} epoch {step*100}"], 80),
    ("Round 1 acc 51\nRound 2 acc 52\nRound 3 acc 53\nTuning Round 1 acc 81\n", ["Round {step} acc {top_1}"], ["Tuning Round {step} acc {top_1}"], 81),
])
def test_an_ambiguous_score_is_left_out_until_its_pattern_is_edited(output, ambiguous, edited, last):
    curve = read(ambiguous, output)
    assert not scores_of(curve) and curve.has_conflicts and "top_1 is left out" in curve.caveats(is_complete=True)["doubtful scores"]
    assert [*scores_of(read(edited, output)).values()][-1] == {"top_1": last}


def test_a_summary_that_repeats_an_earlier_round_leaves_the_curve():
    curve = read(["Round {step} acc {top_1}"], "Round 1 acc 80\nRound 2 acc 35\nBest: Round 1 acc 80\n")
    assert scores_of(curve) == {1: {"top_1": 80}, 2: {"top_1": 35}}
