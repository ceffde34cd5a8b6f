"""Seeded property tests: the readers return what another library wrote, and damage never causes a traceback."""

import csv
import io
import json
import random
import re
from pathlib import Path
from typing import Any

import pytest
import yaml

from kuiper.config.load import load
from kuiper.errors import SpecError
from kuiper.files import traces
from kuiper.files.client_maps import class_counts, client_sizes
from kuiper.files.graphs import read_graph
from kuiper.files.table import read_batches, read_table
from kuiper.spec import hostfile, source
from kuiper.spec.schema import InvalidSpec

ENCODINGS = ["utf-8", "utf-8-sig"]
PIECES = ["card", "café", "数据", " ", ",", ";", "\t", '"', "\n", "|", "#", "1,5", "NA", "text", "'", "\\"]
TRIALS = 150


def free_text(rng: random.Random) -> str:
    return "".join(rng.choices(PIECES, k=rng.randrange(6)))


def test_a_table_is_read_as_written_in_any_dialect(tmp_path: Path) -> None:
    path, names = tmp_path / "table.csv", ["client_id", "text", "count", "speed"]
    for seed in range(TRIALS):
        rng = random.Random(seed)
        rows = [
            (rng.choice(["007", "zoé", "NA", "a b"]), free_text(rng), rng.randint(-5, 10**12), rng.uniform(-1e4, 1e4))
            for _ in range(rng.choice([1, 2, 5, 70]))
        ]
        spell, mark = rng.choice([str, str.upper, lambda name: name.replace("_", " ").title()]), rng.choice(".,")
        cells = [[*map(spell, names), "", "note"]]
        cells += [[*row[:3], repr(row[3]).replace(".", mark), at, free_text(rng)] for at, row in enumerate(rows)]
        order = [0, 1, 2, 3, *rng.sample([4, 5], rng.randrange(3))]
        rng.shuffle(order)
        out = io.StringIO()
        writer = csv.writer(out, delimiter=rng.choice(",;\t|"), lineterminator=rng.choice(["\n", "\r\n"]),
                            quoting=rng.choice([csv.QUOTE_MINIMAL, csv.QUOTE_ALL]))
        writer.writerows(rng.choice([[], [["Export, May"], []], [["Count", "12"]]]))
        for row in cells:
            writer.writerows([[row[at] for at in order], *rng.choice([[], [], [[]], [[""] * len(order)]])])
        path.write_bytes(out.getvalue().encode(rng.choice(ENCODINGS)))
        found: list[Any] = []
        for batch in read_batches(path, names, rows=rng.choice([1, 3, 1000])):
            columns = batch.labels("client_id"), batch.texts("text"), batch.integers("count"), batch.numbers("speed")
            found += zip(*columns, strict=True)
        assert found == rows, seed


def test_an_error_names_the_line_of_its_row(tmp_path: Path) -> None:
    path = tmp_path / "table.csv"
    for seed in range(TRIALS):
        rng, out = random.Random(seed), io.StringIO()
        writer = csv.writer(out, delimiter=rng.choice(",;\t"))
        writer.writerows([["x", "text"], *(rng.choice([[], [1, free_text(rng)]]) for _ in range(rng.randrange(20)))])
        line = out.getvalue().count("\n") + 1
        writer.writerows([["many", free_text(rng)], [2, ""]])
        path.write_bytes(out.getvalue().encode(rng.choice(ENCODINGS)))
        with pytest.raises(SpecError, match=f"table.csv:{line}: x is 'many'"):
            read_table(path, ["x"]).numbers("x")


