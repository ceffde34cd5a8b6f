"""Reader of the `labels:` block."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import yaml

from kuiper.results.display_names import DisplayNames, names_value, same_key
from kuiper.spec import schema
from kuiper.spec.launcher_block import Reader
from kuiper.spec.study import Study

BLOCK = "labels"
EXTRA_AXES = ("mode", "fork", "hosts", "inputs", "code", "variant")
"""Axes of a comparison that are no keys of job_conf."""


def read(reader: Reader, block: Mapping[Any, Any], study: Study | None, job_conf: Mapping[str, Any]) -> dict[str, str]:
    """Return the text for each `key` or `key=value`, and report those that are wrong or match nothing in the study."""
    axes = study.labels() if study else {}
    known = dict.fromkeys([*axes, *job_conf, *schema.VALUES, *schema.GROUPS, *EXTRA_AXES])
    labels = {}
    for entry, text in block.items():
        key, equals, value = (part.strip() for part in str(entry).partition("="))
        if isinstance(text, bool) or not isinstance(text, str | int | float) or not str(text).strip():
            remedy = "write `batch_size: B` for a key and `partition=iid: IID` for a value; quote the text if needed"
            reader.problem((BLOCK, entry), f"is {schema.shown(text)}, and must be a text", remedy)
        elif not str(text).isprintable():
            reader.problem((BLOCK, entry), f"is {text!r}, which has a control character", "write one line of text")
        elif key.partition(".")[0] not in {name.partition(".")[0] for name in known}:
            reader.problem(
                (BLOCK, entry),
                "names no key of job_conf",
                schema.nearest(key, axes or known, page="" if axes else "docs/spec.md#job_conf"),
            )
        else:
            labels[f"{key}{equals}{value}"] = text if isinstance(text, str) else _as_typed(reader, entry, text)
            values = next((each for axis, each in axes.items() if same_key(axis, key)), None)
            if study and (values is None or (equals and not any(names_value(value, one) for one in values))):
                has = f"{key} has the values {', '.join(values)}" if values else f"its keys are {', '.join(axes)}"
                reader.notes.append(f"warning: the label of {entry} matches nothing in this study: {has}")
    names = DisplayNames(labels)
    for axis, values in axes.items():
        shown = [names.value(axis, value) for value in dict.fromkeys(values)]
        if repeated := next((text for text in shown if shown.count(text) > 1), None):
            reader.problem((BLOCK,), f"gives two values of {axis} the name {repeated!r}", "give each its own label")
    return labels


def _as_typed(reader: Reader, entry: str, number: float) -> str:
    """Return a label that YAML read as a number in the spec's own spelling, such as 1e-3 or 0.10."""
    with suppress(yaml.YAMLError, KeyError, TypeError, ValueError):  # It comes from an override or another file.
        typed: str = yaml.load(reader.document.text, yaml.BaseLoader)[BLOCK][entry]
        if float(typed) == number:
            return typed
    if isinstance(number, float):
        reader.notes.append(f"the label of {entry} is shown as {number}; quote it to keep another spelling")
    return str(number)
