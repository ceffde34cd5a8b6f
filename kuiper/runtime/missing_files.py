"""The remedy for code that looks for a file in the spec's folder, although its job runs in a copy of that folder."""

import os
import re
import traceback
from pathlib import Path, PurePath

from kuiper._base.user_code import is_own, own_frames

_QUOTED = re.compile(r"""["'](\.\.?/[^"'{%]+)""")


def missing_file_remedy(error: BaseException | None) -> str:
    """Return the remedy if an exception in the user's code concerns a relative path that has no files; else ""."""
    if not (error and own_frames(error) and (path := _missing_path(error))):
        return ""
    files = (Path(frame.f_code.co_filename) for frame, _ in traceback.walk_tb(error.__traceback__))
    if module := next((file for file in files if is_own(file) and (file.parent / path).is_file()), None):
        return (
            f"{path} is beside {module.name}, which is not in the job's working directory. "
            f"In {module.name}, write `pathlib.Path(__file__).parent / {path!r}`"
        )
    return (
        f"a submitted job works in a copy of the spec's folder (here {os.getcwd()}), which lacks {path}. "
        f"If the path is right, add `data: [{_top(path)}]` to the spec: the copy leaves out large folders and hidden "
        "files, and on other hosts the files that git does not track"
    )


def _top(path: str) -> str:
    """Return the first file or folder of a path, as seen from the working directory."""
    parts = Path(os.path.relpath(path)).parts
    return os.path.join(*parts[: parts.count(os.pardir) + 1] or ["."])


def _missing_path(error: BaseException) -> str:
    if isinstance(error, FileNotFoundError) and isinstance(error.filename, str | PurePath):
        path = Path(error.filename)
        return str(error.filename) if not path.is_absolute() or path.resolve().is_relative_to(Path.cwd()) else ""
    # torchvision, NumPy and h5py do not attach the path, so it is taken from the line and the call that have failed.
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    last = max(index for index, frame in enumerate(frames) if is_own(Path(frame.f_code.co_filename)))
    paths: list[str] = _QUOTED.findall(own_frames(error)[0].line or "")
    for name, value in (item for frame in frames[last + 1 : last + 2] for item in frame.f_locals.items()):
        if isinstance(value, str | PurePath) and not os.path.isabs(os.path.expanduser(value)):
            if isinstance(error, FileNotFoundError) or name == "root" or str(value).startswith(("./", "../")):
                paths.append(str(value))
        elif isinstance(value, str | PurePath):
            break
    return next((path for path in paths[:1] if not _has_files(path)), "")


def _has_files(path: str) -> bool:
    """Return False for an empty folder too, since a download that has failed leaves one."""
    return os.path.isfile(path) or any(names for _, _, names in os.walk(path))
