"""The files of the project that a job gets a copy of, in its work folder."""

from __future__ import annotations

import os
import re
import subprocess
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath

from kuiper.config.artifact_manifest import artifact_of, listed_files
from kuiper.files.user_paths import expanded
from kuiper.results.notes import first_few
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.job import Spec
from kuiper.spec.provision import data_entries
from kuiper.spec.schema import InvalidSpec, Problem
from kuiper.work.folder import DOCUMENTS, MAX_BYTES, MAX_FILES, Layout, checkout_around

_COUNTED = 20 * MAX_FILES
"""No more files of one top-level folder are counted, since a dataset may have millions."""
_CACHES = ("__pycache__", "node_modules")
_MARKERS = ("pyvenv.cfg", "conda-meta", ".code")
"""A folder with one of these is an environment, or holds the runs of other specs."""
_ROOT_MARKERS = (".project-root", ".root", ".here")
"""Hidden files by which code finds its project's folder. Without them, it would find the original above the copy."""
_IMPORTED = (".py", ".yaml", ".yml")
"""Files that other files name without their suffix, in imports and in Hydra's defaults."""
_PROGRAMS = (".py", ".sh")
_SOURCES = (*_IMPORTED, ".sh", ".json", ".toml", ".ini", ".cfg")


@dataclass
class ProjectFiles:
    """The files below one folder that a job gets, by their relative paths.

    Attributes:
        root: the git checkout that holds the spec, or the spec's folder.
        folders: the empty ones.
        private: the files that stay on this machine if the job runs elsewhere.
        left_out: the files and folders that this job does not get.
        partly_listed: the top-level folders with too many files to list.
        notes: lines for the user about what a job will not find.
    """

    root: Path
    sizes: dict[str, int] = field(default_factory=dict)
    folders: list[str] = field(default_factory=list)
    private: list[str] = field(default_factory=list)
    left_out: list[str] = field(default_factory=list)
    partly_listed: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)

    @property
    def is_too_large(self) -> bool:
        return len(self.sizes) > MAX_FILES or sum(self.sizes.values()) > MAX_BYTES

    def remove(self, entries: Collection[str]) -> None:
        """Leave out some files and folders."""
        prefixes = tuple(f"{entry}/" for entry in entries)
        self.sizes = {name: size for name, size in self.sizes.items() if not f"{name}/".startswith(prefixes)}
        self.folders = [name for name in self.folders if not f"{name}/".startswith(prefixes)]

    def layout(self, spec: Spec) -> Layout:
        """Return what a host needs to know beside the contents of the files."""
        paths = {name: self.root / name for name in sorted(self.sizes)}
        return {
            "start": os.path.relpath(spec.path.parent, self.root),
            "executables": [name for name, path in paths.items() if os.access(path, os.X_OK)],
            "folders": sorted(self.folders),
            "specs": [name for name, path in paths.items() if _is_spec(path)],
            "newest_first": _newest_first({name: path for name, path in paths.items() if not name.endswith(_SOURCES)}),
            "left_out": self.left_out[:MAX_FILES],
        }

    def named_by(self, spec: Spec) -> list[str]:
        """Return the source and configuration files that the commands of a spec name, or that such a file names."""
        words = _words(" ".join(str(job.job_conf) for job in spec.without(()).each()))
        waiting = {name for name in self.sizes if name.endswith(_SOURCES) and not _is_spec(self.root / name)}
        found: list[str] = []
        while named := sorted(name for name in waiting if _is_named(PurePosixPath(name), words)):
            waiting -= set(named)
            found += named
            for name in named:
                words |= _words((self.root / name).read_text(errors="replace"))
        return found


