"""Select the files of the project that a job gets a copy of, and decide which of them stay on this machine."""

import os
import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath

from kuiper.errors import SpecError
from kuiper.files.user_paths import expanded
from kuiper.kinds.needed_files import NeededFiles, file_names_in
from kuiper.kinds.private_files import PROGRAMS, Privacy, spelled_paths
from kuiper.kinds.training.dataset_paths import dataset_paths
from kuiper.results.notes import first_few
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.job import Spec
from kuiper.spec.provision import data_entries
from kuiper.spec.schema import InvalidSpec, Problem
from kuiper.work.folder import DOCUMENTS, MAX_BYTES, MAX_FILES, MODULE_SUFFIXES, Layout, is_environment

GROUPS = "groups"
_COUNTED = 20 * MAX_FILES
"""No more files of one folder are listed, since a dataset may have millions."""
_CACHES = ("__pycache__", "node_modules", ".git", ".code", ".cache", ".ipynb_checkpoints")
_RECORDS = ("study.json", "*/job.json", "*/*/job.json")
"""A folder of a log_path that has one of these is kuiper's own."""
_IMPORTED = (".py", ".yaml", ".yml")
"""Files that other files name without their suffix, in imports and in Hydra's defaults."""
_SOURCES = (*_IMPORTED, ".sh", ".json", ".toml", ".ini", ".cfg")
_NO_LEFTOVER = re.compile(r"(^|/)\.|\.(egg|dist)-info/|\.(ya?ml|toml|ini|cfg|pyx|c|cc|cpp|cuh?|h|hpp|jl|R|lua|js)$")
"""Hidden files, the metadata of packages, configuration files, and sources in other languages."""
_PROSE = re.compile(r'(?ms)\A(?:\s*#[^\n]*)*+\s*""".*?"""|^[ \t]*#[^\n]*')
"""A module's docstring, or a comment line."""


@dataclass
class ProjectFiles:
    """The files below one folder that a job gets, by their relative paths.

    Attributes:
        root: the spec's folder; for a script, the git checkout that holds it.
        on_path: the originals of a training job's files from PYTHONPATH, by their names in a snapshot.
        folders: the empty ones.
        code: the files that a training job may use unnoticed: modules, their packages, and the files that they name.
        private: the files that may not leave this machine, also those of `on_path`.
        shared: the paths of `data` and of the dataset. A job gets links to them.
        environments: the virtual and conda environments. A job gets links to them too.
        left_out: the files and folders that this job does not get, although the spec does not ignore them.
        untracked: the files that a script may not read, since a run by hand may have left them.
        partly_listed: the folders with too many files to list.
        notes: lines for the user about what a job will not find.
    """

    root: Path
    sizes: dict[str, int] = field(default_factory=dict)
    on_path: dict[str, Path] = field(default_factory=dict)
    folders: list[str] = field(default_factory=list)
    code: set[str] = field(default_factory=set)
    private: list[str] = field(default_factory=list)
    shared: list[str] = field(default_factory=list)
    environments: list[str] = field(default_factory=list)
    left_out: list[str] = field(default_factory=list)
    untracked: list[str] = field(default_factory=list)
    partly_listed: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)

    def remove(self, names: Collection[str]) -> None:
        """Leave out some files."""
        for name in names:
            del self.sizes[name]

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
            "on_path": dict(sorted(_within(self.on_path, self.root))),
            "datasets": [name for name, is_path in dataset_paths(spec).items() if is_path],
            "environments": self.environments,
            "untracked": [name for name in self.untracked if name in paths],
        }

    def named_by(self, spec: Spec) -> list[str]:
        """Return the source and configuration files that a spec names, or that such a file names."""
        modules = (path.read_text(errors="replace") for path in self.on_path.values() if path.suffix == ".py")
        words = _words(" ".join([_settings(spec), *spec.allow, *modules]))
        waiting = {name for name in self.sizes if name.endswith(_SOURCES) and not _is_spec(self.root / name)}
        found: list[str] = []
        while named := sorted(name for name in waiting if _is_named(PurePosixPath(name), words)):
            waiting -= set(named)
            found += named
            for name in named:
                words |= _words(_without_prose((self.root / name).read_text(errors="replace")))
        return found


