"""The outcome of the self-check, and its reuse by a later attempt of the run and by the other jobs of a study."""

import json
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import torch

from kuiper.data.cache import Entry, cached
from kuiper.data.source import digest_of
from kuiper.identity.code_digest import running
from kuiper.identity.environment import environment
from kuiper.record.atomic import write_json

VERDICT = "self_check.json"


class Verdict(NamedTuple):
    """The outcome of a check that has not refused the job.

    Attributes:
        shortcuts: False if the job agrees with the plain loop only without kuiper's shortcuts.
        unchecked: the reason why nothing can be concluded.
    """

    shortcuts: bool = True
    unchecked: str = ""


def checked_once(check: Callable[[], Verdict], subject: Any, series: str | None, folder: Path | None) -> Verdict:
    """Run a check, unless its verdict is known for the same subject, code and libraries.

    Args:
        subject: the settings and the kind of device that the verdict depends on, as JSON values.
        series: identifies the job's study, if it has one.
        folder: of the process, where the verdict is recorded.
    """
    if (code := running()) is None:
        return check()
    settings = json.dumps(subject, sort_keys=True)
    software = digest_of(code, torch.__version__, json.dumps(environment()["packages"]))
    key = digest_of(settings, software)
    if folder is not None:
        with suppress(OSError, ValueError, KeyError, TypeError):
            return Verdict(**json.loads((folder / VERDICT).read_text())[key])

    def fill(entry: Entry) -> None:
        entry.values.update(check()._asdict())

    if series:
        found = cached(("self-check", series, settings), software, fill).values
        verdict = Verdict(bool(found["shortcuts"]), str(found["unchecked"]))
    else:
        verdict = check()
    if folder is not None:
        write_json(folder / VERDICT, {key: verdict._asdict()})
    return verdict
