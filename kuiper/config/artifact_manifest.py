"""The manifest that marks a folder as an unpacked artifact, and the consent that running its code needs."""

import hashlib
import json
import os
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path, PurePosixPath

from kuiper.compat.formats import read_json
from kuiper.errors import SpecError, UsageError

FILE = "kuiper-artifact.json"
"""Its `files` has the digest of every other file."""
REMOTE_CODE = "transformers_modules."
"""The package into which transformers imports the code that comes with a model."""
SCRIPT = "script."
"""Stands for the command of a script job among the modules that need consent."""
_OF_SUBMIT = "logs/*/*.json"
"""The records of a name's last submit, such as study.json. `submit` and `retry` write them again."""


def artifact_of(folder: Path) -> Path | None:
    """Return the top of the unpacked artifact that holds a folder. A script's spec may lie in a subfolder."""
    folder = folder.resolve()
    return next((each for each in (folder, *folder.parents) if os.path.exists(each / FILE)), None)


def digest(name: str, content: bytes | Path) -> str:
    """Return the digest of a file. Commands save job.json again, so only its cell and its result count."""
    if PurePosixPath(name).name == "job.json":
        with suppress(ValueError, KeyError, TypeError):
            job = json.loads(content if isinstance(content, bytes) else content.read_bytes())
            content = json.dumps([job["cell"], job["final"]], sort_keys=True).encode()
    if isinstance(content, bytes):
        return hashlib.sha256(content).hexdigest()[:20]
    with content.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()[:20]


def listed_files(project: Path) -> dict[str, str]:
    """Return the digests in a project's manifest by name; {} if it has no valid one."""
    digests = (read_json(project / FILE) or {}).get("files")
    if not isinstance(digests, dict) or any(name.startswith("/") or ".." in name.split("/") for name in digests):
        return {}  # Anyone may have written the manifest, so it must not lead to other files.
    return digests


def edited_files(project: Path, run_dir: Path) -> list[str]:
    """Return the files that have changed since the artifact was written. Of its other runs, only missing ones count."""
    run_dir, project = project.resolve() / run_dir.relative_to(project), artifact_of(project) or project
    if not (files := listed_files(project)):
        return []
    runs = {PurePosixPath(name).parent for name in files if name.endswith("/job.json")}
    others = runs - {PurePosixPath(run_dir.relative_to(project))}
    own = [name for name in files if others.isdisjoint(PurePosixPath(name).parents)]
    own += [f"{run}/job.json" for run in sorted(others) if not (project / run / "job.json").exists()]
    return differing(project, own, files)


def differing(project: Path, names: Iterable[str], files: Mapping[str, str]) -> list[str]:
    """Return the named files that are missing, or whose digest is not the one in `files`."""

    def is_edited(name: str) -> bool:
        return not PurePosixPath(name).match(_OF_SUBMIT) and digest(name, project / name) != files[name]

    return [name for name in names if not (project / name).is_file() or is_edited(name)]


def allow_options(modules: Iterable[str]) -> str:
    """Return the options that allow some modules, each with a leading space."""
    return "".join(f" --allow {name}" for name in dict.fromkeys(each.rstrip(".") for each in modules))


def require_consent(project: Path, needed: Sequence[str], given: Sequence[str]) -> None:
    """Raise SpecError if a project is an artifact, and the user has not allowed all the modules that it needs."""
    allowed = tuple(f"{name.rstrip('.')}." for name in given)
    if (top := artifact_of(project)) and (refused := [name for name in needed if not name.startswith(allowed)]):
        raise SpecError(
            f"{top} is an artifact, which cannot allow its own code: {', '.join(each[:-1] for each in refused)}",
            f"if you trust that code, add{allow_options(needed)} to `submit`, `run`, `resume` or `retry`; "
            f"deleting {FILE} makes the folder an ordinary project",
        )


def refuse_unneeded(given: Sequence[str], project: Path) -> None:
    """Raise UsageError if the user allows modules in an ordinary project, where that has no effect."""
    if given and not artifact_of(project):
        raise UsageError("--allow belongs to --from-step or an artifact", "list the modules under `allow:` in the spec")
