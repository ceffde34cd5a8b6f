"""The names that an artifact uses in place of the author's hosts and paths."""

import os
import re
from collections.abc import Mapping
from pathlib import Path, PurePosixPath
from typing import Any

from kuiper import registry
from kuiper._base.secrets import with_replaced_references
from kuiper.agent.inputs import PATH_STARTS
from kuiper.cluster.paths import ARTIFACT
from kuiper.files.user_paths import expanded
from kuiper.results.seed_references import conf_of_all_seeds
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.study import folder_name
from kuiper.spec.weights import staged_name

LOGS = "logs"
INPUTS = "inputs"
"""The folder of the files that were outside the project."""
_START = r"(?:/(?![/\s]|dev/)|~\w*/|\$HOME\b|\$\{HOME\})"
_PATH_IN_TEXT = re.compile(
    rf"""(?<=["']){_START}[^"']+|(?:(?<![^\s=:,\[])|(?<=file://)){_START}(?:\$\{{[^}}]*\}}|\\.|[^\s"',:\]])+"""
)


class Aliases:
    """Assigns aliases in the order in which they are asked for.

    Args:
        project: the folder of the author's spec.

    Attributes:
        paths: the name in the artifact of each absolute path.
    """

    def __init__(self, project: Path) -> None:
        self.project = project
        self.paths: dict[Path, str] = {}
        self._numbers: dict[str, dict[str, int]] = {}
        self._spellings: dict[str, str] = {}

    def numbered(self, kind: str, name: str) -> str:
        """Return an alias such as `host-2`."""
        numbers = self._numbers.setdefault(kind, {})
        return f"{kind}-{numbers.setdefault(name, len(numbers) + 1)}"

    def host(self, name: str) -> str:
        return name if name == LOCAL else self.numbered("host", name)

    def located(self, text: str) -> Path:
        """Return the absolute path that a setting names."""
        return Path(os.path.normpath(self.project / expanded(text)))

    def path(self, text: str) -> str:
        """Return the name of a path. Outside the project only a file's name is kept: a folder's may be the user's."""
        path = self.located(text)
        if path not in self.paths:
            inside = PurePosixPath(os.path.relpath(path, self.project))
            if inside.parts[:1] in (("..",), (LOGS,)):
                is_file = (path.is_file() or "${" in path.name) and path.suffix  # such as fold${seed}.npz
                folder, name = (path.parent, path.name) if is_file else (path, "")
                inside = PurePosixPath(INPUTS, self.numbered("input", str(folder)), name)
            self.paths[path] = str(inside)
        self._spellings[text] = self.paths[path]
        return self.paths[path]

    def conf(self, config: Mapping[str, Any]) -> dict[str, Any]:
        """Return the job_conf of a resolved configuration, with paths below `ARTIFACT`."""
        conf = config["conf"] | {"ports": None}
        if registry.is_script(conf):
            return conf | {"script": self._script(config)}
        if weights := config["job"].get("weights"):
            conf["init_from"] = str(self.located(conf["init_from"]))
            self.paths[Path(conf["init_from"])] = staged_name(weights)
        if str((graph := conf.get("topology", {})).get("path")).startswith("../"):
            conf["topology"] = graph | {"path": str(self.located(graph["path"]))}
        return dict(self.resolved(conf))

    def _script(self, config: Mapping[str, Any]) -> dict[str, Any]:
        """Return the resolved `script`. The seeds of a study share the alias of a path that refers to the seed."""
        script, seed = config["conf"]["script"], str(config["conf"]["seed"])
        flags = dict(script["flags"])
        for name, value in conf_of_all_seeds(config)["script"]["flags"].items():
            if (alias := self.of_script(value)) != value:
                flags[name] = alias.replace("${seed}", seed) if isinstance(alias, str) else self.of_script(flags[name])
        return {**script, "command": self.of_script(script["command"], "command"), "flags": flags}

    def of_script(self, value: Any, key: str = "") -> Any:
        """Replace the absolute paths in a script's settings, also within words, by paths from the spec's folder."""
        if isinstance(value, Mapping):
            return {name: self.of_script(each, str(name)) for name, each in value.items()}
        if isinstance(value, list):
            return [self.of_script(each, key) for each in value]
        if not isinstance(value, str) or key in ("scores", "script.scores"):
            return value
        if not key.endswith("command") and _PATH_IN_TEXT.match(value):  # A flag's value is one word, even with spaces.
            return self._argument(value)
        return _PATH_IN_TEXT.sub(lambda found: self._argument(found[0]), value)

    def _argument(self, text: str) -> str:
        """Return the alias of a path in a command. It keeps the name of a program, and the parts with references."""
        path = self.located(text)
        if path.parent.name == "bin" and (path.name.startswith("python") or not path.is_relative_to(self.project)):
            return self._spellings.setdefault(text, path.name)
        folder, *below = re.split(r"(?=/[^/]*\$\{(?!HOME\}|USER\}))", text, maxsplit=1)
        return self.path(folder) + "".join(below) + "/" * folder.endswith("/") if folder else text

    def resolved(self, value: Any) -> Any:
        """Replace the paths in nested settings by paths below `ARTIFACT`."""
        if isinstance(value, Mapping):
            return {key: self.resolved(each) for key, each in value.items()}
        if isinstance(value, list):
            return [self.resolved(each) for each in value]
        return str(ARTIFACT / self.path(value)) if is_path(value) else value

    def written(self, value: Any, folder: str, key: str = "") -> Any:
        """Return settings as a spec has them, with the aliases of paths below `folder`."""
        if key.partition(".")[0] == "script":
            return self.of_script(value, key)
        if isinstance(value, Mapping):
            return {name: self.written(each, folder, str(name)) for name, each in value.items()}
        if isinstance(value, list):
            return [self.written(each, folder, key) for each in value]
        is_weights = key == "init_from" and isinstance(value, str) and self.located(value) in self.paths
        leaves_project = isinstance(value, str) and value.startswith("../")
        return f"{folder}/{self.path(value)}" if is_path(value) or is_weights or leaves_project else value

    def labels(self, value: Any) -> Any:
        """Replace the paths within nested labels. A study spells out paths whose last parts are equal."""
        if isinstance(value, Mapping):
            return {self.labels(key): self.labels(each) for key, each in value.items()}
        if isinstance(value, list):
            return [self.labels(each) for each in value]
        for text in sorted(self._spellings, key=len, reverse=True) if isinstance(value, str) and "/" in value else ():
            value = value.replace(text, self._spellings[text])
        return value

    def cell(self, name: str, labels: Mapping[str, str]) -> str:
        """Return the name of a study's cell, or of its job."""
        if (clean := self.labels(labels)) == labels:
            return name
        study, slash, _ = name.rpartition("/")
        return study + slash + folder_name(",".join(f"{key}={text}" for key, text in clean.items()))


def without_default_paths(value: Any) -> Any:
    """Return nested settings without the absolute paths that stand in for unset variables."""
    return with_replaced_references(
        value, lambda found: f"${{oc.env:{found[1]}}}" if re.search(r"""[,\s'"][/~]""", found[0]) else found[0]
    )


def is_path(value: Any) -> bool:
    """Return True for a setting that is an absolute path, or one below a home folder."""
    return isinstance(value, str) and value.startswith((*PATH_STARTS, "~")) and bool(value.strip("/~"))
