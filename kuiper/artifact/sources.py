"""The user's own files in an artifact: the code that the runs used, own choices, and small input files."""

import os
import re
import shlex
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from pathlib import Path, PurePosixPath
from typing import Any

from kuiper.agent import inputs
from kuiper.artifact.aliases import LOGS, Aliases, is_path
from kuiper.artifact.clues import AUTHOR, git_clues
from kuiper.artifact.records import Files, RunRecords, encoded, some
from kuiper.artifact.scripts import ScriptFiles
from kuiper.cluster.files import read_json
from kuiper.cluster.paths import ARTIFACT, code_folder
from kuiper.cluster.prepare.code import SPEC
from kuiper.cluster.prepare.used_code import UsedCode
from kuiper.cluster.restart.earlier_run import record_of
from kuiper.cluster.runs.relocation import recorded_spec
from kuiper.config.bounds.topology import read_edges
from kuiper.errors import ConflictError, SpecError
from kuiper.identity.code_digest import file_digest
from kuiper.kinds.private_files import Privacy, spelled_paths
from kuiper.kinds.project import GROUPS
from kuiper.results.preprocessing import PREPROCESSING
from kuiper.results.variables import VARIABLE
from kuiper.spec import source
from kuiper.spec.weights import staged_name
from kuiper.work.folder import MODULE_SUFFIXES

SMALL_BYTES = 1 << 20
"""The largest input file that is included."""
_DATASETS = "dataset", "client_dataset"
_LICENCE = re.compile(r"(?i)(un)?(licen[cs]e|copying|notice)(-[\w.-]+|\.(md|txt|rst|lesser))?")
_TERMS = re.compile(r"(?i)copyright|licensed|public (domain|licen[cs]e)")
"""A file of such a name without these words may be a licence key."""
_MODEL = "ps/model.json"
_VERSION = "kuiper/__init__.py"
"""The one file of kuiper that is always listed, so that a replay notices another release."""


