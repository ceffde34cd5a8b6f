"""Graphs in plain text: edge lists, adjacency lists and adjacency matrices."""

import io
import re
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from kuiper.files import numerals
from kuiper.files.cells import Origin, Table, has_padded_twins, label
from kuiper.files.delimited import stream_batches
from kuiper.files.dialect import SAMPLE_ROWS, Dialect, Row, width
from kuiper.files.edges import COLUMNS, FORMATS, EdgeList, from_array, from_matrix, from_tables, node_name
from kuiper.files.messages import FileError, quote, warn
from kuiper.files.text import refuse_fence, suffix

# NetworkX writes the repr of an edge's attributes, which is not always a literal: {'weight': np.float64(0.5)}.
_ATTRIBUTES = re.compile(r"[\s,;|]\{(?:\}|['\"])")
_WEIGHT = re.compile(r"""['"]weight['"]:\s*(?:[\w.]+\()?['"]?([^,})'"]*)""")
_TUPLE = re.compile(r"\([-\d, ()]*?\)(?=$|[\s;|]|,[^ ])")
_DRAWN_EDGE = re.compile(r"\s*(\w+)\s+(?:<?->|--?)\s+(\w+);?\s*")
_WORD = re.compile(r'"[^"]*"(?!\S)|\S+')
_COMMAS_IN_WORDS = re.compile(r"[^\s,]+\s+[^\s,]+\s+\d+,\d+|\S+,[^\s,]+\s+[^\s,]+,\S+(\s+\S+)?")


def parse(text: str, path: Path) -> EdgeList:
    """Return the graph in a text, whose form is detected from its content."""
    refuse_fence(text, path)
    lines, weights = _without_comments(text)
    by_node = all(re.match(r"\s*(\w+:(\s|$)|$)", line) for line in lines)  # 0: 1, 2
    if by_node:
        lines = [re.sub(r"[][:,]", " ", line) for line in lines]
    separator = _separator([line for line in lines if line.strip()], path)
    if separator == " ":
        lines = [" ".join(_WORD.findall(line)) for line in lines]
    rows = [(line, cells[: width(cells)]) for line, cells in Dialect(separator).rows(lines, path)]
    origin = Origin(path, separator)
    if not rows:
        return EdgeList([])
    if by_node or suffix(path).endswith("adjlist") or re.match(r"#.*\n# GMT .*\n#", text):
        return _adjacency_list(rows, weights, origin)
    if _has_header(rows) and not weights:
        return _by_column_name(lines, rows, path)
    count = None
    if len(rows[0][1]) == 1 and re.fullmatch(r"\d{1,9}", rows[0][1][0].strip()):
        count = int(rows.pop(0)[1][0])
        if found := _neighbours_by_line(rows, count):
            return found
    found = _labelled_matrix(rows, origin)
    if found is None:
        rows = _without_title(_without_index(rows, path), path)
        found = _labelled_matrix(rows, origin) or _unlabelled(rows, weights, origin)
    nodes = len({node for edge in found.edges for node in edge[:2]})
    if len(rows) > 3 and rows[0][1] in ([str(size), str(len(rows) - 1)] for size in (nodes - 2, nodes - 1, nodes)):
        warn(f"{path}:{rows[0][0]}", "was read as an edge; remove it if it counts the nodes and the edges")
    if count not in (None, nodes, len(rows)):
        raise FileError(path, f"declares {count} nodes, but its edges connect {nodes}", "correct its first line")
    return found


def _without_comments(text: str) -> tuple[list[str], dict[int, str]]:
    """Return the lines without comments and attribute dictionaries, and the weights in those by line number."""
    lines: list[str] = []
    weights = {}
    for number, whole in enumerate(text.splitlines(), 1):
        line = "" if whole.lstrip().startswith(("%", "//", "sep=")) else whole
        line = re.split(r"(?<![,;\"])#", line, maxsplit=1)[0]  # a cell such as #ff0000 is not a comment
        if number <= SAMPLE_ROWS and not any(lines) and _is_reordering_header(whole):
            line = whole.lstrip("# ")
        if attributes := _ATTRIBUTES.search(line):
            weight = _WEIGHT.search(whole, attributes.start())
            line, weights[number] = line[: attributes.start()], weight[1] if weight else "1"
        if drawn := _DRAWN_EDGE.fullmatch(line):
            line = " ".join(drawn.groups())
        lines.append(_TUPLE.sub(r'"\g<0>"', line) if line.startswith("(") else line)
    return lines, weights


