"""Names and numbers come out as they went in: in Markdown, CSV, LaTeX, figures and terminal tables."""

import csv
import html
import io
import re
import warnings
from pathlib import Path
from urllib.parse import unquote

import pytest
from markdown_it import MarkdownIt
from matplotlib.figure import Figure
from rich.console import Console

from kuiper.analysis import formats
from kuiper.analysis.report.document import Grid, Picture, Report, Section
from kuiper.analysis.report.drawing import inline, render
from kuiper.analysis.report.texts import markdown
from kuiper.analysis.report.write import write
from kuiper.analysis.style import SIZES, Width, styled
from kuiper.display.fitted_table import FittedTable

NAMES = ["<b>a", "$x_1_2$", "5% & a|b", "=1+1", "[red](a)", "_a_ *b*", "α数据", "`a`", "~~a~~", "a\\", "a\\|b", "&amp;", "# a #",
         "- a", "1. a", "> a", "---", "__init__", "lr 0.00125", "#ffffff"]
MARKDOWN = MarkdownIt().enable(["table", "strikethrough"])


def shown(source: str) -> list[str]:
    return [html.unescape(text) for text in re.split(r"<[^>]*>", source) if text.strip()]


def picture(*labels: str) -> Picture:
    def draw(width: Width) -> Figure:
        figure = Figure((1, 1))
        for label in labels:
            figure.text(0, 0, label)
        return figure

    return Picture("figure", "caption", draw)


@pytest.mark.parametrize("name", NAMES)
def test_markdown_renders_names_literally(name: str) -> None:
    table = formats.markdown(Grid([name, name], [[(name, False), (name, True)]], name, [name]))
    assert shown(MARKDOWN.render(table)) == [name] * 6
    for at_top in ([name], []):  # A note that is also a warning appears only as the warning.
        report = Report(name, [name], at_top, [Section(name, [name, Grid([name], [[(name, False)]], name, [name])])])
        assert shown(MARKDOWN.render(markdown(report, {}))) == [name] * 7 + ["Warnings"] * len(at_top) + [name]


def test_csv_has_no_formulas_and_keeps_numbers() -> None:
    formulas, plain = ["=1+1", "+a", "-1+1", "@a", " =1", "\t1"], [-1.5, "-1.5", "-1e-05", "a=1", 'a,"b"\nc']
    text = formats.comma_separated([{"=name": value} for value in [*formulas, *plain]])
    assert [cell for [cell] in csv.reader(io.StringIO(text))] == [*(f"'{one}" for one in ["=name", *formulas]), *map(str, plain)]


def test_latex_has_no_ligatures_paragraphs_or_bare_greek() -> None:
    assert formats.escaped("--α\n\n!`") == r"-{}-$\alpha$  !\textasciigrave{}"


@pytest.mark.parametrize("stem", ["my 5%", "a#(b) {c}"])
def test_figures_are_found_whatever_the_report_is_called(stem: str, tmp_path: Path) -> None:
    report = Report("title", [], [], [Section("section", [picture()])])
    page, source = (write(report, tmp_path / f"{stem}.{form}", form, "svg")[0].read_text() for form in ("md", "latex"))
    [link] = re.findall(r'<img src="([^"#]*)"', MARKDOWN.render(page))
    [path] = re.findall(r"\\includegraphics\[.*?\]\{([^%#{}]*)\}", source)
    assert (tmp_path / unquote(link)).is_file() and (tmp_path / path).is_file()


def test_labels_of_a_page_keep_every_letter_and_digit() -> None:
    with warnings.catch_warnings(action="error", category=UserWarning):
        assert set(NAMES) <= set(shown(inline(picture(*NAMES), Width.PAGE)))


def test_missing_glyphs_get_one_message(caplog: pytest.LogCaptureFixture) -> None:
    with warnings.catch_warnings(action="error", category=UserWarning):
        for width in Width:
            render(picture("𓀀𓀁"), width, "png")
    assert caplog.text.count("no font was found for '𓀀𓀁'") == 1


def test_a_fallback_font_without_a_bold_face_gives_no_warning(caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kuiper.analysis.fonts.FALLBACKS", ("cmss10",))  # Matplotlib ships it.
    render(picture("name"), Width.PAGE, "png")
    with styled(SIZES[None]):
        figure = Figure()
        figure.text(0, 0, "title", fontweight="bold")
        figure.savefig(io.BytesIO())
    assert not caplog.records


@pytest.mark.parametrize("width", range(20, 140, 5))
def test_a_terminal_table_never_cuts_a_number(width: int) -> None:
    table = FittedTable(box=None, pad_edge=False)
    console = Console(width=width, file=io.StringIO(), force_terminal=True, color_system=None, soft_wrap=True)
    for heading in ("job", "run id", "state", "step", "score", ""):
        table.add_column(heading, no_wrap=True)
    for score in ("85.52%", "8.42%"):
        table.add_row("aggregator=multi_krum,attack=sign_flip,seed=1", "20260131-142501-7f3a", "SUCCEEDED", "150000", f"accuracy {score}", "")
    console.print(table)
    text = console.file.getvalue()
    assert {"85.52%", "8.42%", "150000", "20260131-142501-7f3a", "aggregator=multi_krum,attack=sign_flip,seed=1"} <= set(text.split())
    assert all(len(line) <= width or len(line.split()) == 1 for line in text.splitlines()) and "…" not in text
