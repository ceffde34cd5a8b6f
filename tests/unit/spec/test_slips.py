"""Values as people write them who do not know YAML: each is refused with what was probably meant."""

from pathlib import Path

import pytest

from kuiper.config.load import load
from kuiper.spec import schema
from kuiper.spec.schema import InvalidSpec, Key
from kuiper.spec.source import parse

FLOAT, INT, COUNTS = Key("float", low=0), Key("int", low=1), Key("list", items="int")


SEED = schema.VALUES["seed"]
SEEDS = Key("list", items="int", low=0)


@pytest.mark.parametrize(("key", "value", "says"), [
    (FLOAT, "0,05", "0.05"),
    (FLOAT, "0.1", "0.1"), (FLOAT, "\u201c0.1\u201d", "0.1"), (FLOAT, "0.1\u00a0", "0.1"),
    (schema.VALUES["validation"], "0,1", "0.1"),
    (INT, "1_000", "1000"), (INT, "1,000", "1000"), (INT, 1000.0, "1000"), (INT, "4", "4"),
    (schema.VALUES["pool"], "no", "null"),
    (SEED, "1-3", "[1, 2, 3]"), (SEED, "1..3", "[1, 2, 3]"), (SEED, "1,2,3", "[1, 2, 3]"), (SEED, "(4 5)", "[4, 5]"),
    (SEED, "range(1, 4)", "[1, 2, 3]"), (SEED, "7", "7"), (COUNTS, "0-2", "[0, 1, 2]"), (COUNTS, ["0..1", 3], "[0, 1, 3]"),
    (COUNTS, "0,1", "[0, 1]"), (COUNTS, 3, "[3]"),
    (Key("list"), "localhost:2", "['localhost:2']"), (Key("list"), "node1, node2:4", "[node1, 'node2:4']"),
    (Key("list"), "fd00::2 localhost:02", "['fd00::2', 'localhost:02']"),
    (schema.SPEC["job_name"], 2024, "'2024'"), (schema.SPEC["job_name"], True, "'true'"), (schema.SPEC["job_name"], "my job", "my-job"),
    (schema.VALUES["ports"], 29600, "29600-29600"), (schema.VALUES["ports"], "29600:29650", "29600-29650"),
    (schema.VALUES["quorum"], "n - f", "n-f"), (schema.VALUES["on_nan"], "Drop", "drop"),
])  # fmt: skip
def test_what_was_meant_is_said_and_would_do(key: Key, value: object, says: str) -> None:
    wrong = schema.check(key, value)[1]
    assert wrong.endswith(f"; did you mean {says}?"), wrong
    assert not schema.check(SEEDS if key is SEED and says[0] == "[" else key, parse(says, "x").data)[1]


@pytest.mark.parametrize(("key", "value"), [
    (SEED, "3-1"), (SEED, "1-100000"), (SEED, "a-c"), (SEED, {"a": 1}), (INT, "1-3"), (INT, "ten"), (INT, -1), (INT, 1.5), (INT, 1.0), (FLOAT, "nan"), (FLOAT, "x,y"), (FLOAT, "1/0"), (INT, "9" * 5000),
    (schema.LIMITS["duration"], "soon"), (schema.LIMITS["duration"], "1:30"), (Key("bool"), "off"), (COUNTS, "a b"), (schema.VALUES["seed"], "-"), (INT, ""), (FLOAT, True),
    (Key("list"), "[a"), (Key("list"), "localhost:0"), (Key("list"), "localhost:two"), (Key("list"), "a, b:0"), (schema.VALUES["validation"], 0.999), (schema.VALUES["validation"], 1.0),
])  # fmt: skip
def test_nothing_is_made_up(key: Key, value: object) -> None:
    wrong = schema.check(key, value)[1]
    assert wrong and "did you mean" not in wrong


@pytest.mark.parametrize(("key", "says"), [
    (schema.LIMITS["duration"], "a time above 0 and below 30 years, such as 30s, 5m, 2h or 1d (a number alone: seconds), or empty"),
    (schema.LIMITS["grace"], "a time of at least 0 and below 30 years, such as 30s"),
    (schema.VALUES["silence"], "a time from 3 to 3600 seconds, such as 30s"),
    (Key("seconds"), "a time below 30 years, such as 30s"),
    (schema.VALUES["seed"], "a whole number from 0 to "), (schema.VALUES["epochs"], "a number above 0, or empty"),
])  # fmt: skip
def test_bounds_in_words(key: Key, says: str) -> None:
    assert schema.expects(key).startswith(says)


@pytest.mark.parametrize(("line", "at", "says"), [
    ("optimizer: {sgd: {lr: 0,05}}", 2, "write 0.05"), ("seed: {1, 2}", 2, "[1, 2]"),
    ("limits: {grace: 5s, duration: 1,5h}", 2, "write 1.5h"),
    ("seed:1", 2, "a key, a colon, a space"), ("batch_size=32", 2, "a key, a colon, a space"),
    ("seed:\u00a05", 2, "U+00A0"), ("\u200bseed: 1", 2, "U+200B"), ("name: a\u202fb", 2, "U+202F"),
    ("path: \u201clogs\u201d", 2, "quotation mark \u201c"),
    ("steps: @5", 2, "needs quotes"), ("steps: %5", 2, "needs quotes"), ("seed: *x", 2, "needs quotes"),
    ("\tseed: 1", 2, "indent with spaces"), ("first: 2", 2, "set twice"),
])  # fmt: skip
def test_slips_of_syntax(line: str, at: int, says: str) -> None:
    try:
        problems = parse(f"first: 1\r\n{line}\r\n", "conf.yml").problems
    except InvalidSpec as error:
        problems = error.problems
    assert len(problems) == 1 and problems[0].location == f"conf.yml:{at}" and says in str(problems[0]), problems


def test_quotes_and_flow_lists_are_left_alone(tmp_path: Path) -> None:
    text = 'a: "\u00a0\u201cx\u201d"\nb: [0,05, 1]\nc: {x: 1, 5h: 2}\nd: {x: 1, y: }\ne: caf\u00e9 \u2603\n'
    document = parse(text, "conf.yml")
    assert not document.problems and document.data["b"] == [0, 5, 1] and document.data["a"][0] == "\u00a0"
    path = tmp_path / "conf.yml"
    path.write_text("job_name: 2024\nmode: simulate\njob_conf: {}\n")
    with pytest.raises(InvalidSpec, match="did you mean '2024'"):
        load(path)
