"""Under `recover`, an exception in the user's code that recurs at the same step ends the job: a restart cannot help."""

import json
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from kuiper._base import user_code
from kuiper.boundary.functions import FUNCTIONS
from kuiper.errors import Cause, JobFailed, KuiperError, RecordError, ungrouped
from kuiper.record.atomic import write_json
from kuiper.record.metrics import read_metrics
from kuiper.runtime.hardware_errors import hardware_cause


class RepeatedErrors:
    """Compares the exception that ends a process with the last one in its folder.

    Args:
        folder: of the process; None compares nothing.
        needs_files: True if a missing file ends the job at once, because it has never trained and would be restarted.
    """

    def __init__(self, folder: Path | None, needs_files: bool = False) -> None:
        self._folder, self.needs_files = folder, needs_files

    @contextmanager
    def watched(self) -> Iterator[None]:
        """Replace a repeated exception of a `with` block by JobFailed. Of nested blocks, the innermost one judges."""
        try:
            yield
        except (Exception, SystemExit) as raised:
            folder, self._folder = self._folder, None
            error = ungrouped(raised)
            error = (isinstance(error, KuiperError) and error.__cause__) or error
            if self.needs_files and isinstance(error, FileNotFoundError) and user_code.own_frames(error):
                remedy = "list it under `data`, or give an absolute path and put the file on every host"
                raise JobFailed(f"a file is missing: {error}", remedy).because(Cause.REPEATED) from error
            if folder is None or not _is_repeated(error, folder):
                raise
            message = f"the same exception at the same step as before: {type(error).__name__}: {error}"
            remedy = user_code.remedy(error)
            if isinstance(error, KuiperError):
                message, remedy = error.message, error.remedy
            raise JobFailed(message, remedy).because(Cause.REPEATED) from error


def _is_repeated(error: BaseException, folder: Path) -> bool:
    """Store the type, place and step of a user's exception, and return True if they were stored already."""
    place = [f"{frame.filename}:{frame.lineno}" for frame in user_code.own_frames(error)]
    if isinstance(error, JobFailed) and error.key in (*FUNCTIONS, "model"):  # kuiper has refused what the code did.
        place.append(error.key)
    may_be_the_host = isinstance(error, OSError) or hardware_cause(error)
    if may_be_the_host or not (place or user_code.failed_call(error)):
        return False
    path, before = folder / "last_error.json", None
    with suppress(OSError, ValueError):
        before = json.loads(path.read_bytes())
    with suppress(OSError, RecordError):
        steps = [event["step"] for event in read_metrics(folder / "metrics.jsonl") if event.get("event") == "step"]
        now = {"type": type(error).__name__, "place": place, "step": steps[-1] if steps else 0}
        write_json(path, now)
        return now == before
    return False
