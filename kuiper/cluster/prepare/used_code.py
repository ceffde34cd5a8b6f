"""The code that a run used, and whether it has changed since. Comments and blank lines are not code."""

import json
import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cache, cached_property, lru_cache
from pathlib import Path, PurePosixPath
from typing import Any

from kuiper.cluster.files import read_json
from kuiper.cluster.paths import RunPaths, absolute, code_folder
from kuiper.cluster.prepare.code import NO_CODE, SPEC, Snapshot
from kuiper.cluster.prepare.own_modules import module_location
from kuiper.cluster.prepare.releases import is_release
from kuiper.cluster.runs.relocation import Relocation
from kuiper.compat import formats
from kuiper.identity.code_digest import LAYOUT, NOT_THE_USERS, changes, file_digest, statements_digest
from kuiper.identity.used_files import RECORD
from kuiper.kinds.needed_files import file_names_in
from kuiper.kinds.project import GROUPS
from kuiper.results.notes import Note, changed_since
from kuiper.work.folder import WRITTEN

_SCRIPT = re.compile(rf"{SPEC}/([^/]+)\.py")
_names_in_snapshot = lru_cache(maxsize=4096)(file_names_in)
_parse_once = lru_cache(maxsize=16)(json.loads)  # The runs of a snapshot share a record of a thousand files.


@dataclass(frozen=True, eq=False)
class Version:
    """The content of a file. Two versions are equal if they differ at most in comments and blank lines.

    Attributes:
        statements: returns its `statements_digest`, or None if that is unknown. It is called only if the bytes differ.
    """

    digest: str
    statements: Callable[[], str | None] = lambda: None

    @classmethod
    def of(cls, name: str, data: bytes) -> Version:
        return cls(file_digest(data), lambda: statements_digest(data) if name.endswith(".py") else None)

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Version):
            return NotImplemented
        return self.digest == other.digest or (self.statements() or self.digest) == other.statements()


def _read(path: Path) -> Version | None:
    return Version.of(path.name, path.read_bytes()) if os.path.isfile(path) and os.access(path, os.R_OK) else None


def code_record(run_dir: Path) -> Mapping[str, Any]:
    """Read a run's code.json (see `Snapshot.record`); empty if it is missing or damaged."""
    path = RunPaths(run_dir).code
    try:
        record = _parse_once(path.read_bytes())
    except OSError, ValueError:
        return {}
    return formats.unstamped(path, record) if isinstance(record, dict) else {}


