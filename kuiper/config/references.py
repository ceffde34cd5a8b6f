"""References to what a spec says and the composed tree lacks: the names of choices, and the name of the job.

In the tree, `dataset: digits` has become the content of a group file. So such references are rewritten before OmegaConf
resolves the others.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kuiper.config.choices import Choice, is_built_in
from kuiper.spec.key import Key

_REFERENCE = re.compile(
    r"(?<!\\)\$\{\s*(?P<resolver>oc\.select:\s*)?(?P<dots>\.*)(?P<key>\w[\w.\[\]]*)\s*(?P<default>,[^{}]*)?\}"
)


@dataclass(frozen=True)
class References:
    """Rewrites the references in the tree of one job.

    Attributes:
        chosen, parameters: the choice of each group, and the declarations of its parameters.
        folder: of the user's group files.
    """

    tree: dict[str, Any]
    chosen: Mapping[str, Choice]
    parameters: Mapping[str, Mapping[str, Key]]
    folder: Path | None
    job_name: str

    def rewrite(self) -> None:
        """Fill in names, and turn `${optimizer.sgd.lr}` into `${optimizer.lr}`, in place."""
        self.tree.update({key: self._walk(value, key) for key, value in self.tree.items() if "${" in repr(value)})

    def _walk(self, value: Any, *path: Any) -> Any:
        if isinstance(value, dict):
            return {key: self._walk(item, *path, key) for key, item in value.items()}
        if isinstance(value, list):
            return [self._walk(item, *path, index) for index, item in enumerate(value)]
        return _REFERENCE.sub(lambda found: self._replace(found, path), value) if isinstance(value, str) else value

    def _replace(self, found: re.Match[str], path: tuple[Any, ...]) -> str:
        group, _, rest = found["key"].partition(".")
        if len(found["dots"]) not in (0, len(path)):  # relative to a mapping within job_conf
            return found[0]
        if found["key"] == "job_name":
            return self.job_name
        if group not in self.chosen:
            return found[0]
        name = self.chosen[group].name
        if rest == "_name_" or not (rest or (found[0] == found.string and self._is_copied(group, path))):
            return name
        if rest.startswith(f"{name}.") and name not in self.parameters.get(group, ()):
            return found[0].replace(f"{group}.{name}.", f"{group}.", 1)
        return found[0]

    def _is_copied(self, group: str, path: tuple[Any, ...]) -> bool:
        """Return True if `${group}`, as the whole value at a path, stands for the choice with its parameters."""
        if path[0] == "tracker":
            return False
        if len(path) == 1 or path[0] == "pre_aggregator":  # such as `server_attack: ${attack}`
            return True
        key = self.parameters.get(path[0], {}).get(path[1])
        if key and (key.kind == "choice" or not self.chosen[path[0]].is_inline):
            return key.kind in ("choice", "mapping", "list")
        # An argument of the user's code is instantiated. Built-in models, datasets and functions need more arguments.
        choice = self.chosen[group]
        if choice.is_inline or not is_built_in(group, choice.name, self.folder):
            return True
        is_class = str(self.tree[group].get("_target_") or "").rpartition(".")[2][:1].isupper()
        return bool(choice.parameters) and is_class and group not in ("model", "dataset", "algorithm")
