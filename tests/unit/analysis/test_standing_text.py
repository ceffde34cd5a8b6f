"""The text that every table of scores has fits two lines of a paper's column, and still explains the table."""

import html
import re

import pytest

import kuiper
from kuiper.analysis.report.content import compose
from kuiper.analysis.report.write import write
from kuiper.analysis.tables import text
from kuiper.display.fitted_table import scores_text
from tests.support.noisy_studies import synthetic_study

TWO_LINES = 130


def standing_text(form, runs, std, folder):
    table = kuiper.table(runs, std=std)
    if form == "terminal":
        return " ".join(scores_text(table, with_notes=True).splitlines()[1 + len(table.row_values) :])
    if form == "md":
        return " ".join(line for line in text(table, form).splitlines() if line and not line.startswith("|"))
    if form == "latex":
        parts = re.findall(r"\\caption\{(.*)\}\\label|\\raggedright (.*)\\par", text(table, form, "tab:scores"))
        return " ".join(map("".join, parts)).replace(r"$\pm$", "±").replace(r"$^\dagger$", "†").replace(r"\%", "%")
    write(compose(runs, "study", std=std), folder / "report.html", form)
    return html.unescape(re.search(r'<p class="caption">(.*?)</p>', (folder / "report.html").read_text())[1])


@pytest.mark.parametrize(("form", "std"), [("terminal", False), ("md", True), ("latex", False), ("latex", True), ("html", False)])
def test_the_standing_text_fits_two_lines(form, std, tmp_path):
    runs = synthetic_study(tmp_path, {"aggregator": ["average", "median", "krum"], "seed": ["1", "2", "3"]}, draw=42)  # has a tie
    shown = standing_text(form, runs, std, tmp_path)
    assert len(shown) <= TWO_LINES, shown
    needed = "Accuracy (%)", "± standard deviation" if std else "± 95% CI", "3 seeds", "Bold", "†", "paired t-test", "Holm", "5%"
    assert all(part in shown for part in needed), shown


def test_a_table_without_a_tie_does_not_explain_the_dagger(tmp_path):
    runs = synthetic_study(tmp_path, {"aggregator": ["average", "median", "krum"], "seed": ["1", "2", "3"]})
    assert "†" not in str(kuiper.table(runs))
