"""YAML that kuiper itself wrote or ships, without lines and columns: what users write is read by spec.source."""

from __future__ import annotations

from functools import lru_cache
from typing import Any

import yaml

_BASE: Any = getattr(yaml, "CSafeLoader", yaml.SafeLoader)  # ten times as fast, where PyYAML was built with it


class _Loader(_BASE):
    """The safe loader, with shortcuts for the scalars that the configurations of many runs repeat."""

    resolve = staticmethod(lru_cache(maxsize=4096)(yaml.resolver.Resolver().resolve))

    def construct_object(self, node: yaml.Node, deep: bool = False) -> Any:
        if type(node) is yaml.ScalarNode:
            return _scalar(node.tag, node.value)
        return super().construct_object(node, deep)


@lru_cache(maxsize=4096)
def _scalar(tag: str, text: str) -> Any:
    return yaml.constructor.SafeConstructor().construct_document(yaml.ScalarNode(tag, text))


def parse(text: str | bytes) -> Any:
    """Return the content of a YAML document.

    Raises:
        yaml.YAMLError: it is none.
    """
    return yaml.load(text, _Loader)
