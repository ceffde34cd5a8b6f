"""Find the edits that may change the result of an earlier run.

A run records the files that it has read. It leaves no trace of a file that it looked for in vain, of a module that a
new file would shadow, or of a variable that it has read. These are found by the names in its sources.
"""

import json
import os
from collections.abc import Iterator, Mapping
from pathlib import PurePosixPath
from typing import Any

from kuiper.cluster.prepare.code import SPEC, Snapshot
from kuiper.cluster.prepare.releases import VERSION_FILE, is_release
from kuiper.cluster.prepare.used_code import UsedCode
from kuiper.cluster.prepare.variables import changed_variables, variable_digests
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.study.mentions import Mentions, mentions_in, mentions_in_text, named_files
from kuiper.identity.code_digest import LAYOUT, NOT_THE_USERS, changes
from kuiper.work.folder import DOCUMENTS, MODULE_SUFFIXES


class CodeChanges:
    """Compares earlier runs with the snapshot and the variables that a new job would get."""

    def __init__(self, now: Snapshot, secrets: list[str]) -> None:
        self._now, self._secrets, self._variables = now, secrets, variable_digests(secrets)
        self._compared, self._differing = now.record["files"], dict[str, str]()
        self._is_release = is_release(now.record["files"])
        layout = json.loads(now.contents.get(LAYOUT, "{}"))
        self._start = PurePosixPath(SPEC, layout.get("start", ""))
        self._no_code = {LAYOUT, *(f"{SPEC}/{name}" for name in layout.get("specs", ()))}

    def of(self, run: Job, config: Mapping[str, Any], is_finished: bool = True) -> dict[str, str]:
        """Return "added", "removed" or "changed" for each file and `$VARIABLE` on which a run depends."""
        used = UsedCode(run.run_dir)
        if used.files != self._compared:  # The runs of a study usually share their snapshot.
            self._compared, self._differing = used.files, changes({"files": used.files}, self._now.record)
        read = {name: self._now.contents[name] for name in used.read & self._now.contents.keys()}
        unread = (name for name in self._differing if not (name in read or name.startswith(NOT_THE_USERS)))
        others = {name: self._differing[name] for name in unread}
        found = used.changes(self._now, self._differing)
        if not is_finished:
            if not run.kind.records_lookups:  # Its record has only the modules that it has imported so far.
                found |= {
                    name: how for name, how in others.items() if how != "added" and name.endswith(MODULE_SUFFIXES)
                }
            reachable = (name for name in used.reachable_changes(self._now, found) if name not in self._no_code)
            found = {name: found[name] for name in reachable if name in used.read or not name.endswith(DOCUMENTS)}
        ignored = "kuiper/" if found and self._is_release and used.is_of_release else VERSION_FILE
        found = {name: how for name, how in found.items() if not name.startswith(ignored)}

        sources = {name: mentions_in(name, content) for name, content in read.items()}
        found |= dict.fromkeys(self._importable([name for name in others if others[name] == "added"], sources), "added")
        if not run.kind.records_lookups:
            command = mentions_in_text(" ".join(config["job"]["command_line"]["words"]))
            found |= self._named(used, others, sources | {str(self._start / "command"): command}, is_finished)
        for variable in changed_variables(run.run_dir, self._variables, self._secrets):
            is_import_path = variable == "PYTHONPATH" and not run.kind.records_lookups
            if is_import_path or any(variable in source.words for source in sources.values()):
                found[f"${variable}"] = "changed"
        return found

    def _importable(self, added: list[str], sources: Mapping[str, Mentions]) -> Iterator[str]:
        """Yield the new modules that the sources would import, in place of another one or of none."""
        modules = [PurePosixPath(name) for name in sources if name.endswith(".py")]
        folders = {self._start, *(folder for module in modules for folder in module.parents)}
        imported = {name for source in sources.values() for name in source.modules}
        for path in (PurePosixPath(name) for name in added if name.endswith(MODULE_SUFFIXES)):
            module = path.parent if path.stem == "__init__" else path.with_name(path.name.partition(".")[0])
            is_imported = any(str(module.relative_to(top)) in imported for top in folders.intersection(module.parents))
            if is_imported or f"{module}.py" in sources:
                yield str(path)

    def _named(
        self, used: UsedCode, others: Mapping[str, str], sources: Mapping[str, Mentions], is_finished: bool
    ) -> dict[str, str]:
        """Select the unread files that a script's sources name, unless the run itself wrote under that name.

        After its end, a change of content matters only for documents, whose reads not every file system records.
        """
        harmless = {name for name, how in others.items() if how == "changed" and not name.endswith(DOCUMENTS)}
        names = frozenset(others.keys() - harmless if is_finished else others)
        if not names:
            return {}
        found = {name for name in names if name.endswith(".py") and f"{os.path.dirname(name)}/__init__.py" in sources}
        for source, (words, _) in sources.items():
            for folder in map(str, {self._start, *PurePosixPath(source).parents[:-1]}):
                outputs = named_files(words, folder, used.outputs)
                for word, files in named_files(words, folder, names).items():
                    if word not in outputs and not self._start.is_relative_to(os.path.normpath(f"{folder}/{word}")):
                        found.update(files)
        return {name: others[name] for name in found}
