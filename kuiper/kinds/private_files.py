"""Decide which of the user's files may leave this machine, from git and from their permissions."""

from __future__ import annotations

import os
import re
import subprocess
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from kuiper.config import artifact_manifest
from kuiper.errors import SpecError

PROGRAMS = (".py", ".sh", ".so")
_READ, _ENTER = 0o044, 0o011  # the permissions of the group and of others


@dataclass(frozen=True)
class _Checkout:
    """What git knows about the files below a folder.

    Attributes:
        visible: the files, links and nested checkouts that git does not ignore.
    """

    tracked: set[Path]
    visible: set[Path]


class Privacy:
    """Classifies files, given by their absolute paths, for the project of one spec.

    Attributes:
        top: the git checkout or the unpacked artifact that holds the spec, or else the spec's folder.

    Raises:
        SpecError: git fails in that checkout.
    """

    def __init__(self, spec_file: Path) -> None:
        self._folder = Path(os.path.abspath(spec_file.parent))
        self._tops_above, self._checkout = cache(self._find_tops), cache(self._read_checkout)
        self.top = next(iter(self._tops_above(self._folder)), self._folder)
        self._real_top = self.top.resolve()
        self._spec_readers = readers(spec_file, self.top) if spec_file.is_file() else _READ & ~_umask()

    def is_tracked(self, path: Path) -> bool:
        """Return True if git tracks a file, or the file that a link leads to."""
        return any(map(self._is_tracked, self._forms(path)))

    def is_input(self, path: Path, spelled: set[Path]) -> bool:
        """Return True for a tracked file, a program, or one of the paths that the spec spells."""
        return path.name.endswith(PROGRAMS) or path in spelled or self.is_tracked(path)

    def objection(self, path: Path) -> str:
        """Return why a file is private whatever names or imports it; "" if there is no such reason."""
        for form in self._forms(path):
            is_inside = form.is_relative_to(self.top)
            if self._spec_readers & ~readers(form, self.top if is_inside else form.parent):
                return "it is less readable than the spec"
            if self._is_tracked(form):
                continue
            if self._is_ignored(form):
                return "git ignores it"
            if f"/{form.relative_to(self.top) if is_inside else form.name}".count("/."):
                return "it is hidden"
        return ""

    def _forms(self, path: Path) -> set[Path]:
        """Return a path as it is written, and without links."""
        real = path.resolve()
        return {path, self.top / real.relative_to(self._real_top) if real.is_relative_to(self._real_top) else real}

    def _is_tracked(self, path: Path) -> bool:
        return any(path in self._checkout(top).tracked for top in self._tops_above(path.parent))

    def _is_ignored(self, path: Path) -> bool:
        places = {path, *path.parents}
        return any(places.isdisjoint(self._checkout(top).visible) for top in self._tops_above(path.parent))

    def _find_tops(self, folder: Path) -> list[Path]:
        """Return the checkouts that hold a folder, from the innermost to the first that also holds the spec."""
        tops = []
        for each in (folder, *folder.parents):
            has_dotfiles = each == Path.home() != self._folder  # Such a checkout holds no project.
            if os.path.exists(each / artifact_manifest.FILE) or (os.path.exists(each / ".git") and not has_dotfiles):
                tops.append(each)
                if self._folder.is_relative_to(each):
                    break
        return tops

    def _read_checkout(self, top: Path) -> _Checkout:
        if not (top / ".git").exists():
            return _Checkout({top / name for name in artifact_manifest.listed_files(top)}, {top})
        try:
            tracked = _list_files(top, "--cached")
            visible = tracked | _list_files(top, "--others", "--exclude-standard")
        except SpecError:
            if top == self.top:
                raise
            return _Checkout(set(), set())
        if top == self.top and not any(path.is_relative_to(self._folder) for path in visible):
            visible.add(self._folder)  # Git ignores the whole project, which says nothing about single files.
        return _Checkout(tracked, visible)


def readers(path: Path, start: Path) -> int:
    """Return the bits of those, beside its owner, who can read a file if they can enter the folder `start`."""
    try:
        bits = path.stat().st_mode & _READ
        for folder in path.parents[: len(path.parts) - len(Path(os.path.commonpath([path, start])).parts) - 1]:
            bits &= (folder.stat().st_mode & _ENTER) << 2
    except FileNotFoundError:  # Another program has removed it.
        return _READ
    return bits


def spelled_paths(text: str, folder: Path) -> set[Path]:
    """Return what each word of a text means as a path from a folder."""
    return {Path(os.path.normpath(folder / word)) for word in set(re.findall(r"[\w./+-]+", text))}


def _umask() -> int:
    mask = os.umask(0o077)
    os.umask(mask)
    return mask


def _list_files(top: Path, *options: str) -> set[Path]:
    command = ["git", "--no-optional-locks", "-C", str(top), "ls-files", "-z", *options]
    try:
        listed = subprocess.run(command, capture_output=True, errors="surrogateescape", check=True).stdout
    except (OSError, subprocess.CalledProcessError) as error:
        said = " ".join(str(getattr(error, "stderr", error)).split())
        remedy = "make `git status` work there, since git tells which files are private"
        raise SpecError(f"git fails in {top}: {said}", remedy) from error
    return {top / name for name in listed.split("\0") if name}