def _is_reordering_header(line: str) -> bool:
    """Return True for a header as `numpy.savetxt` writes it, in a comment, if its columns are in an unusual order."""
    cells = re.split(r"[\s,;]+", line.strip("# "))
    found = COLUMNS.matches(cells)
    return len(found) == len(cells) > 1 and {"source", "target"} <= found.keys() and found["source"] != [0]


def _separator(lines: Sequence[str], path: Path) -> str:
    sample = [re.sub(r'"[^"]*"', "x", line.strip()) for line in lines[-SAMPLE_ROWS:]]
    words = [line.split() for line in sample]
    indexed = lines[0].startswith("\t") and not lines[-1].startswith("\t") if lines else False
    for separator in "\t;,|":
        having = [line for line in sample if separator in line]
        if 2 * len(having) <= len(sample):
            continue
        if (
            separator == "\t"
            and not indexed
            and all(len(one) < 3 or all(map(numerals.is_number, one[2:])) for one in words)
        ):
            break  # tabs and spaces may be mixed
        if separator == "," and suffix(path) != ".csv" and all(map(_COMMAS_IN_WORDS.fullmatch, having)):
            break
        return separator
    return " "


def _has_header(rows: Sequence[Row]) -> bool:
    """Return True if a row names the columns. Nodes called "u" and "v" differ in that they appear again."""
    for _, cells in rows[:SAMPLE_ROWS]:
        found = COLUMNS.matches(cells)
        if {"source", "target"} <= found.keys() and not any(map(numerals.is_number, cells)):
            names = {cells[found[end][0]] for end in ("source", "target")}
            return len(rows) > 1 and all(other == cells or names.isdisjoint(other) for _, other in rows)
    return False


def _by_column_name(lines: Sequence[str], rows: Sequence[Row], path: Path) -> EdgeList:
    batches = list(stream_batches(io.StringIO("\n".join(lines)), path, COLUMNS, len(rows)))
    has_index, last = not rows[0][1][0], rows[-1][1]
    if batches and "weight" not in batches[0] and any(map(numerals.is_number, last[2 + has_index :])):
        warn(path, "has no column named 'weight', so every edge has weight 1")
    return from_tables(batches)


def _without_index(rows: list[Row], path: Path) -> list[Row]:
    """Drop the header and the first column if that column has no name, as the index of pandas has none."""
    if len(rows) < 2 or rows[0][1][0] or len(rows[0][1]) not in (3, 4) or len(rows[0][1]) != len(rows[1][1]):
        return rows
    warn(f"{path}:{rows[0][0]}", "skipped a header and an index column; the other columns are read by position")
    return [(line, cells[1:] or cells) for line, cells in rows[1:]]


def _without_title(rows: list[Row], path: Path) -> list[Row]:
    """Drop the first rows if they are words that name no node of the other rows: a title, or an unknown header."""
    seen = Counter(cell.strip() for _, cells in rows for cell in cells[:2])
    for at, (_, cells) in enumerate(rows[:-1]):
        ends = [cell.strip() for cell in cells[:2]]
        if numerals.is_number(ends[0]) or any(seen[end] > ends.count(end) for end in ends) or at == SAMPLE_ROWS:
            break
    else:
        at = max(len(rows) - 1, 0)
    if at and not numerals.is_number(rows[at][1][0]):
        first, edge = rows[0][1], rows[at][1]
        if len(first) == len(edge) and all(map(numerals.is_number, first[2:])) and (at > 1 or len(rows) == 2):
            return rows  # pairs of named nodes
    for line, cells in rows[:at]:
        if len(cells) == len(rows[at][1]) and any(
            positions != [("source", "target", "weight").index(name)]
            for name, positions in COLUMNS.matches(cells).items()
        ):
            COLUMNS.locate(cells, f"{path}:{line}")  # names the missing column
        warn(f"{path}:{line}", f"skipped {quote(' '.join(cells))} as a header; columns are read by position")
    return rows[at:]


