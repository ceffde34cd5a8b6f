"""The declaration of a spec key: its type, default, description, bounds and role in a run's identity.

A key is a dataclass field whose value is a call of `declare`. `keys_of` turns such fields into plain `Key` records,
which validation, composition, the reference in docs/spec.md and the identity of runs all read.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, fields, is_dataclass
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin, get_type_hints

Seconds = Annotated[float, "seconds"]
"""A time. A spec may write it with a unit, such as 5m."""
Bytes = Annotated[float, "bytes"]
"""A size. A spec may write it with a unit, such as 2GB."""
Choice = Annotated[Any, "choice"]
"""A name, or {name: {parameter: value}}."""

IDENTIFIER = r"[A-Za-z_][A-Za-z0-9_]*"
WORD = r"[^\s\x00-\x1f]+"
PATH = r"(?:[^\x00-\x1f\x7f$]|\$(?:HOME|USER)\b|\$\{(?:HOME|USER)\}|\$(?![A-Za-z_{]))+"
A_PATH = "text without control characters; of variables, only $HOME and $USER"
_SCALARS = {int: "int", float: "float", bool: "bool", str: "text"}


@dataclass(frozen=True)
class Key:
    """The declaration of one key, as data.

    Attributes:
        kind: int, float, bool, text, list, mapping, seconds, bytes, choice (of a group), or any (a scalar).
        doc: a description in one line, for the reference and for error messages.
        default: the default as a spec would write it.
        low, high: inclusive bounds. They apply to each item of a list.
        above: exclusive lower bound.
        choices: the only texts allowed.
        also: other libraries' names for the choices, normalised by `registry.plain`, mapped to ours.
        literals: texts allowed in addition to values of `kind`.
        null: True if the value may be empty.
        items: the kind of a list's items; "" if its reader checks them.
        pattern, shape: a regular expression that a text must match, and its meaning in words.
        required: True if a spec must set the key.
        several: True if a list of values runs one job per value.
        identity: False if the key cannot change a result, so that runs which differ only in it are interchangeable.
        families: those of the algorithms that use a key of job_conf, see `registry.family`; empty for all.
        keys: the keys of a mapping; empty if its reader checks them.
        block: the dataclass that holds the values of `keys`; None for a dict.
        inline_items: True if an item of a list may also be a mapping with a `_target_`.
    """

    kind: str
    doc: str = ""
    default: Any = None
    low: float | None = None
    high: float | None = None
    above: float | None = None
    choices: tuple[str, ...] = ()
    also: Mapping[str, str] = field(default_factory=dict)
    literals: tuple[str, ...] = ()
    null: bool = False
    items: str = ""
    pattern: str = ""
    shape: str = ""
    required: bool = False
    several: bool = False
    identity: bool = True
    keys: dict[str, Key] = field(default_factory=dict)
    block: type | None = None
    inline_items: bool = False
    families: tuple[Literal["synchronous", "federated", "gossip"], ...] = ()


def declare(doc: str, **attributes: Any) -> Any:
    """Declare a dataclass field as a spec key. `attributes` are those of `Key`.

    The field's annotation gives `kind`, `null` (`| None`), `choices` (`Literal`), `items` (`list[int]`), and `keys`
    (a dataclass with declared fields). `attributes` override them.
    """
    return field(metadata={Key: {"doc": doc, **attributes}})


def keys_of(cls: type) -> dict[str, Key]:
    """Return the keys that a dataclass declares, in the order of its fields."""
    declared = {each.name: each.metadata[Key] for each in fields(cls) if Key in each.metadata}
    hints = get_type_hints(cls, include_extras=True) if declared else {}
    return {name: Key(**_implied_by(hints[name]) | attributes) for name, attributes in declared.items()}


def _implied_by(hint: Any) -> dict[str, Any]:
    """Return the attributes of `Key` that an annotation implies. In a union, the first member decides."""
    origin, arguments = get_origin(hint), get_args(hint)
    if origin in (Union, UnionType):
        return _implied_by(arguments[0]) | {"null": NoneType in arguments}
    if origin is Annotated:
        return {"kind": arguments[1]}
    if origin is Literal:
        return {"kind": "text", "choices": arguments}
    if origin in (list, tuple):
        item = _implied_by(arguments[0])
        items = "" if item["kind"] == "mapping" else item["kind"]
        return {"kind": "list", "items": items, "choices": item.get("choices", ())}
    if isinstance(hint, type) and is_dataclass(hint):
        return {"kind": "mapping", "keys": keys_of(hint), "block": hint}
    return {"kind": "mapping" if origin is dict else _SCALARS[hint]}
