"""The testing selector, in Python and as a verb."""

import json
import pickle
from pathlib import Path

import numpy as np
import pytest
from typer.testing import CliRunner

from kuiper.cli.app import app
from kuiper.errors import SpecError
from kuiper.selection.testing import by_category, by_deviation


def test_clients_by_deviation_follow_the_bound() -> None:
    # (2000 + 1) / (1 + 4000 / 3.00 * 0.01) = 139.4
    assert by_deviation(target=0.1, range=1, clients=2000, confidence=0.95) == 140
    assert by_deviation(1e-9, 1, 2000) == 2000 and by_deviation(50, 1, 2000) == 1
    needed = [by_deviation(20, 100, 500, confidence) for confidence in (0.5, 0.8, 0.99)]
    assert needed == sorted(set(needed))
    for wrong in ({"target": 0}, {"range": 0}, {"clients": 0}, {"confidence": 1}, {"target": float("nan")}):
        with pytest.raises(SpecError, match=next(iter(wrong))):
            by_deviation(**({"target": 1, "range": 10, "clients": 10, "confidence": 0.8} | wrong))


@pytest.mark.parametrize("most", [None, 12])
def test_testers_have_what_is_wanted_and_the_slowest_ends_early(most: int | None) -> None:
    rng = np.random.default_rng(0)
    counts = {i: dict(enumerate(row)) for i, row in enumerate(rng.integers(0, 30, (60, 4)).tolist())}
    devices = {i: (ms, kbit) for i, (ms, kbit) in enumerate(rng.lognormal(4, 1, (60, 2)).tolist())}
    wanted = {0: 60, 1: 60, 2: 100, 3: 1}
    found = by_category(wanted, most, counts, devices, model_kbit=100)
    assert {one: sum(given.get(one, 0) for given in found.samples.values()) for one in wanted} == wanted
    assert all(number <= counts[i][one] for i, given in found.samples.items() for one, number in given.items())
    assert len(found.samples) <= (most or 60)
    took = {i: sum(given.values()) * devices[i][0] / 1000 + 100 / devices[i][1] for i, given in found.samples.items()}
    assert found.seconds == pytest.approx(max(took.values()))
    free = 1000 * np.array([max(found.seconds * 0.9 - 100 / kbit, 0) / ms for ms, kbit in devices.values()])
    held = np.array([sum(given[one] for one in wanted) for given in counts.values()])
    assert np.sort(np.minimum(free, held))[-(most or 60) :].sum() < 221 * 1.1  # no clients can end much earlier


def test_the_choice_of_clients_is_solved_where_the_greedy_pass_fails() -> None:
    """It takes the first client, with four of six classes, and would need both others."""
    counts = {"greedy": dict.fromkeys("abcd", 1), "ace": dict.fromkeys("ace", 1), "bdf": dict.fromkeys("bdf", 1)}
    assert by_category(dict.fromkeys("abcdef", 1), 2, counts).samples.keys() == {"ace", "bdf"}
    assert by_category({}, 2, counts).samples == {}
    with pytest.raises(SpecError, match="class [ef]: 1 samples are wanted, and no 1 clients"):
        by_category(dict.fromkeys("abcdef", 1), 1, counts)
    with pytest.raises(SpecError, match="class d: 3 samples are wanted, and no 3 clients have them, .* have 2"):
        by_category({"a": 1, "d": 3}, None, counts)


def run(*words: str | Path) -> tuple[int, str, str]:
    result = CliRunner().invoke(app, ["testers", *map(str, words)])
    return result.exit_code, result.stdout, str(result.exception or "")


def test_the_verb_reads_client_maps_and_counts(tmp_path: Path) -> None:
    (tmp_path / "map.csv").write_text(
        "client_id,sample_path,label_name,label_id\n" + "1,a.png,cat,0\n" * 3 + "2,b.png,dog,1\n" + "2,c.png,cat,0\n"
    )
    (tmp_path / "counts.csv").write_text("client_id,label_name,samples\n1,cat,3\n2,dog,1\n2,cat,1\n")
    (tmp_path / "devices.csv").write_text("client_id,ms_per_sample,kbit_per_s\n1,1000,100\n2,1000,100\n")
    for file in ("map.csv", "counts.csv"):
        code, printed, _ = run(tmp_path / file, "--want", "cat=4", "--want", "dog=1", "--json",
                               "--devices", tmp_path / "devices.csv", "--model-kbit", "50")  # fmt: skip
        assert not code and json.loads(printed) == {"clients": {"1": {"cat": 3}, "2": {"cat": 1, "dog": 1}},
                                                    "seconds": 3.5}  # fmt: skip
        code, printed, _ = run(tmp_path / file, "--deviation", "0.5", "--json")
        assert not code and json.loads(printed) == {"clients": 2, "of": 2}
    assert "dog" in run(tmp_path / "map.csv", "--want", "dog=2")[2]
    assert "no client has class 1\n  -> some of its classes: cat, dog" in run(tmp_path / "map.csv", "--want", "1=2")[2]
    (tmp_path / "map").write_bytes(pickle.dumps({"a": 7, "b": 7, "c": 9}))
    assert json.loads(run(tmp_path / "map", "--deviation", "0.5", "--json")[1]) == {"clients": 2, "of": 2}
    assert "names no classes" in run(tmp_path / "map", "--want", "cat=1")[2]


@pytest.mark.parametrize(
    ("text", "words", "message"),
    [
        ("client_id,label_name,samples\n1,cat,3\n1,dog,many\n", ["--want", "cat=1"], "counts.csv:3: samples is 'many'"),
        ("client_id,label_name,samples\n1,cat\n", ["--want", "cat=1"], "counts.csv:2: has 2 columns"),
        ("client_id,label_name,samples\n", ["--want", "cat=1"], "counts.csv: has no rows of data"),
        ("client_id,label_name,samples\n1,cat,3\n", ["--want", "cat"], "--want is 'cat'"),
        ("client_id,label_name,samples\n1,cat,3\n", [], "--deviation or --want"),
    ],
)
def test_the_verb_names_what_is_wrong(tmp_path: Path, text: str, words: list[str], message: str) -> None:
    (tmp_path / "counts.csv").write_text(text)
    assert message in run(tmp_path / "counts.csv", *words)[2]