def _unlabelled(rows: Sequence[Row], weights: dict[int, str], origin: Origin) -> EdgeList:
    """Read rows without a header: a matrix, a row of senders above a row of receivers, or an edge per row."""
    sizes = {len(cells) for _, cells in rows}
    shaped = sizes == {len(rows)} or (len(rows) == 2 and len(sizes) == 1 and min(sizes) > 3)
    if sizes == {2} and len(rows) == 2:  # a matrix of two nodes is symmetric
        shaped = rows[0][1] == rows[1][1][::-1]
    if len(rows) <= 3 and has_padded_twins(cell for _, cells in rows for cell in cells):
        shaped = False
    if shaped and not weights and all(numerals.is_number(cell) for _, cells in rows[:3] for cell in cells):
        return from_array(_numbers(rows, origin), origin.path)
    for line, cells in rows:
        if len(cells) not in (2, 3) or (line in weights and len(cells) == 3):
            cause = f"has {len(cells)} values, {quote(origin.separator.join(cells))}, but an edge has 2 or 3"
            raise FileError(f"{origin.path}:{line}", cause, FORMATS)
    return _edge_rows([(line, [*cells, weights.get(line, "1")]) for line, cells in rows], origin)


def _edge_rows(rows: Sequence[Row], origin: Origin) -> EdgeList:
    table = Table(origin, {}, [line for line, _ in rows])
    for at, name in enumerate(("source", "target", "weight")):
        table.columns[name] = [cells[at] for _, cells in rows]
    return from_tables([table])


def _numbers(rows: Sequence[Row], origin: Origin) -> list[list[float]]:
    origin.mark = numerals.decimal_mark([cell for _, cells in rows for cell in cells])
    return [Table(origin, {"an entry": cells}, [line] * len(cells)).numbers("an entry") for line, cells in rows]


def _labelled_matrix(rows: Sequence[Row], origin: Origin) -> EdgeList | None:
    """Read a matrix with the names of the nodes above it and perhaps to its left, as pandas writes it."""
    size = len(rows) - 1
    if size < 2:
        return None
    name_of = label if has_padded_twins(rows[0][1]) else node_name
    header, body = [name_of(cell) for cell in rows[0][1]], rows[1:]
    names, sizes = header[-size:], {len(cells) for _, cells in body}
    if len(set(names)) != size or len(header) > size + 1:
        return None
    if sizes == {size} and len(header) == size > 3:
        return from_matrix(_numbers(body, origin), origin.path, names)
    by_name = {name_of(cells[0]): (line, cells[1:]) for line, cells in body}
    corner = header[0] if len(header) > size else ""
    if sizes != {size + 1} or by_name.keys() != set(names) or numerals.is_number(corner) or (size == 2 and header[0]):
        return None
    return from_matrix(_numbers([by_name[name] for name in names], origin), origin.path, names)


def _adjacency_list(rows: Sequence[Row], weights: dict[int, str], origin: Origin) -> EdgeList:
    """Read NetworkX's adjacency lists. In the multiline form, each neighbour has a line with its attributes."""
    edges, source = [], ""
    for line, cells in rows:
        if line in weights:
            edges.append((line, [source, cells[0], weights[line]]))
        elif weights:
            source = cells[0]
        else:
            edges += [(line, [cells[0], target, "1"]) for target in cells[1:]]
    found = _edge_rows(edges, origin)
    return found._replace(nodes=[label(cells[0]) for _, cells in rows])


def _neighbours_by_line(rows: Sequence[Row], count: int) -> EdgeList | None:
    """Read decentralizepy's adjacency form, if line i lists the neighbours of node i and they list it in turn."""
    if len(rows) != count:
        return None
    pairs = [(str(node), cell.strip()) for node, (_, cells) in enumerate(rows) for cell in cells]
    if set(pairs) != {(target, source) for source, target in pairs if source != target}:
        return None
    return EdgeList([(source, target, 1.0) for source, target in pairs])
