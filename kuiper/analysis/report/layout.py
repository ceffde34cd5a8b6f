"""The sentence that tells the tables of a report apart."""

from __future__ import annotations

from collections.abc import Mapping

from kuiper.results.display_names import DisplayNames


def sentence(shared: Mapping[str, str], names: DisplayNames) -> str:
    """Return the values that some runs share as a sentence before a caption: `partition: iid. `."""
    return (
        ", ".join(f"{names.key(axis)}: {names.value(axis, value)}" for axis, value in shared.items()) + ". "
        if shared
        else ""
    )