class Sources:
    """Collects the files of some runs, the newest first.

    Attributes:
        files: those that lie beside the spec, and the copies of the code in `logs/.code`.
        absent: the keys or modules that need each file that is left out, by its name.
        warnings: for the author.
        older: the files whose text is not today's.
        with_older_code: the number of runs whose code differs from the files beside the spec.
        start: the spec's folder in the archive. All other names begin there, so those of a script may have `..`.
        executables, folders: the files that a script may execute, and the folders that it writes to.
    """

    def __init__(self, runs: Sequence[RunRecords], aliases: Aliases, checkpoints: bool) -> None:
        self.files: Files = {}
        self.absent: dict[str, str] = {}
        self.warnings: set[str] = set()
        self.aliases, self._checkpoints, self._compared = aliases, checkpoints, set[tuple[Path, str]]()
        self._used = {run.job.run_id: UsedCode(run.job.run_dir) for run in runs}
        self._privacy = Privacy(aliases.project / (recorded_spec(runs[0].job.paths) or Path("conf.yml")).name)
        self._licences_in = cache(self._find_licences)
        self._of_kuiper = self._differing_in_kuiper()
        self.older: set[str] = set()
        self.with_older_code = 0
        self.start, self.executables, self.folders = ".", set[str](), set[str]()

    def of_run(self, run: RunRecords) -> Files:
        """Add the code and inputs of a run. Return its records, by their names in its folder."""
        if run.job.is_script:
            return self._add_project(run, ScriptFiles(run.job, _snapshot(run)))
        self._add_inputs(run)
        own = self._published(run, self._used[run.job.run_id].own_files(), "the code")
        self.absent |= dict.fromkeys(run.data, "data")
        for name, (_, content, _) in list(own.items()):
            is_absent = any(map(PurePosixPath(name).is_relative_to, self.absent)) or len(content or b"") > SMALL_BYTES
            if is_absent and not name.endswith(MODULE_SUFFIXES):
                self.absent.setdefault(name, "the code")
                del own[name]
        return self._add_code(run, own)

    def _add_project(self, run: RunRecords, project: ScriptFiles) -> Files:
        """Add the files of its project that a script has read, and note what else it needs."""
        read = self._used[run.job.run_id].own_files()
        self.start = max(self.start, project.start, key=lambda folder: len(PurePosixPath(folder).parts))
        read = self._published(run, some(read, project.names), "the script", project.from_spec)
        self.executables.update(map(project.from_spec, project.executables))
        self.folders |= project.output_folders()
        records = self._add_code(run, read, project.from_spec)
        for path, name in self.aliases.paths.items():
            if path.exists() and name != "." and name not in self.files and name in str(run.conf["script"]):
                self.absent.setdefault(name, "the command")
        self.absent |= dict.fromkeys(run.data, "data")
        return records

    def _published(
        self, run: RunRecords, files: Mapping[str, Any], reader: str, from_spec: Callable[[str], str] = str
    ) -> dict[str, Any]:
        """Return the used files that an artifact may hold, judged now and at the submit. Withhold the others.

        Raises:
            ConflictError: git does not track one of the programs.
        """
        record, kept, untracked = record_of(run.job), {}, []
        originals = {name: path for name, _, path in self._used[run.job.run_id].originals()}
        spelled = spelled_paths(str(run.config["conf"]), self.aliases.project)
        for name in files:
            path = Path(os.path.abspath(originals.get(name) or Path(record.get("beside") or "", name)))
            if objection := path.exists() and self._privacy.objection(path):
                self._withhold(from_spec(name), reader, objection)
            elif not self._privacy.is_input(path, spelled):
                self._withhold(from_spec(name), reader, "git does not track it")
            elif name in record.get("private", ()):
                self._withhold(from_spec(name), reader, "it was private when they were submitted")
            elif not self._privacy.is_untracked_program(path):
                kept[name] = files[name]
                self._add_licences(path, from_spec(name))
            elif path.exists():
                untracked.append(path)
            else:
                self._withhold(from_spec(name), reader, "git has never tracked it")
        if untracked:
            names = sorted(map(os.path.relpath, untracked))
            lines = ", ".join(f"`{path.name}`" for path in sorted(untracked))
            raise ConflictError(
                f"the runs used programs that git does not track, and that may hold keys: {', '.join(names)}",
                f"run `git add {shlex.join(names)}` to publish them, or add {lines} to .gitignore to leave them out",
            )
        return kept

    def _add_licences(self, path: Path, name: str) -> None:
        """Add the licence files from the folder of a file up to the top of its checkout, except the author's own."""
        top = self._privacy.checkout_of(path) or self._privacy.top
        above = [folder for folder in path.parents if folder.is_relative_to(top)] or path.parents[: name.count("/") + 1]
        in_archive = PurePosixPath(self.from_top(name))
        for depth, folder in enumerate(above):
            for licence in self._licences_in(folder):
                is_inside = depth < len(in_archive.parents) - (not path.is_relative_to(self._privacy.top))
                place = f"{in_archive.parents[depth]}/" if is_inside else f"{in_archive.parts[0].removesuffix('.py')}."
                self.files.setdefault(os.path.relpath(f"/{place}{licence.name}", f"/{self.start}"), licence)

    def _find_licences(self, folder: Path) -> list[Path]:
        privacy, found = self._privacy, []
        for path in sorted(path for path in folder.glob("*") if _LICENCE.fullmatch(path.name) and path.is_file()):
            if privacy.objection(path) or (privacy.checkout_of(path) and not privacy.is_tracked(path)):
                continue
            text = path.read_text(errors="replace")
            is_own = any(kind == AUTHOR and name[2:] and name in text for name, kind in git_clues(self.aliases.project))
            if _TERMS.search(text) and not is_own:
                found.append(path)
        return found

    def _withhold(self, name: str, reader: str, reason: str) -> None:
        self.absent[name] = reader
        self.warnings.add(f"{name} is left out, although the runs read it: {reason}")

    def from_top(self, name: str) -> str:
        """Return the path of a file from the top of the archive."""
        return os.path.normpath(f"{self.start}/{name}")

    def add_groups(self, run: RunRecords, spec: Mapping[str, Any]) -> None:
        """Add the files of the user's choices that the spec names. Processes never read these."""
        named = source.dump(some(spec, ("study", "job_conf")))
        folders = self.aliases.project, _snapshot(run) / SPEC
        found = {path.relative_to(top): path for top in folders for path in sorted(top.glob(f"{GROUPS}/*/*.y*ml"))}
        left = {name: path for name, path in found.items() if name.parent.name not in ("launcher", "tracker")}
        for name in [name for name in left if (self.aliases.project / name).exists()]:
            if objection := self._privacy.objection(self.aliases.project / name):
                del left[name]
                if name.stem in named:
                    self._withhold(name.as_posix(), "the spec", objection)
        while needed := [name for name in left if re.search(rf"(?<![\w-]){re.escape(name.stem)}(?![\w-])", named)]:
            for name in needed:
                current = self.aliases.project / name
                path = current if _choice_in(current) == _choice_in(left[name]) else left[name]
                kept = self.files.setdefault(name.as_posix(), path)
                if isinstance(kept, Path) and _choice_in(kept) != _choice_in(path):
                    self.warnings.add(f"the runs used several versions of {name}, so only a replay repeats them all")
                self.older |= {name.as_posix()} if kept != current else set()
                named += left.pop(name).read_text(errors="replace")  # Its `defaults` may name further files.

    def _differing_in_kuiper(self) -> set[str]:
        """Return the files of kuiper that tell the code of these runs apart."""
        versions = {
            (name, version.digest)
            for used in self._used.values()
            for name, version in used.versions().items()
            if name.startswith("kuiper/")
        }
        return {name for name, count in Counter(name for name, _ in versions).items() if count > 1}

    def _add_code(self, run: RunRecords, own: Mapping[str, Any], from_spec: Callable[[str], str] = str) -> Files:
        """Add the newest version of each file to the project, and every version to `logs/.code`.

        Args:
            own: some of `UsedCode.own_files`.
            from_spec: returns the path from the spec's folder for one of their names.
        """
        records = run.files(self._checkpoints)
        used, copy = self._used[run.job.run_id], f"{LOGS}/.code/{_snapshot(run).name}/{SPEC}"
        digests, is_newest = {}, True
        for name, (digest, content, is_current) in own.items():
            digests[f"{SPEC}/{name}"] = digest if content is None else file_digest(content)
            if content is None:
                self.warnings.add(f"{name} is left out, because the version that the runs used is gone")
            else:
                self.files[f"{copy}/{name}"] = content
                is_newest &= self.files.setdefault(from_spec(name), content) == content
                if not is_current:
                    self.older |= {each for each in (from_spec(name), f"{copy}/{name}") if self.files[each] == content}
                if isinstance(about := records.get(_MODEL), bytes):  # `load_model` compares the model's source files.
                    records[_MODEL] = about.replace(digest[:16].encode(), file_digest(content)[:16].encode())
        of_kuiper = {name: each.digest for name, each in used.versions().items() if name in self._of_kuiper}
        of_kuiper |= some((read_json(run.job.paths.code) or {}).get("files", {}), [_VERSION])
        self.with_older_code += run.has_started and not is_newest
        beside = str(ARTIFACT / (from_spec(".") if is_newest else copy))
        record = {"digest": _snapshot(run).name, "files": of_kuiper | digests, "beside": beside, "paths": {}}
        return records | {
            "code.json": encoded("code.json", record),
            "ps/code.json": encoded("code.json", {"files": list(of_kuiper)}),
            "ps/used.json": encoded("used.json", {"snapshot": list(digests), "outside": []}),
        }

    def _add_inputs(self, run: RunRecords) -> None:
        """Add the small files that a run has read. A dataset is never added, since it may not be the author's."""
        conf, recorded = run.config["conf"], read_json(run.job.run_dir / "ps" / inputs.RECORD) or {}
        named = inputs.sources(conf) | {"topology.path": {"path": conf.get("topology", {}).get("path"), "below": []}}
        if (graph := conf.get("topology", {})).get("path") and graph.get("edges"):  # This path may be relative.
            self._compare_graph(self.aliases.path(graph["path"]), graph)
        for key, given in named.items():
            group, path = key.partition(".")[0], self.aliases.located(given["path"] or "/")
            name = self.aliases.paths.get(path) if given["path"] else None
            if any(VARIABLE.search(str(part)) for part in (given["path"], *given["below"])):
                continue
            if parts := [part for part in given["below"] if part in conf[group].values()]:  # as `train` of a table
                root = PurePosixPath(name or "$KUIPER_DATA")
                self.absent |= {self.aliases.path(one) if is_path(one) else str(root / one): group for one in parts}
            elif name is None:
                continue
            elif group in _DATASETS or not path.is_file() or path.stat().st_size > SMALL_BYTES:
                self.absent[name] = key
            elif objection := self._privacy.objection(path):
                self._withhold(name, key, objection)
            else:
                self.files[name] = path
                self._compare(name, given, recorded.get(key, {}).get("digest", inputs.UNKNOWN))
        if weights := run.config["job"].get("weights"):
            file = PurePosixPath(staged_name(weights))
            if self._checkpoints and (_snapshot(run) / file).is_file():
                both = [file, *[file.with_name(PREPROCESSING)] * ("preprocessing" in weights)]
                self.files |= {str(each): _snapshot(run) / each for each in both}
            else:
                self.absent[str(file)] = "init_from"

    def _compare_graph(self, name: str, graph: Mapping[str, Any]) -> None:
        now = {**graph, "edges": None}
        if read_edges(now, self.aliases.project, lambda *_, **__: None) and now["edges"] not in (None, graph["edges"]):
            self.warnings.add(f"{name} has changed since some runs read it, so only a replay repeats them")

    def _compare(self, name: str, given: Mapping[str, Any], digest: str) -> None:
        if digest != inputs.UNKNOWN and (given["path"], digest) not in self._compared:
            self._compared.add((given["path"], digest))
            if inputs.fingerprint(given, "")["digest"] != digest:
                self.warnings.add(f"{name} has changed since some runs read it, so their replays will differ")


def _snapshot(run: RunRecords) -> Path:
    return code_folder(run.job.paths.log_path) / str((read_json(run.job.paths.code) or {}).get("digest", "unknown"))


def _choice_in(path: Path) -> object:
    """Return what a file in `groups` defines, without its comments and descriptions."""
    try:
        data = source.load(path).data
        return some(data, data.keys() - {"_doc_", "_source_"})
    except SpecError, AttributeError:
        return path.is_file() and path.read_bytes()