def project_of(spec: Spec) -> ProjectFiles:
    """List the files that the jobs of a script get.

    Raises:
        InvalidSpec: even the spec's folder is too large.
    """
    folder = Path(os.path.normpath(spec.path.parent))
    checkout, tracked = _checkout_of(folder)
    project = _listed(checkout, spec, tracked)
    if project.is_too_large and checkout != folder:
        note = f"a job gets only the spec's folder, since its checkout {_excess(project)}; {_remedy(project, folder)}"
        tracked = _below(folder, checkout, tracked)
        project = _listed(folder, spec, tracked)
        project.notes.append(note)
    if project.is_too_large:
        message = f"runs in a copy of {folder}, which {_excess(project)}"
        raise InvalidSpec([Problem(spec.location("job_conf"), "job_conf.script", message, _remedy(project, folder))])
    named = set(project.named_by(spec))
    settings = [name for name in named - tracked if tracked and not name.endswith(_PROGRAMS)]
    named -= {name for name in settings if _git(project.root, "check-ignore", "--", name)}  # It gives up at a link.
    project.private = sorted((_untracked(project, tracked) - named) | _protected(project, spec.path))
    if _may_run_elsewhere(spec):
        for name in project.private:
            del project.sizes[name]
        project.folders += {os.path.dirname(name) for name in project.private} - {""}
        project.left_out = [name for name in project.private if not _is_spec(project.root / name)]
        project.private = []
    if project.left_out:
        project.notes.append(
            f"the script will not find {first_few(project.left_out)}: other hosts get the files that git tracks, "
            "the source files that the script names, and `data`"
        )
    return project


def files_beside_code(
    spec: Spec, code: Collection[str], shared: Collection[Path], known: Collection[str]
) -> ProjectFiles:
    """List the files of the spec's folder that a training job gets in addition to its code.

    Nothing is refused, since such a job may need none of them.

    Args:
        code: the files that it gets in any case.
        shared: further paths that it gets links to.
        known: the files and folders that the spec names. It reads their originals, so they draw no note.
    """
    folder = Path(os.path.abspath(spec.path.parent))
    if Path.home().is_relative_to(folder) or _is_kuiper(folder):  # Those hold no single project.
        return ProjectFiles(folder)
    checkout, tracked = _checkout_of(folder)
    tracked = _below(folder, checkout, tracked)
    project = _listed(folder, spec, tracked, shared)
    project.remove([name for name in project.sizes if name in code or _is_spec(folder / name)])
    named = tuple(f"{name}/" for name in known)
    if too_large := [name for name in _leave_out_largest(project) if not f"{name}/".startswith(named)]:
        project.notes.append(
            f"a submitted job will not find {first_few(too_large)}: it gets a copy of at most {MAX_BYTES >> 20} MiB "
            f"and {MAX_FILES:,} files, and what `data` lists"
        )
    project.private = sorted(_untracked(project, tracked) | _protected(project, spec.path))
    withheld = []
    if _may_run_elsewhere(spec):
        withheld = [name for name in project.private if not (_is_document(name) or f"{name}/".startswith(named))]
        for name in project.private:
            del project.sizes[name]
        project.private = []
    if withheld:
        project.notes.append(
            f"a submitted job will not find {first_few(withheld)}: other hosts get your code, the files that git "
            "tracks, and what `data` lists"
        )
    project.left_out = [*too_large, *withheld]
    return project


def _newest_first(paths: Mapping[str, Path]) -> list[str]:
    times = {}
    for name, path in paths.items():
        with suppress(FileNotFoundError):  # Another program has removed a temporary file.
            times[name] = path.stat().st_mtime_ns
    return sorted(times, key=times.__getitem__, reverse=True)


def _protected(project: ProjectFiles, spec_file: Path) -> set[str]:
    """Return the files, apart from programs, that only their owner may read although others may read the spec."""

    def is_readable(path: Path) -> bool:
        return path.exists() and bool(path.stat().st_mode & 0o044)

    names = [name for name in project.sizes if not name.endswith(_PROGRAMS)] if is_readable(spec_file) else []
    return {name for name in names if not is_readable(project.root / name)}


def _is_document(name: str) -> bool:
    return name.endswith(DOCUMENTS) and name.count("/") < 2


def _leave_out_largest(project: ProjectFiles) -> list[str]:
    """Remove files and whole folders until the rest is within the limits, and return their names."""
    entries = list(project.partly_listed)
    project.remove(entries)
    entries += [entry for entry, _ in _largest(project, project.root)]
    project.remove(entries)
    if project.is_too_large:
        entries += sorted({name.partition("/")[0] for name in project.sizes})
        project.remove(entries)
    return entries


def _below(folder: Path, checkout: Path, tracked: Collection[str]) -> set[str]:
    """Return the tracked files below a folder of a checkout, by their paths from it."""
    prefix = "".join(f"{part}/" for part in folder.relative_to(checkout).parts)
    return {name.removeprefix(prefix) for name in tracked if name.startswith(prefix)}


