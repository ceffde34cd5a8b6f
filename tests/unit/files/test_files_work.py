"""Regular rows of delimited text are read in blocks, and other rows are still found at any position."""

from pathlib import Path

import pytest

from kuiper.files import cells, delimited, dialect, numerals
from kuiper.files.messages import FileError
from kuiper.files.table import read_batches, read_table
from tests.support.work import executed_lines


def test_regular_rows_are_not_handled_one_by_one(tmp_path: Path) -> None:
    path, work = tmp_path / "table.csv", []
    for rows in (1000, 11000):
        path.write_text("a,b\n" + "".join(f"{row},{2 * row}\n" for row in range(rows)))
        with executed_lines(cells, delimited, dialect, numerals) as lines:
            values = read_table(path).numbers("b")
        assert values == list(range(0, 2 * rows, 2))
        work.append(len(lines))
    assert work[1] - work[0] < 1000


@pytest.mark.parametrize("at", range(9))
@pytest.mark.parametrize(
    ("text", "value"),
    [("", None), (",", None), ("a,b", None), ("# note", None), ('"x,\ny",1', "x,\ny"), ('"x",1', "x")],
)
def test_an_irregular_row_is_read_alike_anywhere(tmp_path: Path, text: str, value: str | None, at: int) -> None:
    path, rows = tmp_path / "table.csv", [f"r{row},1" for row in range(8)]
    path.write_text("\n".join(["a,b", *rows[:at], text, *rows[at:]]) + "\n")
    expected = [(row + 2 + (row >= at) * (1 + text.count("\n")), f"r{row}") for row in range(8)]
    expected[at:at] = [(at + 2, value)] if value else []
    batches = list(read_batches(path, ["a", "b"], rows=3))
    assert [row for batch in batches for row in zip(batch.lines, batch.columns["a"], strict=True)] == expected


def test_a_long_row_is_not_hidden_by_a_short_one(tmp_path: Path) -> None:
    path = tmp_path / "table.csv"
    path.write_text("a,b\n" + "1,2\n" * 7 + "1,2,3\n4\n")
    with pytest.raises(FileError, match=r"table\.csv:9: has 3 columns"):
        list(read_batches(path, ["a", "b"], rows=3))
