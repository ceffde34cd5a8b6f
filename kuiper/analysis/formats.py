"""Tables as text: Markdown, LaTeX, CSV."""

import csv
import io
import re
import textwrap
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import groupby, zip_longest
from typing import Any

from kuiper.results.notes import Note, facts_and_advice

_GREEK = (
    "alpha beta gamma delta varepsilon zeta eta theta iota kappa lambda mu nu xi pi rho sigma tau upsilon varphi chi "
    "psi omega Gamma Delta Theta Lambda Xi Pi Sigma Phi Psi Omega"
)
_SYMBOLS = {
    "ϵ": "epsilon", "ϕ": "phi", "ϑ": "vartheta", "ϱ": "varrho", "ς": "varsigma", "µ": "mu", "Υ": "Upsilon",
    "∆": "Delta", "ℓ": "ell", "∞": "infty", "∂": "partial", "∇": "nabla", "∑": "sum", "∏": "prod", "∫": "int",
    "√": "surd", "≤": "leq", "≥": "geq", "≠": "neq", "≈": "approx", "∼": "sim", "≃": "simeq", "≡": "equiv",
    "∝": "propto", "≪": "ll", "≫": "gg", "∈": "in", "∉": "notin", "⊂": "subset", "⊆": "subseteq", "∪": "cup",
    "∩": "cap", "∅": "emptyset", "∀": "forall", "∃": "exists", "→": "rightarrow", "←": "leftarrow", "↑": "uparrow",
    "↓": "downarrow", "↔": "leftrightarrow", "⇒": "Rightarrow", "±": "pm", "×": "times", "·": "cdot", "⋅": "cdot",
    "∘": "circ", "∗": "ast", "⊕": "oplus", "⊗": "otimes", "⊙": "odot", "⊤": "top", "⊥": "perp", "‖": "|", "∥": "|",
    "⟨": "langle", "⟩": "rangle", "⌊": "lfloor", "⌋": "rfloor", "⌈": "lceil", "⌉": "rceil",
}  # fmt: skip
_DINGBATS = {
    "✓": 51, "✔": 52, "✅": 52, "✕": 53, "✖": 54, "❌": 54, "✗": 55, "✘": 56, "★": 72, "●": 108, "○": 109, "■": 110,
}  # fmt: skip
"""The marks of ablation tables in the font Zapf Dingbats, which LaTeX has without a package."""
_LATEX = {
    **{mark: rf"{{\usefont{{U}}{{pzd}}{{m}}{{n}}\symbol{{{code}}}}}" for mark, code in _DINGBATS.items()},
    **{symbol: f"$\\{name}$" for symbol, name in _SYMBOLS.items()},
    **{small: f"$_{{{plain}}}$" for small, plain in zip("₀₁₂₃₄₅₆₇₈₉₊₋ᵢⱼₖₘₙₚₜ", "0123456789+-ijkmnpt", strict=True)},
    **{small: f"$^{{{plain}}}$" for small, plain in zip("⁰¹²³⁴⁵⁶⁷⁸⁹⁺⁻ⁱᵏⁿᵗᵀ", "0123456789+-ikntT", strict=True)},
    **{letter: f"$\\{name}$" for letter, name in zip("αβγδεζηθικλμνξπρστυφχψωΓΔΘΛΞΠΣΦΨΩ", _GREEK.split(), strict=True)},
    "`": r"\textasciigrave{}", "\n": " ", "\r": " ", "\N{VARIATION SELECTOR-16}": "",
    "\\": r"\textbackslash{}", "~": r"\textasciitilde{}", "^": r"\textasciicircum{}",
    **{character: f"\\{character}" for character in "&%$#_{}"},
    **{character: f"${character}$" for character in "<>|"},  # as text they are other ones in LaTeX's first fonts
    "[": "{[}", "*": "{*}",  # at the beginning of a row they would belong to the end of the one before
    '"': "''", "–": "--", "−": "$-$", "…": r"\ldots{}", "†": r"$^\dagger$", "′": "$'$",
}  # fmt: skip
"""Characters that LaTeX would read as commands, and those that its older engines do not know."""
_BEYOND_PDFLATEX = re.compile(r"[^\x00-\u017f—‘’“”]")

