"""The `labels` of a spec: the names under which keys and values appear in tables and figures."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from kuiper._base.score.names import BUILT_IN

FILE = "display_names.json"
"""Holds {"labels": {...}} of the latest submit, in the folder of a job or study."""
FLAGS = "script.flags."
METHOD = "method"
"""The axis of named methods. Its values are shown as they are written."""
ABSENT = "–"
"""The value of a script on an axis that only training has, and the other way round."""
_WORDS = {
    "lr": "learning rate", "num_byzantine": "number of Byzantine nodes", "num_workers": "number of nodes",
}  # fmt: skip
_FUNCTIONS = (
    "train_step", "local_update", "server_update", "server_message", "peer_update", "evaluate", "personal_model",
)  # fmt: skip
_UNSET = {"primary_metric": "default", **dict.fromkeys(_FUNCTIONS, "built-in")}
"""The word for an unset key that leaves something in its place, so that "no" would be wrong."""


@dataclass(frozen=True)
class DisplayNames:
    """Names for display only. Runs are still selected and grouped by their keys and values.

    Attributes:
        labels: the text for each `key` or `key=value`.
        spelled: the text for a key and value without a label, such as `alie (z = 1.5)` for `alie.1.5`.
    """

    labels: Mapping[str, str] = field(default_factory=dict)
    spelled: Mapping[tuple[str, str], str] = field(default_factory=dict)

    def key(self, key: str) -> str:
        """Return the label of a key, or else the key."""
        return self._find(key, None) or key

    def words(self, key: str) -> str:
        """Return the label of a key, or else the key in the words of a sentence: `learning rate` for `optimizer.lr`."""
        if key.startswith(FLAGS):  # A script's num_workers, for example, need not be a number of nodes.
            return self._find(key, None) or (_WORDS["lr"] if key == f"{FLAGS}lr" else key.removeprefix(FLAGS))
        group, _, name = key.partition(".")
        name = name.rpartition(".")[2]
        plain = _WORDS.get(name, name) if group in ("optimizer", "algorithm") and name else _WORDS.get(key)
        return self._find(key, None) or (plain or f"{group} {_WORDS.get(name, name)}").replace("_", " ").strip()

    def value(self, key: str, value: str) -> str:
        """Return the label of a key's value, or else the value."""
        return self._find(key, value) or self.spelled.get((key, value), value)

    def setting(self, key: str, value: str, short_key: str = "") -> str:
        """Return a value with as much of its key as a reader needs: `B=10`, `non-IID` or `no attack`.

        Args:
            short_key: replaces a key that has no label.
        """
        name, text = self._find(key, None) or short_key or key.removeprefix(FLAGS), self.value(key, value)
        if key == METHOD:
            return text
        if text == "none":
            return f"{_UNSET.get(key, 'no')} {name}"
        return text if text[:1].isalpha() and text not in ("true", "false") else f"{name}={text}"

    def needed(self, keys: Sequence[str], cell: Mapping[str, str], cells: Collection[Mapping[str, str]]) -> list[str]:
        """Return the keys that name one of the cells.

        Keys with one value are left out, and so are unlabelled ones that a labelled value determines.
        """
        varying = [key for key in keys if len({one.get(key) for one in cells}) > 1]
        keys = [key for key in varying or keys if cell.get(key) != ABSENT]
        labelled = [key for key in keys if self._find(key, cell.get(key, ""))]

        def is_implied(key: str) -> bool:
            return any(
                len({(one.get(by), one.get(key)) for one in cells}) == len({one.get(by) for one in cells})
                for by in labelled
            )

        return [key for key in keys if key in labelled or self._find(key, None) or not is_implied(key)]

    def _find(self, key: str, value: str | None) -> str:
        for entry, text in self.labels.items():
            own_key, equals, own_value = entry.partition("=")
            if same_key(own_key, key) and (not equals if value is None else same_value(own_value, value)):
                return text
        return ""


def with_samples(name: str, label: str, is_printed: bool) -> str:
    """Return the label of an evaluation's metric as `test accuracy`. A script's own names may be of any samples."""
    return label if is_printed and name not in BUILT_IN else f"test {label}"


def dotted_keys(value: Mapping[str, Any], prefix: str = "") -> dict[str, Any]:
    """Return nested mappings as one mapping with dotted keys."""
    found: dict[str, Any] = {}
    for key, each in value.items():
        found |= dotted_keys(each, f"{prefix}{key}.") if isinstance(each, Mapping) else {f"{prefix}{key}": each}
    return found


def same_key(first: str, second: str) -> bool:
    """Return True for equal keys, of which one may name its choice: `optimizer.sgd.lr` and `optimizer.lr`."""
    short, long = sorted((first.split("."), second.split(".")), key=len)
    return short == long or (len(long) == 3 and short == long[::2])


def names_value(label: str, value: str) -> bool:
    """Return True if the value in a label is a value of an axis, or its choice: `alie` of `alie.1.5`."""
    return same_value(label, value) or (label[:1].isalpha() and value.startswith(f"{label}."))


def same_value(first: str, second: str) -> bool:
    """Return True for equal texts, and for two spellings of a number, such as `1e-3` and `0.001`."""
    try:
        return first == second or float(first) == float(second)
    except ValueError:
        return False
