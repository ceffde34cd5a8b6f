"""The files of a stored run, read only as far as a question needs them.

`list` and `status` look for corrections in every run, so config.yaml is searched as text before it is parsed.
"""

import json
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Any

from kuiper._base.versions import release
from kuiper.results.corrections.rules import RULES, Release, derived_rules, rules_of


class StoredRun:
    """A run directory, whose files may be missing or damaged.

    Args:
        config: its resolved configuration, if the caller has read it.
    """

    def __init__(self, folder: Path, config: Mapping[str, Any] | None = None) -> None:
        self.folder, self._given = folder, config

    def text(self, name: str) -> str:
        """Return the text of one of its files; "" if it cannot be read."""
        return _text(self.folder / name)

    @cached_property
    def _config_text(self) -> str:
        return self.text("config.yaml") if self._given is None else str(self._given)

    def mentions(self, word: str) -> bool:
        """Return True if a word occurs in its configuration. This is much cheaper than reading `conf`."""
        return word in self._config_text

    @cached_property
    def config(self) -> Mapping[str, Any]:
        """Its resolved configuration, with empty sections if that is damaged."""
        if self._given is not None:
            return self._given
        import yaml

        from kuiper.files.yaml_text import parse

        with suppress(yaml.YAMLError):
            config = parse(self._config_text)
            if isinstance(config, dict) and all(isinstance(config.get(name), dict) for name in ("job", "conf")):
                return config
        return {"job": {}, "conf": {}}

    @property
    def conf(self) -> Mapping[str, Any]:
        """Its resolved job_conf."""
        conf: Mapping[str, Any] = self.config["conf"]
        return conf

    def choice(self, key: str) -> Mapping[str, Any]:
        """Return the parameters and metadata of a choice, such as `algorithm`; {} if it has none."""
        value = self.conf.get(key) if self._given is not None or self.mentions(key) else None
        return value if isinstance(value, Mapping) else {}

    def declares(self, flag: str) -> bool:
        """Return True if one of its choices sets this metadata, such as `_even_`."""
        return self.mentions(flag) and any(self.choice(key).get(flag) for key in self.conf)

    @cached_property
    def rules(self) -> Release:
        """The newest release whose corrections it has."""
        if self._given is not None:
            recorded, is_marked = rules_of(self._given), RULES in self._given.get("job", {})
        else:
            entries = dict(re.findall(r"(?m)^  (\w+): (.*)", self._config_text.partition("\nconf:")[0]))
            is_marked = RULES in entries
            recorded = release(entries[RULES]) if is_marked else derived_rules(entries)
        return recorded if is_marked or not self.version else min(recorded, release(self.version))

    @cached_property
    def version(self) -> str:
        """The version of kuiper that made it, or "". Until a remote run is fetched, only its code has that."""
        if found := re.search(r'"kuiper": "(.+?)"', self.text("environment.json")):
            return found[1]
        for code in self._code_folders():
            if found := re.search(r'__version__ = "(.+?)"', _text(code / "kuiper" / "__init__.py")):
                return found[1]
        return ""

    def _code_folders(self) -> list[Path]:
        """Return the places where the copy of its code may be."""
        digest = re.search(r'"digest": "(\w+)"', self.text("code.json"))
        return [folder / ".code" / digest[1] for folder in self.folder.parents] if digest else []

    def own_sources(self) -> list[str]:
        """Return the texts of the user's Python files in the copy of its code; [] if there is none."""
        parts = (part for code in self._code_folders() for part in code.glob("*") if part.name != "kuiper")
        return [_text(path) for part in parts for path in part.rglob("*.py")]

    def used_sources(self) -> list[str]:
        """Return those of `own_sources` that its first process has imported, or all if that is not on record."""
        with suppress(ValueError, KeyError):
            names = [name for name in json.loads(self.text("ps/used.json"))["snapshot"] if name.endswith(".py")]
            return [_text(code / name) for code in self._code_folders() for name in names]
        return self.own_sources()

    def own_source(self, module: str) -> bytes:
        """Return the text of a module beside its spec; b"" if it is lost. The copy of its code moves with a run."""
        folders = [code / "spec" for code in self._code_folders()]
        for folder in (*folders, self.config["job"].get("spec_folder", self.folder)):
            with suppress(OSError):
                return Path(folder, module.replace(".", "/") + ".py").read_bytes()
        return b""

    def events(self, kind: str) -> Iterator[dict[str, Any]]:
        """Yield the events of one kind in its record, up to the first damaged one."""
        wanted = f'"{kind}"'.encode()
        with suppress(OSError, ValueError), open(self.folder / "ps" / "metrics.jsonl", "rb") as file:
            events = (json.loads(line) for line in file if wanted in line)
            yield from (event for event in events if event.get("event") == kind)


def _text(path: Path) -> str:
    try:
        return path.read_text(errors="replace")
    except OSError:
        return ""