SPEC = """job_name: j
ps_ip: localhost
worker_ips: [localhost:2, {host: localhost, processes: 1}]
limits: {duration: 2h}
study:
  grid: {seed: [1, 2]}
job_conf:
  algorithm: parameter_server
  model: {mlp: {hidden: [8]}}
  dataset: iris
  steps: 20
"""
READERS = {
    "counts.csv": (class_counts, 'client_id,label_name,samples\n1,"cat",3\n2,dog,1\n'),
    "map.csv": (client_sizes, "a,1.png,cat,0\nb,2.png,dog,1\n"),
    "devices.csv": (traces.capacities, "id;computation;communication\n1;1,5;20\n0;3;4\n"),
    "devices.jsonl": (traces.capacities, '{"computation": 1, "communication": 2}\n' * 2),
    "online.csv": (traces.timelines, "client,active,inactive,finish_time\n0,1,2,9\n1,7,3,9\n0,4,5,9\n"),
    "online.json": (traces.timelines, '{"0": {"active": [1, 5], "inactive": [2], "finish_time": 9}}'),
    "graph.txt": (read_graph, "3\n0 1 {'weight': 2}\n1 2 {}\n"),
    "graph.csv": (read_graph, ",a,b,c\na,0,1,1\nb,1,0,1\nc,1,1,0\n"),
    "hosts": (hostfile.read, "node1:2\n[node2]:2222:4\nnode3 slots=2\n"),
    "conf.yml": (load, SPEC),
}
DAMAGE = [b"", b"", b"\0", b"\xff", b"\xe9", b"\n", b"\r", b"\t", b" ", b"9" * 400, "²".encode(),
          *b"""" ' , ; : . - # [ ] { } [] {} &a *a !!int << ~ ${x} 0 -1 1e999 nan null true""".split()]


@pytest.mark.parametrize("name", READERS)
def test_a_damaged_file_is_read_or_refused_by_name(name: str, tmp_path: Path) -> None:
    (read, text), path, refused = READERS[name], tmp_path / name, 0
    for seed in range(TRIALS):
        rng, tokens = random.Random(seed), re.findall(rb"\w+|\W", text.encode())
        for _ in range(rng.randint(1, 3)):
            at = rng.randrange(len(tokens) + 1)
            tokens[at : at + rng.choice([0, 1, 1, 1, 4, 100])] = [rng.choice(DAMAGE)]
        path.write_bytes(b"".join(tokens))
        try:
            read(path)
        except SpecError as error:
            refused += 1
            assert name in str(error), seed
    assert 0 < refused < TRIALS


def document(rng: random.Random, depth: int) -> Any:
    if depth and rng.random() < 0.6:
        values = [document(rng, depth - 1) for _ in range(rng.randrange(4))]
        return rng.choice([values, {f"key{at}{free_text(rng)}": value for at, value in enumerate(values)}])
    return rng.choice([None, True, rng.randint(-99, 10**15), rng.random() * 10 ** rng.randint(-9, 20), free_text(rng),
                       "no", "1:30", "12", "null", "a: b"])


def test_a_spec_is_read_as_written_in_any_style_and_encoding(tmp_path: Path) -> None:
    path = tmp_path / "conf.yml"
    for seed in range(TRIALS):
        rng = random.Random(seed)
        data = {"job_conf": document(rng, 3)}
        text = rng.choice([
            json.dumps(data, indent=rng.choice([None, 2])),
            yaml.safe_dump(data, default_flow_style=rng.choice([True, False, None]), indent=rng.randint(2, 6),
                           allow_unicode=rng.random() < 0.5, sort_keys=False),
        ])
        path.write_bytes(text.replace("\n", rng.choice(["\n", "\r\n", "\r"])).encode(rng.choice(ENCODINGS)))
        found = source.load(path)
        assert (repr(found.data), found.problems) == (repr(data), []), seed


def test_a_repeated_key_of_a_spec_is_reported_on_its_line(tmp_path: Path) -> None:
    path = tmp_path / "conf.yml"
    for seed in range(20):
        rng = random.Random(seed)
        lines = [one for line in SPEC.splitlines() for one in (line, *rng.choices(["", "# é"], k=rng.randrange(3)))]
        at = rng.choice([at for at, line in enumerate(lines) if ": " in line])
        lines.insert(at, lines[at])
        path.write_bytes(rng.choice(["\n", "\r\n"]).join(lines).encode(rng.choice(ENCODINGS)))
        with pytest.raises(InvalidSpec, match=f"conf.yml:{at + 2}: .* is set twice"):
            load(path)