def has_work_folder(spec: Spec) -> bool:
    """Return True if the jobs of a spec run code of the user's, and so get a copy of the project."""
    return spec.is_script or bool(spec.allow)


def missing_data(spec: Spec) -> Iterator[Problem]:
    """Yield a problem for each path of `data` that this machine does not have. A script may download into a folder."""
    created = [path for path in data_entries(spec)[0].values() if not Path(path).suffix] if spec.is_script else []
    for path in spec.data:
        if path not in created and not os.path.exists(expanded(path)):
            message = f"names {path}, and there is no {expanded(path)} on this machine"
            yield Problem(spec.location("data"), "data", message, "correct it; a relative path begins beside the spec")


def project_of(spec: Spec, on_path: Mapping[str, Path] | None = None) -> ProjectFiles:
    """Select the files that the jobs of a spec get.

    Args:
        on_path: the files of a training job's modules from PYTHONPATH, by their names in a snapshot.

    Raises:
        SpecError: git fails, the project is too large, or a job on another host would miss a private file.
    """
    privacy = Privacy(spec.path)
    is_whole_checkout = spec.is_script and not _is_kuiper(privacy.top)
    project = _Listing(privacy.top if is_whole_checkout else _folder(spec), spec, on_path or {}, privacy).project()
    if spec.is_script:
        _refuse_too_large(project, spec)
        project.untracked = _leftovers(project, spec, privacy)
    else:
        _limit_training_files(project, spec, privacy)
    private = _private_files(project, spec, privacy)
    if private and _may_run_elsewhere(spec):
        _refuse_missing(project, spec, private)
        _withhold(project, spec, private)
    else:
        project.private = sorted({name for name, path in _originals(project) if path in private})
    return project


