"""Decide which of the user's files may leave this machine, from git and from their permissions."""

import os
import re
import subprocess
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

from kuiper.config import artifact_manifest
from kuiper.errors import SpecError

PROGRAMS = (".py", ".sh", ".so")
_READ, _ENTER = 0o044, 0o011  # the permissions of the group and of others


@dataclass(frozen=True)
class _Checkout:
    """What git knows about the files below a folder.

    Attributes:
        visible: the files, links and nested checkouts that git does not ignore.
        unwatched: the tracked files whose local changes git is told to overlook.
        is_real: False if git cannot track the project's files here.
    """

    tracked: set[Path]
    visible: set[Path]
    unwatched: frozenset[Path] = frozenset()
    is_real: bool = False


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
        self.top = next(filter(self._is_top, (self._folder, *self._folder.parents)), self._folder)
        self._real_top = self.top.resolve()
        self._spec_readers = readers(spec_file, self.top) if spec_file.is_file() else _READ & ~_umask()

    def is_tracked(self, path: Path) -> bool:
        """Return True if git tracks a file, or the file that a link leads to."""
        return any(map(self._is_tracked, self._forms(path)))

    def checkout_of(self, path: Path) -> Path | None:
        """Return the top of the innermost git checkout that holds a file."""
        return next((top for top in self._tops_above(path.parent) if self._checkout(top).is_real), None)

    def is_untracked_program(self, path: Path) -> bool:
        """Return True for a program in a checkout that git does not track, or never tracked before it was deleted."""
        top = self.checkout_of(path)
        if not top or self.is_tracked(path) or not (path.name.endswith(PROGRAMS) or os.access(path, os.X_OK)):
            return False
        return path.exists() or not _git(top, "rev-list", "--all", "-1", "--", str(path))

    def is_input(self, path: Path, spelled: set[Path]) -> bool:
        """Return True for a tracked file, a program, or one of the paths that the spec spells."""
        return path.name.endswith(PROGRAMS) or path in spelled or self.is_tracked(path)

    def objection(self, path: Path) -> str:
        """Return why a file is private whatever names or imports it; "" if there is no such reason."""
        for form in self._forms(path):
            is_inside = form.is_relative_to(self.top)
            if self._spec_readers & ~readers(form, self.top if is_inside else form.parent):
                return "it is less readable than the spec"
            if any(form in self._checkout(top).unwatched for top in self._tops_above(form.parent)):
                return "git is told to overlook its changes"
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
        """Return the checkouts that hold a folder, from the innermost to the first that also holds the spec.

        If none holds the spec, a folder with a .gitignore counts as a checkout without tracked files.
        """
        tops = []
        for each in (folder, *folder.parents):
            if self._is_top(each):
                tops.append(each)
                if self._folder.is_relative_to(each):
                    return tops
        return tops + [each for each in (folder, *folder.parents) if self._has(each, ".gitignore")][-1:]

    def _is_top(self, folder: Path) -> bool:
        return os.path.exists(folder / artifact_manifest.FILE) or self._has(folder, ".git")

    def _has(self, folder: Path, name: str) -> bool:
        """Return True if a folder has a file of git. Those in the home folder describe dotfiles, not a project."""
        return os.path.exists(folder / name) and not folder == Path.home() != self._folder

    def _read_checkout(self, top: Path) -> _Checkout:
        if (top / artifact_manifest.FILE).exists() and not (top / ".git").exists():
            return _Checkout({top / name for name in artifact_manifest.listed_files(top)}, {top})
        try:
            tags = _list_files(top) if (top / ".git").exists() else _list_without_repository(top)
        except SpecError:
            if not (top / ".git").exists():  # A .gitignore alone does not require git.
                return _Checkout(set(), {top})
            if top == self.top:
                raise
            return _Checkout(set(), set())
        visible, is_real = set(tags), (top / ".git").exists()
        if self._folder.is_relative_to(top) and not any(path.is_relative_to(self._folder) for path in visible):
            visible.update(_list_without_repository(self._folder))  # Git ignores the project: its own rules decide.
            is_real = False
        unwatched = frozenset(path for path, tag in tags.items() if tag == "S" or tag.islower())
        return _Checkout({path for path, tag in tags.items() if tag != "?"}, visible, unwatched, is_real)


def readers(path: Path, start: Path) -> int:
    """Return the bits of those, beside its owner, who can read a file if they can enter the folder `start`."""
    try:
        bits = path.stat().st_mode & _READ
        for folder in path.parents[: len(path.parts) - len(Path(os.path.commonpath([path, start])).parts) - 1]:
            bits &= (folder.stat().st_mode & _ENTER) << 2
    except FileNotFoundError:  # Another program has removed it.
        return _READ
    return bits


def closed_bits(originals: Iterable[Path], start: Path) -> int:
    """Return all permissions of the group and of others, as far as they cannot read some files. See `readers`."""
    shut_out = {_READ & ~readers(path.resolve(), start.resolve()) for path in originals}
    return sum(bits for bits in (0o070, 0o007) if any(bits & each for each in shut_out))


def spelled_paths(text: str, folder: Path) -> set[Path]:
    """Return what each word of a text means as a path from a folder."""
    return {Path(os.path.normpath(folder / word)) for word in set(re.findall(r"[\w./+-]+", text))}


def _umask() -> int:
    mask = os.umask(0o077)
    os.umask(mask)
    return mask


def _list_files(top: Path, *options: str) -> dict[Path, str]:
    """Return the files that git does not ignore, with their tags.

    The tag is ? for an untracked file, S for skip-worktree, and in lower case for assume-unchanged.
    """
    listed = _git(top, *options, "ls-files", "-z", "-v", "--cached", "--others", "--exclude-standard")
    return {top / entry[2:]: entry[0] for entry in listed.split("\0") if entry}


def _list_without_repository(top: Path) -> dict[Path, str]:
    with TemporaryDirectory() as empty:
        _git(top, "init", "--bare", "--template=", empty)
        return _list_files(top, f"--git-dir={empty}", "--work-tree=.")


def _git(top: Path, *words: str) -> str:
    command = ["git", "--no-optional-locks", "-C", str(top), *words]
    try:
        return subprocess.run(command, capture_output=True, errors="surrogateescape", check=True).stdout
    except (OSError, subprocess.CalledProcessError) as error:
        said = " ".join(str(getattr(error, "stderr", error)).split())
        remedy = "make `git status` work there, since git tells which files are private"
        raise SpecError(f"git fails in {top}: {said}", remedy) from error
