"""Class labels and categorical features: their names, their order, and the spellings that mean the same value."""

import re
from collections.abc import Sequence

import numpy as np

from kuiper.data.table.options import Options
from kuiper.data.table.store import Store
from kuiper.errors import SpecError
from kuiper.files import numerals
from kuiper.files.cells import BOOLEANS, MISSING, has_padded_twins, is_text, label, warn_of_similar
from kuiper.files.messages import warn

_NUMBER = re.compile(r"[+-]?\d+([.,]\d*)?([eE][+-]?\d+)?", re.ASCII)
_LEADING_ZERO = re.compile(r"[+-]?0\d")
_SPREADSHEET_ERRORS = ("#DIV/0!", "#NAME?", "#NULL!", "#NUM!", "#REF!", "#VALUE!")


def in_order(values: Sequence[str]) -> list[str]:
    """Sort identifiers: by value if all are integers, so that 10 follows 9."""
    try:
        return sorted(sorted(values), key=int)
    except ValueError:
        return sorted(values)


def distinct(values: Sequence[str]) -> list[str]:
    """Return the sorted names of a column's values. In a column of whole numbers, +1 and 1.00 are named 1."""
    if "" in values:
        return ["", *distinct([value for value in values if value])]
    meanings = list(map(_meaning, values))
    whole = [str(int(one)) for one in meanings if isinstance(one, float) and one.is_integer()]
    if len(whole) == len(values) and not any(map(_LEADING_ZERO.match, values)):
        return in_order(list(set(whole)))
    if all(one in BOOLEANS for one in meanings):
        return sorted({value.lower(): value for value in sorted(values)}.values(), key=str.lower)
    return in_order(values)


def codes(store: Store, role: str, names: Sequence[str]) -> np.ndarray:
    """Return (N,) int64, the position in `names` of each row's value; -1 where it is not among them."""
    values = store.values(role)
    return _positions(values, names, ignores_zeros=role == "label")[store.numbered(role, values)]


def spellings(names: Sequence[str]) -> dict[float | str, list[str]]:
    """Return the names by the number or boolean that each can be read as. Other names stand for themselves."""
    found: dict[float | str, list[str]] = {}
    for name in names:
        found.setdefault(_meaning(name), []).append(name)
    return found


def class_names(train: Store, test: Store, options: Options, saved: Sequence[str]) -> list[str]:
    """Return the listed classes, or the `saved` ones if they cover the labels, or else those of the training set.

    Raises:
        SpecError: a label is missing, fractional or unknown, or there is only one class.
    """
    values = train.values("label")
    names = [label(str(name)) for name in options.classes]
    if len(set(names)) < len(names):
        raise SpecError(f"{names} names a class twice", "list each class once", key="dataset.classes")
    if not names:
        names = list(saved) if (_positions(values, saved) >= 0).all() else _training_classes(train, options.label)
    for part, store in (("train", train), ("test", test)):
        if len(unknown := np.flatnonzero(_positions(store.values("label"), names) < 0)):
            value = store.values("label")[unknown[0]]
            raise SpecError(
                f"data row {_first_row(store, value)} has the class {value!r}, which is not in "
                + ("`classes`" if options.classes else "the training set"),
                "correct the label, or list all classes under `classes`",
                key=f"dataset.{part}",
            )
    if len(names) < 2:
        raise SpecError(
            f"{options.label} has only the class {names[0]!r}", "check the column's name", key="dataset.label"
        )
    warn_of_similar(names, "dataset.label", options.label)
    return names


def _training_classes(train: Store, column: str) -> list[str]:
    values = train.values("label")
    missing = [value for value in values if value in MISSING or value in _SPREADSHEET_ERRORS]
    if missing and len(missing) < len(values) and not any(map(is_text, values)):
        raise SpecError(
            f"data row {_first_row(train, missing[0])} has the label {missing[0]!r}, which marks a "
            "missing value among numeric labels",
            "remove such rows, or list all classes under `classes` if it is one",
            key="dataset.train",
        )
    # None is a common class, as in None, Mild, Severe.
    if markers := [value for value in missing if value != "None"] or _stray_texts(train):
        warn(
            "dataset.train",
            f"data row {_first_row(train, markers[0])} has the label {markers[0]!r}, which counts as a class; "
            "remove such rows if their label is missing, or list all classes under `classes`",
        )
    names = distinct(values)
    for name in names if all(map(numerals.is_number, names)) else ():
        if not (numerals.parse(name, ".") or numerals.parse(name, ",") or 0.0).is_integer():
            raise SpecError(
                f"{column} has the value {name}, which is not a class number",
                "set `task: regression` to predict numbers, or list the values under `classes`",
                key="dataset.label",
            )
    return names


def _stray_texts(train: Store) -> list[str]:
    """Return the texts among mostly numeric labels, if each occurs only once and so is unlikely to be a class."""
    values = train.values("label")
    texts = [value for value in values if is_text(value)]
    is_minority = 0 < len(texts) < len(values) - len(texts)
    return texts if is_minority and (train.numbered("label", texts) >= 0).sum() == len(texts) else []


def _first_row(store: Store, value: str) -> int:
    return int(store.numbered("label", [value]).argmax()) + 1


def _positions(values: Sequence[str], names: Sequence[str], ignores_zeros: bool = True) -> np.ndarray:
    """Find each value among the names: as it is spelled, or else as a number or a boolean.

    Args:
        ignores_zeros: let 07 match 7, unless the values or the names have both. YAML reads `classes: [07]` as 7.
    """
    keeps_zeros = not ignores_zeros or has_padded_twins(values) or has_padded_twins(names)

    def meaning(value: str) -> float | str:
        return value if keeps_zeros and _LEADING_ZERO.match(value) else _meaning(value)

    known = {key: at for keys in (map(meaning, names), names) for at, key in enumerate(keys)}
    return np.array([known.get(value, known.get(meaning(value), -1)) for value in values], np.int64)


def _meaning(value: str) -> float | str:
    if _NUMBER.fullmatch(value):
        number = numerals.parse(value, ".") or numerals.parse(value, ",") or 0.0
        return number if abs(number) < 2**53 else value
    return value.lower() if value.lower() in BOOLEANS else value