class _Listing:
    """Walks a project and follows links. It skips what `ignore` lists, environments, caches and kuiper's records."""

    def __init__(self, root: Path, spec: Spec, on_path: Mapping[str, Path], privacy: Privacy) -> None:
        self._spec, self._folder, self._privacy = spec, _folder(spec), privacy
        self._ignored = [Path(os.path.normpath(self._folder / expanded(entry))) for entry in spec.ignore]
        if any(map(self._folder.is_relative_to, self._ignored)):
            problem = Problem(spec.location("ignore"), "ignore", "lists the spec's own folder", "name folders in it")
            raise InvalidSpec([problem])
        on_path = {name: Path(os.path.abspath(path)) for name, path in on_path.items()}
        on_path = {name: path for name, path in on_path.items() if not any(map(path.is_relative_to, self._ignored))}
        self._project = ProjectFiles(root, on_path=on_path)
        datasets = [str(self._folder / name) for name, is_path in dataset_paths(spec).items() if is_path]
        self._shared = {os.path.realpath(expanded(path)) for path in (*data_entries(spec)[0].values(), *datasets)}
        self._runs = os.path.realpath(os.path.expanduser(spec.log_path))
        self._state = os.path.realpath(os.environ.get("XDG_STATE_HOME") or root)  # It has kuiper's trusted keys.

    def project(self) -> ProjectFiles:
        project, real_root = self._project, os.path.realpath(self._project.root)
        self._add_folder("", (real_root,))
        for name in project.shared:
            self._add_shared_modules(name)
        stand_in = os.path.relpath(self._runs, real_root)
        if "/" not in stand_in and stand_in[0] != "." and not os.path.lexists(self._runs):  # The first submit makes it.
            project.folders.append(stand_in)
        return project

    def _add(self, name: str, above: tuple[str, ...]) -> int:
        """Add a file or folder, given the real paths of the folders above it. Return the number of its files."""
        real = os.path.join(above[-1], os.path.basename(name))
        real = os.path.realpath(real) if os.path.islink(real) else real
        if real in self._shared:
            self._project.shared.append(name)
        elif os.path.isdir(real) and is_environment(real):
            self._project.environments.append(name)
        elif real == self._state or (self._ignored and self._project.root / name in self._ignored):
            pass
        elif os.path.isfile(real) and os.access(real, os.R_OK):
            with suppress(FileNotFoundError):  # Another program has removed a temporary file.
                self._project.sizes[name] = os.path.getsize(real)
            return 0 if name.endswith(PROGRAMS) else 1
        elif os.path.isdir(real) and os.access(real, os.R_OK | os.X_OK) and real not in above:
            return self._add_folder(name, (*above, real))
        return 0

    def _add_folder(self, name: str, above: tuple[str, ...]) -> int:
        project, before, count = self._project, len(self._project.sizes), 0
        if name and os.path.exists(os.path.join(above[-1], "CACHEDIR.TAG")):
            return 0
        for entry in sorted(self._entries(Path(above[-1])), key=lambda entry: (not entry.endswith(PROGRAMS), entry)):
            if count >= _COUNTED and not self._folder.is_relative_to(project.root / name):
                project.partly_listed = [*(set(project.partly_listed) - _below([name], project.partly_listed)), name]
                return MAX_FILES  # The folders beside this one may hold code, so they are still listed.
            count += self._add(os.path.join(name, entry), above)
        if name and len(project.sizes) == before:
            project.folders.append(name)
        return count

    def _entries(self, folder: Path) -> set[str]:
        entries = set(os.listdir(folder))
        is_log_path = str(folder) == self._runs or ".code" in entries
        if is_log_path:
            entries = {each for each in entries if not any(any((folder / each).glob(one)) for one in _RECORDS)}
        if _is_home(folder) or (is_log_path and folder != self._folder):
            entries = {each for each in entries if each[0] != "." or self._privacy.is_tracked(folder / each)}
        if "manager.py" in entries and _is_kuiper(folder):
            entries -= {"kuiper", "tests"}
        return entries.difference(_CACHES)

    def _add_shared_modules(self, name: str) -> None:
        """Add the modules of a shared folder if the job uses any. Otherwise it is one link, which os.walk enters."""
        project = self._project
        modules = {str(path.relative_to(project.root)): path.stat().st_size for path in _modules(project.root / name)}
        project.sizes |= modules
        if modules and not _is_any_used(modules, project, self._spec):
            project.remove(modules)


def _refuse_too_large(project: ProjectFiles, spec: Spec) -> None:
    sizes = {name: size for name, size in project.sizes.items() if not name.endswith(PROGRAMS)}
    if not (project.partly_listed or _is_too_large(sizes)):
        return
    largest = _largest(sizes, project, spec)
    message = (
        f"runs in a copy of {project.root}, which has {sum(sizes.values()) / 2**20:,.0f} MiB in {len(sizes):,} files "
        f"beside its programs (the limit is {MAX_BYTES >> 20} MiB and {MAX_FILES:,})"
    )
    amounts = ", ".join(f"{_from_spec(project.root / name, spec)} has {amount}" for name, amount in largest.items())
    remedy = f"{amounts}: {_data_or_ignore([project.root / name for name in largest], spec)}"
    raise InvalidSpec([Problem(spec.location("job_conf"), "job_conf.script", message, remedy)])


def _leftovers(project: ProjectFiles, spec: Spec, privacy: Privacy) -> list[str]:
    """Return the files that are neither part of a script's project nor named as its inputs."""
    without_resume = re.sub(r"""resume': ('.*?'|".*?")""", "", _settings(spec))
    named = spelled_paths(without_resume, _folder(spec))
    names = [name for name in project.sizes if not _NO_LEFTOVER.search(name)]
    paths = {project.root / name for name in names if not privacy.is_input(project.root / name, named)}
    if any(path.suffix == ".json" for path in paths):
        for source in (project.root / name for name in project.named_by(spec)):
            text = source.read_text(errors="replace")
            spelled = spelled_paths(text, _folder(spec)) | spelled_paths(text, source.parent)
            paths -= {path for path in spelled if path.suffix == ".json"}
    return sorted(str(path.relative_to(project.root)) for path in paths if not _is_program(path))


