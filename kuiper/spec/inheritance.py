"""The `defaults:` list of a spec. Hydra sees only the lists, and decides which files are merged in which order."""

from __future__ import annotations

import itertools
import os
from collections.abc import Mapping, Sequence
from copy import deepcopy
from dataclasses import replace
from pathlib import Path
from typing import Any

from hydra.core.override_parser.types import Override, OverrideType, ValueType

from kuiper.spec import repository, schema, source
from kuiper.spec.merge import Names, Node, choice_of, merge
from kuiper.spec.overrides import Edit
from kuiper.spec.reserved import RESERVED_KEYS, RESERVED_SECTIONS
from kuiper.spec.schema import InvalidSpec, Problem
from kuiper.spec.source import Document

PRIMARY = "_spec_"
REMEDY = "list files beside the spec or choices of groups: `defaults: [base, {aggregator: median}, _self_]`"


def inherit(
    document: Document, folder: Path, names: Names, selections: Sequence[Override], edits: Sequence[Edit]
) -> list[Edit]:
    """Merge the files of the defaults list into a document, whose text becomes a self-contained spec.

    Args:
        selections: arguments that select a file from a folder beside the spec, such as `hosts=lab`.
        edits: the other overrides. `optimizer=adam` also selects a file if a defaults list has that group
            and `optimizer/adam.yml` exists.

    Returns:
        The edits that remain to be applied. In a sweep, the names of such files are replaced by their settings.

    Raises:
        InvalidSpec: a file is missing or unreadable, or a defaults list is wrong.
    """
    files = _Files(document, folder, names)
    merged, order = files.compose(selections, {})
    listed = {edit.key: edit for edit in edits if edit.key in files.listed_keys()}
    selecting = {key: edit for key, edit in listed.items() if not edit.prefix and files.has(key, edit.value)}
    options = {key: edit.value for key, edit in selecting.items()}
    remaining = [
        files.expand_sweep(edit, selections, options) if edit.is_sweep and edit.key in listed else edit
        for edit in edits
        if edit.key not in selecting
    ]
    if options:
        merged, order = files.compose(selections, options)
    document.locations, document.files = {}, order
    document.data = Node(merged.value, document.name).plain(document.locations)
    document.locations.update({edit.path: edit.location for edit in selecting.values()})  # This fixes a grid's axis.
    for added in (selection for selection in selections if selection.key_or_group in files.keys):
        document.locations["job_conf", added.key_or_group] = f"{source.ARGUMENT}{added.input_line}`"
    document.text = "# Merged with the files of its defaults list.\n" + source.dump(document.data)
    return remaining


def folder_keys(folder: Path, names: Names) -> set[str]:
    """Return the keys of job_conf whose value a folder of that name holds: those of 0.3.0, and the user's groups."""
    return {*RESERVED_KEYS, *(name for name in names if os.path.isdir(folder / "groups" / name))}


