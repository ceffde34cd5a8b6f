"""YAML that kuiper itself wrote or ships, without lines and columns: what users write is read by spec.source."""

from typing import Any

import yaml

_LOADER: Any = getattr(yaml, "CSafeLoader", yaml.SafeLoader)  # ten times as fast, where PyYAML was built with it


def parse(text: str | bytes) -> Any:
    """Return the content of a YAML document.

    Raises:
        yaml.YAMLError: it is none.
    """
    return yaml.load(text, _LOADER)