_MARKDOWN = re.compile(r"\\(?! )|[`*\[\]|$~{]|&(?=#?\w+;)|(?<![^\W_])_|_(?![^\W_])|^[#>]|^[-+](?=[ -])|#$")
"""Characters that Markdown would read as markup. An underscore inside a word, as in multi_krum, is not."""
_FORMULA = re.compile(r"(?![-+]?(\d+\.?\d*|\.\d+)([eE][-+]?\d+)?\Z)(\s*[-=+@]|[\t\r])")
"""The start of a text that a spreadsheet would evaluate. A signed number is not."""
_REMARK = re.compile(r"([-\d≤≥][^ ]*(?: ± [^ ]+)?) (\(.*\))(†?)")
"""A number with a remark in parentheses."""
_SENTENCE_END = re.compile(r"(?<=\.)(?<!\b(?:al|vs)\.) (?![a-z(])")

COLUMN = 46
"""Letters of a row, with two between its entries, for which a column of 85 mm has room."""

SMALL_COLUMN = 62
"""The same in small letters, with narrow gaps between the columns."""

ROWS = 40
"""Rows in small letters for which a page has room, also one of a paper in 12 points."""

HEADING, ENTRY = 16, 50
"""Letters of a line of a heading, and of an entry, in a table that is too wide for a page."""

_FIT = r"\resizebox{\ifdim\width>\linewidth\linewidth\else\width\fi}{!}{%"
"""Begins a box that is scaled down if it is wider than the text, which only the paper's class knows."""

SECOND_LINE = "\u2028"
"""Separates the two lines of an entry. Markdown shows a space instead."""

Row = Sequence[tuple[str, bool]]
"""Text of each entry, and True where it is to be bold."""


@dataclass(frozen=True)
class Grid:
    """A table of texts.

    Attributes:
        header: of every column; those of the first `keys` columns name a row.
        rows: an entry for each column.
        caption: sentences that say what is compared, and over how many seeds.
        notes: sentences that belong to the numbers.
        keys: number of leading columns that name a row.
        above: a heading above each column's, which equal neighbours share; empty without a second level.
        listing: a list of names and values, which stands between the table and its notes.
        across: the axis of the columns, if the last heading of the keys ends with it: `algorithm \\ dataset`.
    """

    header: Sequence[str]
    rows: Sequence[Row]
    caption: str
    notes: Sequence[Note] = ()
    keys: int = 1
    above: Sequence[str] = ()
    listing: Grid | None = None
    across: str = ""

    @classmethod
    def plain(cls, header: Sequence[str], rows: Iterable[Iterable[str]], caption: str, keys: int = 1) -> Grid:
        """Return a table without bold entries."""
        return cls(header, [[(text, False) for text in row] for row in rows], caption, keys=keys)

    @property
    def stacked(self) -> list[Grid]:
        """The table and its listing as separate tables, of which the last has the notes."""
        if self.listing is None:
            return [self]
        return [replace(self, notes=(), listing=None), replace(self.listing, notes=self.notes)]

    @property
    def flat_header(self) -> list[str]:
        """The header with both levels in one line."""
        return [", ".join(filter(None, names)) for names in zip_longest(self.above, self.header)]


def spans(above: Sequence[str]) -> list[tuple[str, int]]:
    """Return each upper heading with the number of its columns."""
    return [(name, len(list(columns))) for name, columns in groupby(above)]


def markdown(grid: Grid) -> str:
    """Return a pipe table: the caption above it, the notes below."""
    if grid.listing:
        return "\n".join(markdown(part).lstrip("\n") for part in grid.stacked)
    rows = [[markdown_text(*entry) for entry in row] for row in grid.rows]
    cells = [[markdown_text(name) for name in grid.flat_header], *rows]
    caption, notes = markdown_text(grid.caption), [markdown_text(str(note)) for note in grid.notes]
    widths = [max(3, *(len(row[index]) for row in cells)) for index in range(len(grid.header))]
    lines = [
        "| " + " | ".join(text.ljust(width) for text, width in zip(row, widths, strict=True)) + " |" for row in cells
    ]
    lines.insert(1, "|" + "|".join("-" * (width + 2) for width in widths) + "|")
    return "\n".join([caption, "", *lines, *(["", *(f"- {note}" for note in notes)] if notes else [])]) + "\n"