class _Files:
    """The files that Hydra asks for, by config path."""

    def __init__(self, spec: Document, folder: Path, names: Names) -> None:
        self.spec, self.folder, self.names = spec, folder, names
        self.keys = folder_keys(folder, names)
        self.groups = self.keys & names.keys()
        self.documents = {PRIMARY: spec}
        self.absent = ""
        """The latest config path that was not found."""

    def compose(self, selections: Sequence[Override], options: Mapping[str, str]) -> tuple[Node, list[str]]:
        """Return the merged settings and the order of their files. `options` select files for keys of job_conf."""
        overrides = [Override(OverrideType.CHANGE, key, ValueType.ELEMENT, option) for key, option in options.items()]
        try:
            entries = repository.defaults_list(self.read, PRIMARY, [*selections, *overrides])
        except repository.CompositionError as error:
            raise InvalidSpec([*self.spec.problems, self.problem(error.message)]) from error
        paths = [entry.config_path or "" for entry in entries]
        nodes = [self.content(entry.config_path or "", entry.package or "", entry.parent) for entry in entries]
        nodes = [self.with_choice(path, node, nodes) for path, node in zip(paths, nodes, strict=True)]
        merged = Node({}, self.spec.location())
        for node in nodes:
            merged = merge(merged, deepcopy(node), self.names)
        for key, option in options.items():  # A later file may set parameters, but may not undo an override's choice.
            node = dict(zip(paths, nodes, strict=True)).get(f"{key}/{option}", merged)
            if choice_of(node, key, self.names) not in (None, choice_of(merged, key, self.names)):
                merged = merge(merged, node, self.names)
        return merged, [self.documents[path].name for path in paths if path in self.documents]

    def listed_keys(self) -> set[str]:
        """Return the keys of job_conf that are groups in the defaults lists read so far."""
        entries = [entry for document in self.documents.values() for entry in document.data.get("defaults") or ()]
        groups = {group for entry in entries if isinstance(entry, dict) for group in entry}
        return self.keys & {group.rpartition(" ")[2].lstrip("/") for group in groups}

    def has(self, group: str, option: Any) -> bool:
        """Return True if a value names a file in the folder of a group."""
        name = f"{group}/{option}"
        return isinstance(option, str) and (name in self.documents or self.load(name) is not None)

    def expand_sweep(self, edit: Edit, selections: Sequence[Override], options: Mapping[str, str]) -> Edit:
        """Return a sweep in which each name of a file is replaced by the value that the key gets with that file."""

        def split(selected: Mapping[str, str]) -> tuple[Any, Any]:
            data = self.compose(selections, {**options, **selected})[0].plain({})
            return data["job_conf"].pop(edit.key, None) if isinstance(data.get("job_conf"), dict) else None, data

        values, (_, others) = [], split({})
        for value in edit.value:
            setting, rest = split({edit.key: value}) if self.has(edit.key, value) else (value, others)
            if rest != others:
                message = f"cannot be swept: selecting {value} also changes other keys"
                raise InvalidSpec([Problem(edit.location, edit.key, message, "submit once per value")])
            values.append(setting)
        return replace(edit, value=values)

    def read(self, name: str) -> tuple[Any, str] | None:
        if document := self.documents.get(name) or self.load(name):
            defaults = document.data.get("defaults") or []
            if not isinstance(defaults, list):
                message = f"is {schema.shown(defaults)}, and must be a list"
                raise InvalidSpec([Problem(document.location("defaults"), "defaults", message, REMEDY)])
            for index, entry in enumerate(defaults):
                for group, option in entry.items() if isinstance(entry, dict) else ():
                    if isinstance(option, list) and group.rpartition(" ")[2].lstrip("/") in self.groups:
                        message, remedy = f"has several choices of {group}", "write lists in job_conf or study.grid"
                        raise InvalidSpec([Problem(document.location("defaults", index), "defaults", message, remedy)])
            return {"defaults": defaults}, document.text
        group, _, choice = name.rpartition("/")
        if choice in self.names.get(group, ()):
            return {}, ""
        self.absent = name
        return None

    def load(self, name: str) -> Document | None:
        suffixes = ("",) if name.endswith((".yml", ".yaml")) else (".yml", ".yaml")
        paths = [path for suffix in suffixes if os.path.isfile(path := self.folder / f"{name}{suffix}")]
        if not paths:
            return None
        if len(paths) > 1:
            message = f"names both {paths[0]} and {paths[1]}"
            raise InvalidSpec([Problem(self.location(name), "defaults", message, "write the name with its suffix")])
        document = self.documents[name] = source.load(paths[0])
        document.require_mapping()
        document.flatten_job_conf()
        self.spec.problems += document.problems
        return document

    def content(self, name: str, package: str, parent: str | None) -> Node:
        """Return the settings of a config, placed at its package. Folders that name no key only organize files."""
        inner = self.keys if name in self.documents else {*self.keys, *self.names}
        path = list(itertools.dropwhile(lambda key: key not in (*RESERVED_SECTIONS, *inner), package.split(".")))
        if name in self.documents:
            node = Node.of(self.documents[name])
            node.children.pop("defaults", None)
        else:
            node = Node(name.rpartition("/")[2], self.location(name, parent))
            path = path[-1:] or [package or name]
        return node.below("job_conf", *path) if path and path[0] in inner else node.below(*path)

    def with_choice(self, name: str, node: Node, nodes: Sequence[Node]) -> Node:
        """Let a file such as `optimizer/adam.yml` choose Adam if it holds only parameters.

        They belong to a `_target_` instead if any of the `nodes` names one for the group.
        """
        group, _, choice = name.rpartition("/")
        choices = self.names.get(group, ())
        if choice not in choices or group not in node.children.get("job_conf", node).children:
            return node
        named = [choice_of(other, group, self.names) for other in nodes]
        if choice_of(node, group, self.names) or any(isinstance(one, str) and one not in choices for one in named):
            return node
        return merge(Node(choice, node.location).below("job_conf", group), node, self.names)

    def location(self, name: str, parent: str | None = None) -> str:
        """Return the line of the defaults list that names a config."""
        for document in (self.documents.get(parent or PRIMARY, self.spec), *self.documents.values()):
            for index, entry in enumerate(document.data.get("defaults") or ()):
                option = next(iter(entry.values()), "") if isinstance(entry, dict) else entry
                if f"/{name}".endswith("/" + str(option).partition("@")[0].lstrip("/")):
                    return document.location("defaults", index)
        return self.spec.location("defaults")

    def problem(self, message: str) -> Problem:
        """Return an error of Hydra's as a problem of the spec."""
        if not self.absent or f"'{self.absent}'" not in message:
            message = f"does not compose: {message.replace(PRIMARY, self.spec.name)}"
            return Problem(self.spec.location("defaults"), "defaults", message, REMEDY)
        group, _, name = self.absent.rpartition("/")
        options = [*self.names.get(group, ()), *sorted(path.stem for path in (self.folder / group).glob("*.y*ml"))]
        message = f"names {self.absent!r}, and there is no such file beside the spec"
        remedy = schema.nearest(name, options) if options else REMEDY
        return Problem(self.location(self.absent), "defaults", message, remedy)
