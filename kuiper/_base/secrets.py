"""Keep secrets out of records: a variable stays a reference, and a literal is masked wherever a spec is shown."""

import os
import re
from collections.abc import Callable, Collection
from typing import Any

from kuiper.errors import SpecError

MASK = "***"
SHOWN_KEYS = "job_name", "mode", "allow", "data", "ignore", "labels", "study", "job_conf"
"""The top-level keys of a spec that others may see."""
REFERENCE = re.compile(r"(?<!\\)\$\{oc\.env:\s*(\w+)\s*(?:,[^{}]*)?\}")
VARIABLE = re.compile(r"""\$\{\s*oc\.env\s*:\s*\\?["']?(\w*)""")
"""The beginning of a reference in any spelling that OmegaConf accepts, also within a `repr`."""
RESOLVER = "kuiper.secret"
"""Replaces `oc.env` for a secret, and returns its own call. So even `oc.decode` around it reads no value."""

_UNESCAPED = re.compile(rf"(?<!\\){VARIABLE.pattern}")
_OF_TOKENIZERS = "pad", "bos", "eos", "cls", "sep", "unk", "mask", "start", "end", "stop", "class", "special", "per"
_TOKEN = "".join(f"(?<!{word}[_-])" for word in _OF_TOKENIZERS) + "token"
_NAME = rf"[\w.-]*(?:{_TOKEN}|secret|passw(?:or)?d|(?:api|access|secret|private|wandb|openai)[_-]?key)"
_NO_SECRET = r"""["']?(?:[${]|(?:[\d.]{0,7}|true|false|none|null)["']?(?:\s|$))"""
_SECRET_NAME, _HARMLESS = re.compile(_NAME, re.IGNORECASE), re.compile(_NO_SECRET, re.IGNORECASE)
_ASSIGNMENT = re.compile(
    rf"""(?<![\w.-])({_NAME}=|-{_NAME}\s+(?!-))(?!{_NO_SECRET})("[^"]*"|'[^']*'|[^\s"']+)""", re.IGNORECASE
)
_PASSWORD_IN_URL = re.compile(r"(://[^\s/:@]*:)[^\s/@$]+(?=@)")


def is_secret(name: str) -> bool:
    """Return True if the name of a variable or a flag says that it holds a secret, as `HF_TOKEN` does."""
    return bool(_SECRET_NAME.fullmatch(name))


def secret_variables(text: str, listed: Collection[str] = ()) -> list[str]:
    """Return the secret variables that a text reads with `${oc.env:...}`, as far as they are set."""
    return [name for name in _UNESCAPED.findall(text) if (name in listed or is_secret(name)) and name in os.environ]


def with_hidden_secrets(value: Any, listed: Collection[str]) -> Any:
    """Return settings in which each reference to a secret calls `RESOLVER`."""

    def hide(found: re.Match[str]) -> str:
        return found[0].replace("oc.env", RESOLVER) if secret_variables(found[0], listed) else found[0]

    return with_replaced_references(value, hide, _UNESCAPED)


def with_secret_references(value: Any) -> Any:
    """Return resolved settings with the text `${oc.env:NAME}` for each result of `RESOLVER`."""
    return with_replaced_references(value, lambda _: "${oc.env:", re.compile(re.escape(f"${{{RESOLVER}:")))


def with_secret_values(value: Any) -> Any:
    """Return resolved settings with the values of their secrets.

    Raises:
        SpecError: one is not in the environment.
    """

    def value_of(found: re.Match[str]) -> str:
        if is_secret(found[1]) and found[1] not in os.environ:
            raise SpecError(f"the secret {found[1]} is not in the environment", "export it, and list it in `secrets`")
        return os.environ.get(found[1], found[0])

    return with_replaced_references(value, value_of)


def with_replaced_references(
    value: Any, replacement: Callable[[re.Match[str]], str], pattern: re.Pattern[str] = REFERENCE
) -> Any:
    """Replace each `${oc.env:...}` in nested settings."""
    if isinstance(value, dict):
        return {key: with_replaced_references(each, replacement, pattern) for key, each in value.items()}
    if isinstance(value, list):
        return [with_replaced_references(each, replacement, pattern) for each in value]
    return pattern.sub(replacement, value) if isinstance(value, str) and "${" in value else value


def masked(value: Any, name: str = "") -> Any:
    """Return nested settings without the literals that a secret name has: as a key, in `NAME=...` or as a flag."""
    if isinstance(value, dict):
        return {key: masked(each, str(key)) for key, each in value.items()}
    if isinstance(value, list):
        flags = [each if isinstance(each, str) and each.startswith("-") else name for each in value]
        return [masked(each, before) for before, each in zip([name, *flags], value, strict=False)]
    if not isinstance(value, str):
        return value
    if is_secret(name) and not (_HARMLESS.match(value) or value.startswith("--")):
        return MASK
    value = REFERENCE.sub(_without_secret_default, value)
    return _PASSWORD_IN_URL.sub(rf"\1{MASK}", _ASSIGNMENT.sub(rf"\1{MASK}", value))


def _without_secret_default(found: re.Match[str]) -> str:
    """Return `${oc.env:HF_TOKEN}` for `${oc.env:HF_TOKEN,abc}`."""
    default = found[0][:-1].partition(",")[2].strip()
    return f"${{oc.env:{found[1]}}}" if is_secret(found[1]) and not _HARMLESS.match(default) else found[0]