def markdown_text(text: str, bold: bool = False) -> str:
    """Return a text on one line, escaped so that Markdown renders it literally."""
    text = _MARKDOWN.sub(r"\\\g<0>", " ".join(text.split())).replace("<", "&lt;")
    text = re.sub(r"^(\d+)([.)] )", r"\1\\\2", text)  # would start a numbered list
    return f"**{text}**" if bold else text


def latex(grid: Grid, label: str = "") -> str:
    """Return a table environment for the packages booktabs and graphicx."""
    lines = latex_table(grid, "c", label)
    return "\n".join([r"% Needs \usepackage{booktabs} and \usepackage{graphicx}.", *lines]) + "\n"


def latex_notes(notes: Sequence[Note]) -> tuple[list[str], list[str]]:
    """Return the facts of some notes, which are typeset, and their advice as lines of comments."""
    facts, advice = facts_and_advice(notes)
    return facts, [f"% {' '.join(each.split())}" for each in advice]


def latex_table(grid: Grid, align: str, label: str = "") -> list[str]:
    """Return the lines of a table environment, over both columns of a paper or in small letters where it needs them.

    What a page has no room for goes on in further ones; a `longtable` would not work in a paper of two columns.
    `align` is the LaTeX alignment of the columns after the row names.
    """
    grid = _fitted(grid)
    header, rows, listing, letters = grid.header, grid.rows, grid.listing, _letters(grid)
    alignment = "l" * grid.keys + align * (len(header) - grid.keys)
    place = "table*" if letters > SMALL_COLUMN or listing else "table"
    wide = letters > 2 * COLUMN
    small = [r"\footnotesize"] if wide or listing or len(rows) > ROWS else []
    if place == "table" and letters > COLUMN:
        small = [r"\footnotesize\setlength{\tabcolsep}{4pt}"]
    top, *lines = [
        " & ".join(_entry(*entry, side, room if wide else letters) for entry, side in zip(row, alignment, strict=True))
        + (r" \\\addlinespace[2pt]" if any(SECOND_LINE in text for text, _ in row) else r" \\")
        for row, room in [([(name, False) for name in header], HEADING), *((row, ENTRY) for row in rows)]
    ]
    labelled = rf"\label{{{re.sub(r'[^A-Za-z0-9:._-]', '-', label)}}}" if label else ""
    facts, table = latex_notes(grid.notes)
    heading, below = latex_caption(grid.caption, facts)
    below = [*_latex_listing(listing), *below] if listing else below
    shown = " ".join([heading, *below, *map(escaped, grid.above), top, *lines])
    unknown = " ".join(dict.fromkeys(_BEYOND_PDFLATEX.findall(shown)))
    if unknown:
        table.append(f"% pdfLaTeX may not know {unknown}: use LuaLaTeX or XeLaTeX with a suitable font.")
    at_once = max(1, ROWS // max((line.count(r"\\") for line in lines), default=1))  # a row may have several lines
    for first in range(0, max(1, len(lines)), at_once):
        title = r"\tablename~\thetable{} (continued)\par" if first else heading + labelled
        table += [
            rf"\begin{{{place}}}", r"\centering", title, r"\medskip", *small,
            _FIT, rf"\begin{{tabular}}{{{alignment}}}",
            r"\toprule", *_upper_header(grid.above), top, r"\midrule", *lines[first : first + at_once],
            r"\bottomrule", r"\end{tabular}}", *(() if lines[first + at_once :] else below), rf"\end{{{place}}}",
        ]  # fmt: skip
    return table


def _letters(grid: Grid) -> int:
    """Return the width of a table in letters, with two between its columns."""
    columns = zip(grid.header, *([text for text, _ in row] for row in grid.rows), strict=True)
    return sum(2 + max(map(len, SECOND_LINE.join(column).split(SECOND_LINE))) for column in columns)


def _fitted(grid: Grid) -> Grid:
    """Return a table with the axis of its columns above them, and with remarks below their numbers if that helps."""
    if grid.across:
        header = [name.removesuffix(f" \\ {grid.across}") for name in grid.header]
        grid = replace(grid, header=header, above=[""] * grid.keys + [grid.across] * (len(header) - grid.keys))
    rows = [[*row[: grid.keys], *((_folded(text), bold) for text, bold in row[grid.keys :])] for row in grid.rows]
    narrow, letters = replace(grid, rows=rows), _letters(grid)
    helps = (letters > COLUMN and _letters(narrow) <= SMALL_COLUMN) or letters > 2 * COLUMN
    return narrow if helps and not grid.listing and len(rows) <= ROWS // 2 else grid


def _folded(text: str) -> str:
    found = _REMARK.fullmatch(text) if SECOND_LINE not in text else None
    return f"{found[1]}{found[3]}{SECOND_LINE}{found[2]}" if found else text


def side_by_side(listing: Grid) -> Grid:
    """Return a list of names and values with its second half beside the first, which suits the width of a page."""
    half = -(-len(listing.rows) // 2)
    pairs = zip_longest(listing.rows[:half], listing.rows[half:], fillvalue=[("", False)] * 2)
    return replace(listing, header=[*listing.header] * 2, rows=[[*left, *right] for left, right in pairs], keys=4)


def _latex_listing(listing: Grid) -> list[str]:
    folded = side_by_side(listing)
    top, *lines = [
        " & ".join(_entry(text, False, "l", ENTRY) for text in texts) + r" \\"
        for texts in (folded.header, *([text for text, _ in row] for row in folded.rows))
    ]
    rules = [r"\toprule", top, r"\midrule", *lines, r"\bottomrule"]
    return [r"\par\medskip", _FIT, r"\begin{tabular}{llll}", *rules, r"\end{tabular}}"]


def latex_caption(caption: str, notes: Sequence[str] = ()) -> tuple[str, list[str]]:
    """Return a caption of two sentences at most, and a paragraph with the others and the notes, if there are any."""
    sentences = _SENTENCE_END.split(caption, maxsplit=2)
    first, rest = escaped(" ".join(sentences[:2])), escaped(" ".join([*sentences[2:], *notes]))
    return rf"\caption{{{first}}}", [rf"\par\smallskip{{\footnotesize\raggedright {rest}\par}}"] if rest else []


def _upper_header(above: Sequence[str]) -> list[str]:
    """Return a row of headings that span columns, and the rules below them."""
    headings, rules, end = [], [], 0
    for name, count in spans(above):
        headings.append(rf"\multicolumn{{{count}}}{{c}}{{{escaped(name)}}}")
        rules.append(rf"\cmidrule(lr){{{end + 1}-{end + count}}}" if name else "")
        end += count
    return [" & ".join(headings) + r" \\", "".join(rules)] if above else []


def _entry(text: str, bold: bool, side: str, room: int) -> str:
    """Return an entry of a table, in several lines if it has more letters than there is room for."""
    text, _, second = text.partition(SECOND_LINE)
    lines = [escaped(line) for line in textwrap.wrap(text, room, break_long_words=False)]
    lines += [rf"\textmd{{\scriptsize {escaped(second)}}}"] if second else []
    text = r"\\".join(lines)
    if lines[1:]:
        text = rf"\begin{{tabular}}[t]{{@{{}}{side}@{{}}}}{text}\end{{tabular}}"
    return rf"\textbf{{{text}}}" if bold else text


def escaped(text: str) -> str:
    """Return a text for LaTeX, in which every character stands for itself."""
    parts = re.split(r"(?<=-)(?=-)", text)  # two hyphens would become a dash
    return "{}".join("".join(_LATEX.get(character, character) for character in part) for part in parts)


def comma_separated(records: Sequence[Mapping[str, Any]]) -> str:
    """Return a line of names, then one for each record; None is empty.

    A text that a spreadsheet would evaluate as a formula gets a leading apostrophe.
    """
    file = io.StringIO()
    writer = csv.DictWriter(file, list(records[0]), lineterminator="\n")
    for record in [{name: name for name in records[0]}, *records]:
        writer.writerow({name: _inert(value) for name, value in record.items()})
    return file.getvalue()


def _inert(value: Any) -> Any:
    return f"'{value}" if isinstance(value, str) and _FORMULA.match(value) else value