def _is_program(path: Path) -> bool:
    with suppress(OSError), open(path, "rb") as file:  # Some file systems call every file executable.
        return os.access(path, os.X_OK) and file.read(4).startswith((b"#!", b"\x7fELF", b"\xcf\xfa\xed\xfe"))
    return False


def _limit_training_files(project: ProjectFiles, spec: Spec, privacy: Privacy) -> None:
    """Keep the code of a training job, and as many other files as the limits allow. It may need none of those."""
    project.code = _code(project, spec, privacy)
    refuse_large_code(f"beside the spec in {project.root}", {name: project.sizes[name] for name in project.code})
    others = project.sizes.keys() - project.code
    if _is_home(project.root) or _is_kuiper(project.root):  # Those hold no single project.
        project.remove(others)
        project.folders = []
        return
    project.remove([name for name in others if _is_spec(project.root / name)])
    sizes = {name: project.sizes[name] for name in others & project.sizes.keys() if not name.endswith(PROGRAMS)}
    entries = list(_largest(sizes, project, spec))
    rest = _without(entries, sizes)
    if _is_too_large(rest):
        entries += sorted({name.partition("/")[0] for name in rest})
    project.remove(_below(entries, sizes))
    project.folders = sorted(set(project.folders) - _below(entries, project.folders))
    project.left_out = sorted(set(entries) - _below(dataset_paths(spec), entries))  # It reads their originals.
    if project.left_out:
        project.notes.append(
            f"a submitted job will not find {first_few(project.left_out)}, since it gets a copy of at most "
            f"{MAX_BYTES >> 20} MiB and {MAX_FILES:,} files; "
            + _data_or_ignore([project.root / name for name in project.left_out[:6]], spec)
        )


def _code(project: ProjectFiles, spec: Spec, privacy: Privacy) -> set[str]:
    """Return the modules, the files of their packages and of `groups`, and the files that the modules name."""
    allowed = {prefix.partition(".")[0] for prefix in spec.allow}

    def counts(name: str) -> bool:
        is_allowed = name.partition("/")[0].removesuffix(".py") in allowed and name.endswith(MODULE_SUFFIXES)
        return is_allowed or not ("/." in f"/{name}" or privacy.objection(project.root / name))

    modules = {name for name in project.sizes if name.endswith(MODULE_SUFFIXES) and counts(name)}
    rest = project.sizes.keys() - modules - _below(dataset_paths(spec), project.sizes)
    packages = [os.path.dirname(name) for name in modules if name.endswith("/__init__.py")]
    named = {each for name in modules if rest and name.endswith(".py") for each in file_names_in(project.root / name)}
    files = _below([GROUPS, *packages], rest) | {name for name in rest if os.path.basename(name) in named}
    if sum(project.sizes[name] for name in files) > MAX_BYTES:  # The data of an unrelated clone must not stop the job.
        needed = NeededFiles({project.root / name for name in modules | files}, project.root, ()).of("", spec.allow)
        tops = {GROUPS, *(path.relative_to(project.root).parts[0] for path in needed)}
        files = _below(tops, files)
    return modules | set(filter(counts, files))


def refuse_large_code(where: str, sizes: Mapping[str, int]) -> None:
    """Raise SpecError if files are too large to be code; names the largest."""
    if sum(sizes.values()) <= MAX_BYTES:
        return
    largest = sorted(sizes, key=lambda name: -sizes[name])[:3]
    said = ", ".join(f"{name} ({sizes[name] / (1 << 20):.0f} MiB)" for name in largest)
    raise SpecError(
        f"the code {where} has {sum(sizes.values()) >> 20} MiB, and at most {MAX_BYTES >> 20} "
        f"can be kept with a run; the largest files are {said}",
        "move data out of the packages, and list it under `data`; beside the spec, `ignore` leaves a folder out",
    )