def _untracked(project: ProjectFiles, tracked: Collection[str]) -> set[str]:
    others = project.sizes.keys() - set(tracked)
    public = {os.path.realpath(project.root / name) for name in tracked} if others else ()  # A link may lead to them.
    return {name for name in others if os.path.realpath(project.root / name) not in public}


def _may_run_elsewhere(spec: Spec) -> bool:
    entries = (
        [*spec.ps_ip, *spec.worker_ips] if spec.mode == "cluster" else [job.runs_on for job in spec.without(()).each()]
    )
    return bool(spec.spares) or any(entry and entry.host != LOCAL for entry in entries)


def _checkout_of(folder: Path) -> tuple[Path, set[str]]:
    """Return the git checkout that holds a folder, and its tracked files. Without one, return the folder itself."""
    top = checkout_around(folder)
    artifact = artifact_of(folder)
    if artifact and folder.is_relative_to(artifact) and not (top and top.is_relative_to(artifact)):
        return artifact, set(listed_files(artifact))  # It has the layout of the author's checkout.
    if top is None or (top != folder and (top == Path.home() or _is_kuiper(top))):  # Those hold no project of a script.
        return folder, set()
    return top, _git(top, "ls-files", "-z", "--recurse-submodules")


def _git(folder: Path, *words: str) -> set[str]:
    """Return the names that a git command lists; none if it fails."""
    command = ["git", "--no-optional-locks", "-C", str(folder), *words]
    try:
        listed = subprocess.run(command, capture_output=True, errors="surrogateescape", timeout=30).stdout
    except (OSError, subprocess.TimeoutExpired):
        listed = ""
    return set(filter(None, listed.split("\0")))


def _listed(root: Path, spec: Spec, tracked: Collection[str], datasets: Collection[Path] = ()) -> ProjectFiles:
    """Walk a folder. Links are followed, and hidden entries count only if git tracks them."""
    project, counts, modules = ProjectFiles(root), Counter[str](), dict[str, dict[str, int]]()
    shared = {os.path.realpath(expanded(path)) for path in (*data_entries(spec)[0].values(), *map(str, datasets))}
    runs = os.path.realpath(os.path.expanduser(spec.log_path))
    state = os.path.realpath(os.environ.get("XDG_STATE_HOME") or root)  # It has kuiper's records and trusted keys.
    visible = {*tracked, *(str(parent) for name in tracked if "/." in f"/{name}" for parent in Path(name).parents)}

    def visit(name: str, above: tuple[str, ...]) -> None:
        real = os.path.join(above[-1], os.path.basename(name)) if above else str(root)
        if not above or os.path.islink(real):
            real = os.path.realpath(real)
        if (name in ("kuiper", "tests") and _is_kuiper(root)) or (name and real == state):
            return
        if real in shared:
            modules[name] = {str(module.relative_to(root)): module.stat().st_size for module in _modules(root / name)}
            project.sizes |= modules[name]
        elif os.path.isfile(real) and os.access(real, os.R_OK):
            with suppress(FileNotFoundError):  # Another program has removed a temporary file.
                project.sizes[name] = os.path.getsize(real)
            counts[name.partition("/")[0]] += 1
        elif os.path.isdir(real) and os.access(real, os.R_OK | os.X_OK) and real not in above:
            entries = [] if real == runs and name else sorted(os.listdir(real))
            if name and not set(entries).isdisjoint(_MARKERS):
                return
            before = len(project.sizes)
            for entry in entries:
                below = os.path.join(name, entry)
                is_wanted = entry not in _CACHES and (entry[0] != "." or below in visible or entry in _ROOT_MARKERS)
                if is_wanted and counts[below.partition("/")[0]] < _COUNTED:
                    visit(below, (*above, real))
            if name and len(project.sizes) == before:
                project.folders.append(name)

    visit("", ())
    for names in filter(None, modules.values()):
        if not _is_any_used(names, project, spec):  # The folder is then one link, which os.walk enters as a whole.
            project.remove(names)
    stand_in = os.path.relpath(runs, os.path.realpath(root))
    if "/" not in stand_in and stand_in[0] != "." and not os.path.lexists(runs):  # The first submit creates it.
        project.folders.append(stand_in)
    project.partly_listed = [name for name, count in counts.items() if count >= _COUNTED]
    return project