class UsedCode:
    """The files that the processes of one run imported or read.

    Attributes:
        files: the digest of each file of its snapshot, by name.
        read: the names of the user's files that it has read, looked for or listed.
    """

    def __init__(self, run_dir: Path) -> None:
        self._run = RunPaths(absolute(run_dir))
        self._record = code_record(self._run.folder)
        self.files: dict[str, str] = self._record.get("files", {})
        self._extra = _extra_files(self._record)
        self._snapshot = code_folder(self._run.log_path) / self._record.get("digest", "")
        ends = [read_json(path) or {} for path in run_dir.glob("*/code.json")]
        watched = [record for path in run_dir.glob(f"*/{RECORD}") if (record := read_json(path))]
        self._imported = {name for record in ends for name in record.get("files", ())}
        self.read = {name for record in watched for name in record["snapshot"]}
        self.read |= {name for name in self._imported if not name.startswith(NOT_THE_USERS)}
        self._outside = [entry for record in watched for entry in record["outside"]]
        self._watched = watched
        self._is_watched = bool(watched)
        self._is_exact = any(record.get("is_exact") for record in watched)  # A script depends on nothing else.
        self._is_complete = bool(self._imported or (ends and watched))

    @cached_property
    def is_of_release(self) -> bool:
        """True if the run had an unedited release of kuiper."""
        return is_release(self.files)

    @cached_property
    def outputs(self) -> frozenset[str]:
        """The files that the run has created or only overwritten, by the names that they would have in a snapshot."""
        start, names = f"{SPEC}/{json.loads(self._record.get('layout', '{}')).get('start', '')}", set[str]()
        for record in filter(None, map(read_json, self._run.folder.glob(f"*/{WRITTEN}"))):
            paths = (os.path.relpath(name, record["start"]) for name, *_ in record["files"])
            names |= {os.path.normpath(f"{start}/{path}") for path in paths} - self.files.keys()
            names.update(record.get("overwritten", ()))
        return frozenset(names)

    def uses(self, name: str) -> bool:
        """Return True if the run may have used a file of a snapshot. An unfinished run may still use any."""
        if self._is_exact:
            return name in self.read
        if name.startswith(NOT_THE_USERS):
            return name in self._imported if self._imported else not name.startswith(NO_CODE)
        return not (self._is_complete or name in self._extra) or self._has_used(name)

    def _has_used(self, name: str) -> bool:
        if name in self._extra:
            return name in self.read
        if self._is_exact or name in self.read or name.endswith(".py") or name.startswith(f"{SPEC}/{GROUPS}/"):
            return name in self.read
        # Compiled libraries open files without Python's knowledge, so any file that the run could name counts.
        path, modules = PurePosixPath(name), [self._snapshot / each for each in self.read if each.endswith(".py")]
        return bool(modules and name not in self.outputs and not self._is_apart(path, modules)) and (
            path.suffix == ".so"
            or any(f"{package}/__init__.py" in self.read for package in path.parents)
            or any(not module.is_file() or path.name in _names_in_snapshot(module) for module in modules)
            or os.fsencode(path.name) in self._run.config.read_bytes()
        )

    def _is_apart(self, path: PurePosixPath, modules: Sequence[Path]) -> bool:
        """Return True for a file in a subfolder of the project that the run has neither used nor named."""
        if path.parts[0] != SPEC or not path.parts[2:] or not all(map(Path.is_file, modules)):
            return False
        folder = path.parts[1]
        word = re.compile(rb"(?<!\w)%b(?!\w)" % re.escape(os.fsencode(folder)))
        is_used = any(name.startswith(f"{SPEC}/{folder}/") for name in self.read)
        return not (is_used or any(word.search(file.read_bytes()) for file in (self._run.config, *modules)))

    def unread_extra_files(self) -> set[str]:
        """Return the files that the work folder had beside the code, and that the run has not read."""
        return self._extra - self.read

    def _version(self, name: str) -> Version:
        def statements() -> str | None:
            if name.startswith(NOT_THE_USERS):  # Only corrections tell the files of two releases apart.
                return "released" if name.startswith("kuiper/") and self.is_of_release else None
            kept = _read(self._snapshot / name)
            return kept.statements() if kept and kept.digest == self.files[name] else None

        return Version(self.files[name], statements)

    def versions(self) -> dict[str, Version]:
        """Return the version of each used file by name."""
        outside = {entry["name"]: _recorded(entry) for entry in self._outside}
        return outside | {name: self._version(name) for name in self.files if self.uses(name)}

    def changes(self, now: Snapshot, differing: Mapping[str, str] | None = None) -> dict[str, str]:
        """Return "added", "removed" or "changed" for each used file that differs; `differing` has all that do."""
        differing = changes({"files": self.files}, now.record) if differing is None else differing
        found = {name: how for name, how in differing.items() if self.uses(name)}
        for name in _extra_files(now.record) - self.files.keys() - self.read:  # The run did not look for these.
            found.pop(name, None)
        for folder in (name for name in self.read if name.endswith("/")):
            before, after = _entries(folder, self.files), _entries(folder, now.contents)
            found |= dict.fromkeys(after - before, "added") | dict.fromkeys(before - after, "removed")
        for name in (name for name in self.files if not name.startswith(NOT_THE_USERS) and self.uses(name)):
            if current := _in_snapshot(name, now):
                found.pop(name, None)
                found |= {name: "changed"} if current != self._version(name) else {}
        for entry in self._outside:
            name, path = entry["name"], Path(Relocation.of(self._run.folder).path(entry["path"]))
            importable = _on_path(name)
            as_package = path.with_suffix("") / "__init__.py" if path.suffix == ".py" else None
            candidates = [_read(each) for each in (path, importable, as_package) if each]
            if any(current != _recorded(entry) for current in candidates if current):
                found[name] = "changed"
        return found | dict.fromkeys(self._changed_stamps(), "changed") if self._record else {}

    def _changed_stamps(self) -> Iterator[str]:
        """Yield the files outside the project that a script has read, and that now have another size or time.

        Another machine may have its own copy, so the file here then counts only if it has changed since the submit.
        """
        relocation = Relocation.of(self._run.folder)
        for record in self._watched:
            for path, stamp in record.get("stamps", {}).items():
                with suppress(OSError):
                    status = os.stat(relocation.path(path))
                    is_same_file = record["machine"] == os.uname().nodename and relocation.path(path) == path
                    is_comparable = is_same_file or status.st_mtime > os.path.getmtime(self._run.config)
                    if is_comparable and [status.st_size, status.st_mtime_ns] != stamp:
                        yield path

    def reachable_changes(self, now: Snapshot, changed: Mapping[str, str]) -> list[str]:
        """Return those of its `changes` that an unfinished run has used or may still use.

        A script beside the spec counts only if the configuration, or a file that counts, mentions its name.
        """
        code = now.contents.keys() - _extra_files(now.record)  # Another spec may mention any script.
        names = {name for name in (*code, *changed) if not name.startswith(NOT_THE_USERS)}
        scripts = {name: found[1] for name in names - self.read if (found := _SCRIPT.fullmatch(name))}
        unread = [self._run.config.read_bytes(), *(now.contents.get(name, b"") for name in names - scripts.keys())]
        while unread and scripts.keys() & changed.keys():
            text = unread.pop()
            for name, stem in list(scripts.items()):
                if re.search(rb"(?<!\w)%b(?!\w)" % re.escape(os.fsencode(stem)), text):
                    del scripts[name]
                    unread.append(now.contents.get(name, b""))
        return [name for name in changed if name not in scripts]

    def own_files(self) -> dict[str, tuple[str, bytes | None, bool]]:
        """Return each of the user's files that the run has imported or opened, named as if it were beside the spec.

        Each has its recorded digest, a content, and True if that is today's text. Today's is preferred where only
        comments and blank lines differ. The content is None if the run's version no longer exists.
        """
        names = [name for name in self.files if name in self.read or (name.endswith(".so") and self._has_used(name))]
        copies = [(name.removeprefix(f"{SPEC}/"), self._version(name), self._snapshot / name) for name in names]
        found: dict[str, tuple[str, bytes | None, bool]] = {name: (one.digest, None, False) for name, one, _ in copies}
        found |= {entry["name"]: (entry["digest"], None, False) for entry in self._outside}
        for name, version, path in (*copies, *self.originals()):
            if name in found and _read(path) == version:
                found[name] = version.digest, path.read_bytes(), not path.is_relative_to(self._snapshot)
        return found

    def originals(self) -> Iterator[tuple[str, Version, Path]]:
        """Yield the name, the used version and the current path of each of the user's files that the run has used."""
        relocation = Relocation.of(self._run.folder)

        def located(name: str, recorded: str) -> Path | None:
            path = relocation.path(recorded)
            return Path(path) if os.path.exists(path) else _on_path(name)

        is_without_project = relocation.folders and not relocation.spec_text  # Only the runs were copied.
        is_known = self._is_complete or self._is_watched
        for name in self.files:
            if name.startswith(NOT_THE_USERS) or ((is_known or name in self._extra) and not self._has_used(name)):
                continue
            top, _, below = name.partition("/")
            if top == SPEC:
                beside = relocation.path(self._record.get("beside") or "")
                # The spec's folder may have been renamed within a script's checkout.
                original = Path(relocation.path(os.path.join(self._record.get("beside") or "", below)))
                if os.path.isdir(beside) and (original.exists() or not is_without_project):
                    yield below, self._version(name), original
            elif path := located(name, self._record.get("paths", {}).get(name, "")):
                yield name, self._version(name), path
        for entry in self._outside:  # Generated modules, and those that only a host has, cannot be compared.
            if (path := located(entry["name"], entry["path"])) and path.exists():
                yield entry["name"], _recorded(entry), path


