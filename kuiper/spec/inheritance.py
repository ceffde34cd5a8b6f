"""The `defaults:` list of a spec. Hydra sees only the lists, and decides which files are merged in which order."""

from __future__ import annotations

import itertools
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from hydra.core.override_parser.types import Override

from kuiper.spec import repository, schema, source
from kuiper.spec.merge import Names, Node, merge
from kuiper.spec.reserved import RESERVED_KEYS, RESERVED_SECTIONS
from kuiper.spec.schema import InvalidSpec, Problem
from kuiper.spec.source import Document

PRIMARY = "_spec_"
REMEDY = "list files beside the spec or choices of groups: `defaults: [base, {aggregator: median}, _self_]`"


def inherit(document: Document, folder: Path, names: Names, selections: Sequence[Override]) -> None:
    """Merge the files of the defaults list into a document, whose text becomes a self-contained spec.

    Args:
        selections: arguments that select a file from a folder beside the spec, such as `hosts=lab`.

    Raises:
        InvalidSpec: a file is missing or unreadable, or a defaults list is wrong.
    """
    files = _Files(document, folder, names)
    try:
        entries = repository.defaults_list(files.read, PRIMARY, selections)
    except repository.CompositionError as error:
        raise InvalidSpec([*document.problems, files.problem(error.message)]) from error
    merged = Node({}, document.location())
    for entry in entries:
        merged = merge(merged, files.content(entry.config_path or "", entry.package or "", entry.parent), names)
    document.locations = {}
    document.data = Node(merged.value, document.name).plain(document.locations)
    document.text = "# Merged with the files of its defaults list.\n" + source.dump(document.data)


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