def _private_files(project: ProjectFiles, spec: Spec, privacy: Privacy) -> dict[Path, str]:
    """Return the reason for each file that other hosts do not get. They get all that `data` lists."""
    spelled = spelled_paths(_settings(spec), _folder(spec))
    named = {project.root / name for name in project.named_by(spec)}
    data = [Path(expanded(path)) for path in spec.data]
    private = {}
    for path in {path for _, path in _originals(project) if not any(map(path.is_relative_to, data))}:
        if objection := privacy.objection(path):
            private[path] = objection
        elif path.is_relative_to(project.root) and not (path in named or privacy.is_input(path, spelled)):
            private[path] = "git does not track it"
    return private


def _refuse_missing(project: ProjectFiles, spec: Spec, private: Mapping[Path, str]) -> None:
    """Raise InvalidSpec if the job's sources import a private file, choose it with Hydra, or spell its whole path."""
    search = NeededFiles({path for _, path in _originals(project)}, _folder(spec), private)
    needed = search.of(_settings(spec) if spec.is_script else "", spec.allow)
    if settings := [path for path in private if path.suffix in (".yaml", ".yml")]:  # Hydra's `defaults` name them.
        text = "\n".join((project.root / name).read_text(errors="replace") for name in project.named_by(spec))
        for entry in re.findall(r"(?m)^\s*- ([^#\n]*)", text):
            words = set(re.findall(r"[\w$-]+", entry))  # An interpolation may choose any file of its group.
            needed |= {path for path in settings if path.parent.name in words and words & {path.stem, "$"}}
    missing = sorted(path for path in needed & private.keys() if not (path.name.endswith(DOCUMENTS) or _is_spec(path)))
    if missing:
        reasons = first_few([f"{_from_spec(path, spec)} ({private[path]})" for path in missing])
        message = f"uses private files, which other hosts do not get: {reasons}"
        raise InvalidSpec([Problem(spec.location("job_conf"), "job_conf", message, _data_or_ignore(missing, spec))])


def _withhold(project: ProjectFiles, spec: Spec, private: Collection[Path]) -> None:
    names = sorted(name for name in project.sizes if project.root / name in private)
    project.remove(names)
    project.on_path = {name: path for name, path in project.on_path.items() if path not in private}
    visible = [name for name in names if "/." not in f"/{name}"]
    project.folders += {os.path.dirname(name) for name in visible} - {""}
    missed = sorted(set(visible) - _below(dataset_paths(spec), visible))
    missed = [name for name in missed if not (_is_document(name) or _is_spec(project.root / name))]
    project.left_out += missed
    if missed:
        project.notes.append(
            f"a job on another host will not find {first_few(missed)}: it gets private files only if `data` lists them"
        )


def _originals(project: ProjectFiles) -> list[tuple[str, Path]]:
    return [*((name, project.root / name) for name in project.sizes), *project.on_path.items()]


def _data_or_ignore(paths: Iterable[Path], spec: Spec) -> str:
    entries = [_from_spec(path, spec) for path in paths]
    line = ", ".join(entry if re.fullmatch(r"[\w./-]+", entry) else repr(entry) for entry in entries)
    return f"add `data: [{line}]` to share what the job reads, or `ignore: [{line}]` for what it does not need"


def _folder(spec: Spec) -> Path:
    return Path(os.path.abspath(spec.path.parent))


def _from_spec(path: Path, spec: Spec) -> str:
    return os.path.relpath(path, _folder(spec))


def _settings(spec: Spec) -> str:
    return " ".join(str(job.job_conf) for job in spec.without(()).each())


def _below(entries: Iterable[str], names: Iterable[str]) -> set[str]:
    """Return the names that are one of some entries, or lie in one."""
    prefixes = tuple(f"{entry}/" for entry in entries)
    return {name for name in names if f"{name}/".startswith(prefixes)}