def _is_kuiper(folder: Path) -> bool:
    """Return True for a clone of kuiper, where users of `manager.py` keep their specs."""
    return (folder / "manager.py").is_file() and (folder / "kuiper" / "__init__.py").is_file()


def _modules(folder: Path) -> Iterator[Path]:
    """Yield the Python files in a folder of `data` and in its packages. They are code, so a job gets copies."""
    if folder.is_dir():
        yield from filter(Path.is_file, folder.glob("*.py"))
        for package in folder.glob("*/__init__.py"):
            yield from _modules(package.parent)


def _is_any_used(modules: Collection[str], project: ProjectFiles, spec: Spec) -> bool:
    """Return True if the spec, or another file that it leads to, imports one of some modules or names its file."""
    others = [name for name in project.named_by(spec) if name not in modules]
    text = "\n".join([str(spec.job_conf), *((project.root / name).read_text(errors="replace") for name in others)])
    paths = [PurePosixPath(name) for name in modules]
    stems = "|".join(re.escape(path.parent.name if path.stem == "__init__" else path.stem) for path in paths)
    dotted = "|".join(re.escape(f"{path.parent.name}.{path.stem}") for path in paths)
    return bool(re.search(rf"(?m)^\s*(from|import)\s[^#\n]*\b({stems})\b|\b(({stems})\.py|{dotted})\b", text))


def _excess(project: ProjectFiles) -> str:
    size = sum(project.sizes.values()) / 2**20
    return f"has {size:,.0f} MiB in {len(project.sizes):,} files (the limit is {MAX_BYTES >> 20} MiB and {MAX_FILES:,})"


def _remedy(project: ProjectFiles, spec_folder: Path) -> str:
    """Name the largest folders, and the `data` line that brings the project within the limits."""
    largest = _largest(project, spec_folder)
    entries = [(os.path.relpath(project.root / entry, spec_folder), amount) for entry, amount in largest]
    named = ", ".join(f"{entry} has {amount}" for entry, amount in entries)
    line = ", ".join(entry if re.fullmatch(r"[\w./-]+", entry) else repr(entry) for entry, _ in entries)
    return f"{named}: add `data: [{line}]` to share instead of copying, or move what the script does not need"


def _largest(project: ProjectFiles, spec_folder: Path) -> list[tuple[str, str]]:
    """Return up to six files and folders without which a project is within the limits, each with its size."""
    rest, entries = ProjectFiles(project.root, dict(project.sizes)), list[tuple[str, str]]()
    while rest.is_too_large and len(entries) < 6:
        by_files = sum(rest.sizes.values()) <= MAX_BYTES
        weights = Counter[str]()
        for name, size in rest.sizes.items():
            weights.update(dict.fromkeys(_entries_of(name, project, spec_folder), 1 if by_files else size))
        # The deepest folder with most of the weight, since a job may write to the folders beside it.
        most = 0.9 * max(weights.values())
        heavy = [entry for entry in weights if weights[entry] >= most]
        largest = max(heavy, key=lambda entry: (entry.count("/"), weights[entry]))
        entries.append((largest, f"{weights[largest]:,} files" if by_files else f"{weights[largest] / 2**20:,.0f} MiB"))
        rest.remove([largest])
    return entries


def _entries_of(name: str, project: ProjectFiles, spec_folder: Path) -> list[str]:
    """Return the folders of a file that do not also hold the spec, or else the file itself."""
    return [str(each) for each in Path(name).parents if not spec_folder.is_relative_to(project.root / each)] or [name]


def _words(text: str) -> set[str]:
    return {*re.findall(r"\w+", text), *re.findall(r"[\w-]+", text), *re.findall(r"[\w.-]+", text)}


def _is_named(path: PurePosixPath, words: Collection[str]) -> bool:
    stem = path.parent.name if path.stem in ("__init__", "__main__") else path.stem
    return path.name in words if path.suffix not in _IMPORTED else stem in words


def _is_spec(path: Path) -> bool:
    is_yaml = path.suffix in (".yml", ".yaml") and path.exists()
    return is_yaml and bool(re.search(rb"(?m)^(job_conf|job_name):", path.read_bytes()))
