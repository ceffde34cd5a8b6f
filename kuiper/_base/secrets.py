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
    return [name for name in REFERENCE.findall(text) if (name in listed or is_secret(name)) and name in os.environ]


def with_escaped_secrets(value: Any, listed: Collection[str]) -> Any:
    """Return settings in which OmegaConf resolves each reference to a secret to the text `${oc.env:NAME}`."""
    return with_replaced_references(
        value, lambda found: f"\\${{oc.env:{found[1]}}}" if secret_variables(found[0], listed) else found[0]
    )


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


def with_replaced_references(value: Any, replacement: Callable[[re.Match[str]], str]) -> Any:
    """Replace each `${oc.env:...}` in nested settings."""
    if isinstance(value, dict):
        return {key: with_replaced_references(each, replacement) for key, each in value.items()}
    if isinstance(value, list):
        return [with_replaced_references(each, replacement) for each in value]
    return REFERENCE.sub(replacement, value) if isinstance(value, str) and "${" in value else value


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
    return _PASSWORD_IN_URL.sub(rf"\1{MASK}", _ASSIGNMENT.sub(rf"\1{MASK}", value))