def _without(entries: Iterable[str], sizes: Mapping[str, int]) -> dict[str, int]:
    return {name: sizes[name] for name in sorted(sizes.keys() - _below(entries, sizes))}


def _is_too_large(sizes: Mapping[str, int]) -> bool:
    return len(sizes) > MAX_FILES or sum(sizes.values()) > MAX_BYTES


def _largest(sizes: Mapping[str, int], project: ProjectFiles, spec: Spec) -> dict[str, str]:
    """Return the size of each of up to six files and folders without which the rest is within the limits."""
    entries = dict.fromkeys(sorted(project.partly_listed), "too many files to count")
    while _is_too_large(sizes := _without(entries, sizes)) and len(entries) < 6:
        by_files = sum(sizes.values()) <= MAX_BYTES
        weights = Counter[str]()
        for name, size in sizes.items():
            weights.update(dict.fromkeys(_entries_of(name, project, _folder(spec)), 1 if by_files else size))
        # The deepest folder with most of the weight, since a job may write to the folders beside it.
        most = 0.9 * max(weights.values())
        heavy = [entry for entry in weights if weights[entry] >= most]
        largest = max(heavy, key=lambda entry: (entry.count("/"), weights[entry]))
        entries[largest] = f"{weights[largest]:,} files" if by_files else f"{weights[largest] / 2**20:,.0f} MiB"
    return entries


def _within(on_path: Mapping[str, Path], folder: Path) -> Iterator[tuple[str, str]]:
    """Yield the name and the path from a folder of each file whose entry of PYTHONPATH lies in or near it."""
    top = folder.resolve()
    for name, path in on_path.items():
        entry = path.parents[name.count("/")].resolve()
        way = Path(os.path.relpath(entry, top))
        leads_back = os.pardir in way.parts and (entry / name).is_relative_to(top)  # The copy has another name.
        if way.parts.count(os.pardir) <= 2 and not leads_back:  # as from configs/experiment/
            yield name, str(way / name)


def _is_home(folder: Path) -> bool:
    """Return True for the home folder, and for those above it."""
    return Path.home().resolve().is_relative_to(folder.resolve())


def _newest_first(paths: Mapping[str, Path]) -> list[str]:
    times = {}
    for name, path in paths.items():
        with suppress(FileNotFoundError):  # Another program has removed a temporary file.
            times[name] = path.stat().st_mtime_ns
    return sorted(times, key=times.__getitem__, reverse=True)


def _is_document(name: str) -> bool:
    return name.endswith(DOCUMENTS) and name.count("/") < 2


def _may_run_elsewhere(spec: Spec) -> bool:
    entries = (
        [*spec.ps_ip, *spec.worker_ips] if spec.mode == "cluster" else [job.runs_on for job in spec.without(()).each()]
    )
    return bool(spec.spares) or any(entry and entry.host != LOCAL for entry in entries)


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


def _entries_of(name: str, project: ProjectFiles, spec_folder: Path) -> list[str]:
    """Return the folders of a file that do not also hold the spec, or else the file itself."""
    return [str(each) for each in Path(name).parents if not spec_folder.is_relative_to(project.root / each)] or [name]


def _without_prose(source: str) -> str:
    """Keep only the file names in prose. A sentence about "training" does not refer to training.py."""
    return _PROSE.sub(lambda prose: " ".join(re.findall(r"[\w.-]+\.\w+", prose[0])), source)


def _words(text: str) -> set[str]:
    return {*re.findall(r"\w+", text), *re.findall(r"[\w-]+", text), *re.findall(r"[\w.-]+", text)}


def _is_named(path: PurePosixPath, words: Collection[str]) -> bool:
    stem = path.parent.name if path.stem in ("__init__", "__main__") else path.stem
    return path.name in words if path.suffix not in _IMPORTED else stem in words


def _is_spec(path: Path) -> bool:
    is_yaml = path.suffix in (".yml", ".yaml") and path.exists()
    return is_yaml and bool(re.search(rb"(?m)^(job_conf|job_name):", path.read_bytes()))
