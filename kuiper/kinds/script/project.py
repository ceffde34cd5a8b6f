"""The files of the project that a script job gets a copy of."""

from __future__ import annotations

import os
import re
import subprocess
from collections import Counter
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath

from kuiper.config.artifact_manifest import artifact_of, listed_files
from kuiper.files.user_paths import expanded
from kuiper.results.notes import first_few
from kuiper.script.work_folder import Layout
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.job import Spec
from kuiper.spec.provision import data_entries
from kuiper.spec.schema import InvalidSpec, Problem

MAX_BYTES, MAX_FILES = 50 << 20, 1000
_COUNTED = 20 * MAX_FILES
"""No more files of one top-level folder are counted, since a dataset may have millions."""
_CACHES = ("__pycache__", "node_modules")
_MARKERS = ("pyvenv.cfg", "conda-meta", ".code")
"""A folder with one of these is an environment, or holds the runs of other specs."""
_IMPORTED = (".py", ".yaml", ".yml")
"""Files that other files name without their suffix, in imports and in Hydra's defaults."""
_SOURCES = (*_IMPORTED, ".sh", ".json", ".toml", ".ini", ".cfg")


@dataclass
class ScriptProject:
    """The files below one folder that a job gets, by their relative paths.

    Attributes:
        root: the git checkout that holds the spec, or the spec's folder.
        folders: the empty ones.
        private: the files that stay on this machine if the job runs elsewhere.
        left_out: those of them that this job does not get.
        notes: lines for the user about what a job will not find.
    """

    root: Path
    sizes: dict[str, int] = field(default_factory=dict)
    folders: list[str] = field(default_factory=list)
    private: list[str] = field(default_factory=list)
    left_out: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)

    @property
    def is_too_large(self) -> bool:
        return len(self.sizes) > MAX_FILES or sum(self.sizes.values()) > MAX_BYTES

    def layout(self, spec: Spec) -> Layout:
        """Return what a host needs to know beside the contents of the files."""
        paths = {name: self.root / name for name in sorted(self.sizes)}
        return {
            "start": os.path.relpath(spec.path.parent, self.root),
            "files": list(paths),
            "executables": [name for name, path in paths.items() if path.stat().st_mode & 0o100],
            "folders": sorted(self.folders),
            "specs": [name for name, path in paths.items() if _is_spec(path)],
            "left_out": self.left_out[:4],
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


def project_of(spec: Spec) -> ScriptProject:
    """List the files that the jobs of a spec get.

    Raises:
        InvalidSpec: even the spec's folder is too large.
    """
    folder = Path(os.path.normpath(spec.path.parent))
    checkout, tracked = _checkout_of(folder)
    project = _listed(checkout, spec, tracked)
    if project.is_too_large and checkout != folder:
        note = f"a job gets only the spec's folder, since its checkout {_excess(project)}; {_remedy(project, folder)}"
        prefix = f"{folder.relative_to(checkout).as_posix()}/"
        tracked = {name.removeprefix(prefix) for name in tracked if name.startswith(prefix)}
        project = _listed(folder, spec, tracked)
        project.notes.append(note)
    if project.is_too_large:
        message = f"runs in a copy of {folder}, which {_excess(project)}"
        raise InvalidSpec([Problem(spec.location("job_conf"), "job_conf.script", message, _remedy(project, folder))])
    public = {os.path.realpath(project.root / name) for name in tracked}  # also where a link leads to them
    untracked = {name for name in project.sizes if os.path.realpath(project.root / name) not in public}
    project.private = sorted(untracked - set(project.named_by(spec)))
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


def _may_run_elsewhere(spec: Spec) -> bool:
    entries = (
        [*spec.ps_ip, *spec.worker_ips] if spec.mode == "cluster" else [job.runs_on for job in spec.without(()).each()]
    )
    return bool(spec.spares) or any(entry and entry.host != LOCAL for entry in entries)


def _checkout_of(folder: Path) -> tuple[Path, set[str]]:
    """Return the git checkout that holds a folder, and its tracked files. Without one, return the folder itself."""
    top = next((each for each in (folder, *folder.parents) if (each / ".git").exists()), None)
    artifact = artifact_of(folder)
    if artifact and folder.is_relative_to(artifact) and not (top and top.is_relative_to(artifact)):
        return artifact, set(listed_files(artifact))  # It has the layout of the author's checkout.
    if top is None or (top != folder and (top == Path.home() or _is_kuiper(top))):  # Those hold no project of a script.
        return folder, set()
    command = ["git", "--no-optional-locks", "-C", str(top), "ls-files", "-z", "--recurse-submodules"]
    try:
        listed = subprocess.run(command, capture_output=True, errors="surrogateescape", timeout=30).stdout
    except (OSError, subprocess.TimeoutExpired):
        listed = ""
    return top, set(filter(None, listed.split("\0")))


def _listed(root: Path, spec: Spec, tracked: Collection[str]) -> ScriptProject:
    """Walk a folder. Links are followed, and hidden entries count only if git tracks them."""
    project, counts = ScriptProject(root), Counter[str]()
    shared = {os.path.realpath(expanded(path)) for path in data_entries(spec)[0].values()}
    runs = os.path.realpath(os.path.expanduser(spec.log_path))
    visible = {*tracked, *(str(parent) for name in tracked if "/." in f"/{name}" for parent in Path(name).parents)}

    def visit(name: str, above: tuple[str, ...]) -> None:
        path = root / name
        real = os.path.realpath(path)
        if name in ("kuiper", "tests") and _is_kuiper(root):
            return
        if real in shared:
            project.sizes |= {str(module.relative_to(root)): module.stat().st_size for module in _modules(path)}
        elif os.path.isfile(real) and os.access(real, os.R_OK):
            project.sizes[name] = os.path.getsize(real)
            counts[name.partition("/")[0]] += 1
        elif os.path.isdir(real) and os.access(real, os.R_OK | os.X_OK) and real not in above:
            entries = [] if real == runs and name else sorted(os.listdir(real))
            if name and not set(entries).isdisjoint(_MARKERS):
                return
            before = len(project.sizes)
            for entry in entries:
                below = os.path.join(name, entry)
                is_wanted = entry not in _CACHES and (not entry.startswith(".") or below in visible)
                if is_wanted and counts[below.partition("/")[0]] < _COUNTED:
                    visit(below, (*above, real))
            if name and len(project.sizes) == before:
                project.folders.append(name)

    visit("", ())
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


def _excess(project: ScriptProject) -> str:
    size = sum(project.sizes.values()) / 2**20
    return f"has {size:,.0f} MiB in {len(project.sizes):,} files (the limit is {MAX_BYTES >> 20} MiB and {MAX_FILES:,})"


def _remedy(project: ScriptProject, spec_folder: Path) -> str:
    """Name the largest folders, and the `data` line that brings the project within the limits."""
    sizes, entries = dict(project.sizes), list[tuple[str, str]]()
    while ScriptProject(project.root, sizes).is_too_large and len(entries) < 6:
        by_files = sum(sizes.values()) <= MAX_BYTES
        weights = Counter[str]()
        for name, size in sizes.items():
            weights.update(dict.fromkeys(_entries_of(name, project, spec_folder), 1 if by_files else size))
        # The deepest folder with most of the weight, since a script may write to the folders beside it.
        most = 0.9 * max(weights.values())
        heavy = [entry for entry in weights if weights[entry] >= most]
        largest = max(heavy, key=lambda entry: (entry.count("/"), weights[entry]))
        inside = [name for name in sizes if f"{name}/".startswith(f"{largest}/")]
        amount = f"{len(inside):,} files" if by_files else f"{weights[largest] / 2**20:,.0f} MiB"
        entries.append((os.path.relpath(project.root / largest, spec_folder), amount))
        for name in inside:
            del sizes[name]
    named = ", ".join(f"{entry} has {amount}" for entry, amount in entries)
    line = ", ".join(entry if re.fullmatch(r"[\w./-]+", entry) else repr(entry) for entry, _ in entries)
    return f"{named}: add `data: [{line}]` to share instead of copying, or move what the script does not need"


def _entries_of(name: str, project: ScriptProject, spec_folder: Path) -> list[str]:
    """Return the folders of a file that do not also hold the spec, or else the file itself."""
    return [str(each) for each in Path(name).parents if not spec_folder.is_relative_to(project.root / each)] or [name]


def _words(text: str) -> set[str]:
    return {*re.findall(r"\w+", text), *re.findall(r"[\w-]+", text), *re.findall(r"[\w.-]+", text)}


def _is_named(path: PurePosixPath, words: Collection[str]) -> bool:
    stem = path.parent.name if path.stem in ("__init__", "__main__") else path.stem
    return path.name in words if path.suffix not in _IMPORTED else stem in words


def _is_spec(path: Path) -> bool:
    is_yaml = path.suffix in (".yml", ".yaml")
    return is_yaml and bool(re.search(rb"(?m)^(job_conf|job_name):", path.read_bytes()))
