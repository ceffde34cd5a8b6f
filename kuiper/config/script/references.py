"""References such as `${seed}` and `${script.flags.lr}` in the settings of a script."""

import json
import re
from collections.abc import Mapping, Sequence
from decimal import Decimal
from typing import Any

from kuiper.errors import SpecError
from kuiper.results.display_names import same_value
from kuiper.spec import schema

FLAGS = "script.flags."
REFERENCE = r"\$\{(?![A-Z_][A-Z0-9_]*\})(?:[^{}]|\{[^{}]*\})*\}"
"""A name in capitals, such as `${HOME}`, is an environment variable and no reference."""
_ESCAPED_OR_REFERENCE = re.compile(rf"\\(\$\{{)|{REFERENCE}")


def as_text(value: Any) -> str:
    """Return a value as one word. Lists, true, false and null are written as Hydra reads them."""
    if isinstance(value, list):
        return f"[{','.join(as_text(each) if isinstance(each, float) else json.dumps(each) for each in value)}]"
    if type(value) is float and -1e-4 < value < 0:  # argparse would take -1e-05 for an option.
        return f"{Decimal(str(value)):f}"
    if isinstance(value, str | float):
        return str(value)
    return json.dumps(value, separators=(",", ":"))


class References:
    """Resolves references to the keys of one job.

    Args:
        values: by dotted key.
        secrets: the variables that stay references.
        labels: the job's label on each axis of its study.

    Attributes:
        used: the keys that were asked for directly.
        reached: those, the keys that they refer to, and all that a label which was looked up stands for.
    """

    def __init__(self, values: Mapping[str, Any], secrets: Sequence[str], labels: Mapping[str, str]) -> None:
        self._values, self.secrets, self._labels = values, secrets, labels
        self._open: list[str] = []
        self.used: set[str] = set()
        self.reached: set[str] = set()

    def resolve(self, value: Any) -> Any:
        """Return a value without references. One that is a single reference takes the type of its target.

        Raises:
            SpecError: a reference has no target.
        """
        if isinstance(value, list):
            return [self.resolve(item) for item in value]
        if isinstance(value, dict):
            return self.resolve(self._spelling(*next(iter(value.items()))))
        if not isinstance(value, str):
            return value
        if re.fullmatch(REFERENCE, value):
            return self._target(value[2:-1].strip())
        return _ESCAPED_OR_REFERENCE.sub(lambda found: found[1] or as_text(self.resolve(found[0])), value)

    def _spelling(self, key: str, by_label: Mapping[Any, Any]) -> Any:
        """Look up the job's label on an axis, or else the value of a key, in `{KEY: {LABEL: SPELLING}}`."""
        label = self._labels.get(key) or as_text(self._target(key))
        self.reached |= {name for name in self._values if key in self._labels and f"{name}.".startswith(f"{key}.")}
        for written, spelling in by_label.items():
            if same_value(as_text(written), label):
                return spelling
        raise SpecError(f"has no value for {key}={label}", f"add `{label}: VALUE`, with null for no flag")

    def _target(self, key: str) -> Any:
        if key in self._open:
            raise SpecError(f"refers to ${{{key}}}, which refers to itself", "write the value itself")
        if not self._open:
            self.used.add(key)
        self._open.append(key)
        self.reached.add(key)
        try:
            if key in self._values:
                return self.resolve(self._values[key])
            if ":" in key:
                return _by_resolver(self.resolve(key), self.secrets)
        finally:
            self._open.pop()
        remedy = f"write its value in the spec, as defaults are not passed; {schema.nearest(key, self._values)}"
        raise SpecError(f"refers to ${{{key}}}, which is not set", remedy)


def _by_resolver(call: str, secrets: Sequence[str]) -> Any:
    """Evaluate a reference such as `oc.env:HOME` with OmegaConf."""
    from kuiper.config import tree  # imports Hydra

    values: dict[str, Any] = {}
    if reason := tree.assign(values, ["value"], f"${{{call}}}") or tree.resolve(values, secrets).get("value"):
        raise SpecError(reason, "write the value itself")
    return values["value"]