def _extra_files(record: Mapping[str, Any]) -> set[str]:
    """Return the files of a snapshot that count only once a run has read them, since they may be plots or results."""
    return {LAYOUT, *(f"{SPEC}/{name}" for name in record.get("extra", ()))}


def _entries(folder: str, names: Iterable[str]) -> set[str]:
    """Return the files and subfolders that a listing of a folder shows, given the names in a snapshot."""
    return {folder + name.removeprefix(folder).partition("/")[0] for name in names if name.startswith(folder)}


def _recorded(entry: dict[str, Any]) -> Version:
    return Version(entry["digest"], lambda: entry["statements"])


def _in_snapshot(name: str, snapshot: Snapshot) -> Version | None:
    """Return the file that a job would import under a name: one on the path comes before one beside the spec."""
    plain = name.removeprefix(f"{SPEC}/")
    data = snapshot.contents.get(plain, snapshot.contents.get(f"{SPEC}/{plain}"))
    if data is None and snapshot.beside and any(map(PurePosixPath(plain).is_relative_to, snapshot.shared)):
        return _read(snapshot.beside / plain)
    return None if data is None else Version.of(name, data)


def _on_path(name: str) -> Path | None:
    """Return where this interpreter would find a file such as `package/module.py`."""
    top, _, below = name.partition("/")
    location = module_location(top.removesuffix(".py")) if top and (below or top.endswith(".py")) else None
    return location / below if location else None


def stale_notes(run_dirs: Iterable[Path]) -> list[Note]:
    """Return a sentence that names the user's files that have changed since these runs used them, if there are any."""
    read = cache(_read)
    stale = {
        run_dir: {name for name, version, path in UsedCode(run_dir).originals() if read(path) != version}
        for run_dir in run_dirs
        if (run_dir / "ps" / "training_perf").exists()  # Of a run that has not begun, every file would count.
    }
    return changed_since("code changed", "Code", stale)
