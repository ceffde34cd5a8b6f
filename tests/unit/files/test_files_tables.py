"""The text decoder and the table reader."""

import gzip
import tracemalloc
import unicodedata
from collections.abc import Callable
from pathlib import Path

import pandas
import pytest

from kuiper.errors import SpecError
from kuiper.files.graphs import read_graph
from kuiper.files.records import read_json
from kuiper.files.table import Columns, read_batches, read_table
from kuiper.files.text import read_lines, read_text
from kuiper.spec import hostfile, source

COLUMNS = Columns(["name", "size"], layouts=[["name", "size"]])


def read(folder: Path, text: str, name: str = "t.csv") -> list[tuple[str, float]]:
    (folder / name).write_bytes(text.encode())
    table = read_table(folder / name, COLUMNS)
    return list(zip(table.labels("name"), table.numbers("size"), strict=True))


@pytest.mark.parametrize(("text", "warning"), [
    ('name, size\n"a" , 1234.5\n b, "2"\n', ""),
    ("sep=;\nname;size\na;1.234,5\nb;2\n;\n", ""),
    ('name,size\na,"1,234.5"\nb,2,\n', ""),
    ("name\tsize\ra\t1\u202f234,5\rb\t2", ""),
    ("# size name\n1.2345e3   a\n2 b\n", ""),
    ("name,size\na,1234.5\nname,size\nb,2\n", ""),
    ("name,size\na,1234.5\nb,2\nTotal,1236.5\n", "t.csv:4: skipped a row of totals"),
    ("name,size\n,(kg)\na,1234.5\nb,2\n", "t.csv:2: skipped a row of units"),
    ("a,1234.5\nb,2\n", "has no header; reading by position"),
    ("a;1234,5\nb;2,0\n", "has no header; reading by position"),
    (",wer,wieviel\n0,a,1234.5\n1,b,2\n", "column 2 ('wer') as name, column 3 ('wieviel') as size"),
    ("0,1\na,1234.5\nb,2\n", "unknown names"),
])  # fmt: skip
def test_variants_give_the_clean_result(text: str, warning: str, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    assert read(tmp_path, text) == [("a", 1234.5), ("b", 2)]
    assert warning in caplog.text and bool(warning) == bool(caplog.text)


@pytest.mark.parametrize(("text", "says"), [
    ("name;size\na;1.234\n", ":2: size is '1.234', which can mean 1.234 or 1234"),
    ('name,size\na,"1,234"\n', ":2: size is '1,234', which can mean 1.234 or 1234"),
    ('name,size\n"1,2",1.234\n', ":2: size is '1.234', which can mean"),
    ("name;size\na;1,5\nb;2.5\n", ":3: size is '2.5', but other numbers have the decimal mark ','"),
    ("name,size\na,1\nb,2,5\n", ":3: has 3 columns, but line 1 has 2"),
    ("name,size\na,1,5\nb,2,5\n", ":2: has 3 columns, but line 1 has 2"),
    ('name,size\n"a,1\nb,2\n', ":2: has a quote that is not closed"),
    ("name,size\na,nan\n", ":2: size is 'nan', but must be a finite number"),
    ("name,size\n,1\n", ":2: name is empty"),
    ("name,size,size\na,1,2\n", ":1: has 2 columns named 'size'"),
    ("size (kg),who\n1,2\n", ":1: has no 'name' column"),
    ("size,who\n1,a\n", ":1: has no 'name' column"),
    ("name,size\n", ": has no rows"),
    ("\n", ": is empty"),
    ("PK\x03\x04", ": is an Office document"),
])  # fmt: skip
def test_ambiguous_and_malformed_tables_are_refused(text: str, says: str, tmp_path: Path) -> None:
    with pytest.raises(SpecError, match=f"t.csv{says}"):
        read(tmp_path, text)


@pytest.mark.parametrize("names", [('"a 5" nail', 'b"'), ('"a', "b"), ('"a" he said', "b")])
def test_quotes_in_unquoted_tsv_are_text(names: tuple[str, str], tmp_path: Path) -> None:
    assert read(tmp_path, "name\tsize\n{}\t1\n{}\t2\n".format(*names)) == [(names[0], 1), (names[1], 2)]


def test_tsv_with_two_valid_readings(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    text = 'name\tsize\n"a\t1\nb"\t2\n'
    assert read(tmp_path, text + 'a 5" nail\t3\n') == [('"a', 1), ('b"', 2), ('a 5" nail', 3)] and not caplog.text
    assert read(tmp_path, text) == [("a\t1\nb", 2)] and "t.csv:2: a quote joins several lines" in caplog.text


@pytest.mark.parametrize("name", ["t.CSV", "t.csv.gz", "t.parquet", "t.jsonl", "t.json"])
def test_formats_that_pandas_writes(name: str, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    texts, path = ['say "hi",\n\nplease', None, " NA"], tmp_path / name
    frame = pandas.DataFrame({"text": texts, "y": [1.0, 0.0, 2.0], "x": [0.5, -1, 3]}, index=[7, 3, 4])
    if "json" in name:
        frame.to_json(path, orient="records", lines=name.endswith("l"))
    else:
        (frame.to_parquet if "parquet" in name else frame.to_csv)(path)
    table = read_table(path)
    assert list(table.columns) == ["text", "y", "x"] and table.texts("text") == [texts[0], "", " NA"]
    assert "text is empty; such rows are kept" in caplog.text
    assert (table.labels("y"), table.integers("y"), table.numbers("x")) == (["1", "0", "2"], [1, 0, 2], [0.5, -1, 3])
    assert [len(batch) for batch in read_batches(path, ["Y"], rows=2)] == [2, 1]


def test_thousands_separators_in_whole_numbers(tmp_path: Path) -> None:
    (tmp_path / "t.csv").write_text("a;b\n1.200;1.000\n")
    table = read_table(tmp_path / "t.csv")
    assert table.integers("a") == [1200]
    with pytest.raises(SpecError, match="can mean 1 or 1000"):
        table.integers("b")


def test_a_single_column_of_sentences(tmp_path: Path) -> None:
    texts = ["my text here", "well, text", "and so, on"]
    (tmp_path / "t.csv").write_text("\n".join(["text", *texts]))
    assert read_table(tmp_path / "t.csv", ["text"]).texts("text") == texts


@pytest.mark.parametrize(("name", "text"), [
    ("t.json", '\n// sizes\n[{"name": "a", "size": 1}]'),
    ("t.json", '[\n{"name": "a", "size": 1,}]'),
    ("t.jsonl", '{"name": "a", "size": 1}\n// the last one\n'),
])  # fmt: skip
def test_comments_and_trailing_commas_in_json_are_refused_by_line(name: str, text: str, tmp_path: Path) -> None:
    with pytest.raises(SpecError, match=f"{name}:2: is not valid JSON"):
        read(tmp_path, text, name)


FORMATS = [
    (read_table, "t.csv", "name\na\n"), (read_table, "t.jsonl", '{"a": 1}\n'), (read_json, "t.json", "[1]\n"),
    (read_lines, "tags", "a\nb\n"), (read_graph, "g.adjlist", "0 1 2\n"), (hostfile.read, "hosts", "node1\n"),
    (source.load, "conf.yml", "job_name: a\n"),
]  # fmt: skip


@pytest.mark.parametrize(("reader", "name", "text"), FORMATS)
def test_a_code_fence_is_refused_by_line(reader: Callable[[Path], object], name: str, text: str, tmp_path: Path) -> None:
    (tmp_path / name).write_text(f"\n```text\n{text}```\n")
    with pytest.raises(SpecError, match=f"{name}:2"):
        reader(tmp_path / name)


def test_a_json_key_with_two_values_is_refused(tmp_path: Path) -> None:
    with pytest.raises(SpecError, match=r"t\.jsonl:2: .* 'size' appears twice"):
        read(tmp_path, '\n{"name": "a", "size": 1, "size": 2}', "t.jsonl")


def test_batches_do_not_hold_the_file(tmp_path: Path) -> None:
    (tmp_path / "t.csv").write_text("text,y\n" + f"{'x' * 5000},1\n" * 4000)
    tracemalloc.start()
    try:
        assert sum(map(len, read_batches(tmp_path / "t.csv", ["text"], rows=50))) == 4000
        assert tracemalloc.get_traced_memory()[1] < (tmp_path / "t.csv").stat().st_size / 3
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(("encoding", "form"), [("utf-8", "NFD"), ("utf-8-sig", "NFC")])
def test_encodings(encoding: str, form: str, tmp_path: Path) -> None:
    (tmp_path / "t").write_bytes(unicodedata.normalize(form, "the\r\ncafé, Größe").encode(encoding))
    assert read_text(tmp_path / "t") == "the\ncafé, Größe"


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
@pytest.mark.parametrize(("reader", "name", "text"), FORMATS)
def test_other_encodings_are_refused(
    reader: Callable[[Path], object], name: str, text: str, encoding: str, tmp_path: Path
) -> None:
    (tmp_path / name).write_bytes(("é" * (encoding == "cp1252") + text).encode(encoding))
    with pytest.raises(SpecError, match=f"{name}:1: .*not UTF-8"):
        reader(tmp_path / name)


@pytest.mark.parametrize("name", ["t.csv", "t.csv.gz"])
@pytest.mark.parametrize("rows", [0, 50_000])
@pytest.mark.parametrize("end", [b"caf\xe9\nb\n", b"caf\xc3"], ids=["Windows-1252", "truncated"])
@pytest.mark.parametrize("reader", [read_text, read_table])
def test_the_first_invalid_byte_is_named_with_its_line(
    reader: Callable[[Path], object], end: bytes, rows: int, name: str, tmp_path: Path
) -> None:
    data = ("text\n" + "Größe\n" * rows).encode("utf-8-sig") + end
    (tmp_path / name).write_bytes(gzip.compress(data) if name.endswith("gz") else data)
    with pytest.raises(SpecError, match=f"{name}:{rows + 2}: .*UTF-8.*{end[3]:#x}") as caught:
        reader(tmp_path / name)
    assert "UTF-8" in caught.value.remedy
