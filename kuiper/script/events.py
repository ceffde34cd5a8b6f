"""The events that the Pythons of a job log on one host, see `kuiper.work.startup.sitecustomize`."""

import os
from collections import defaultdict
from contextlib import suppress

from kuiper.work.folder import WorkFolder


class Events:
    """Follows the log of one attempt. Each line has a kind and a text.

    The text of a crash is a process id and a description. An id alone withdraws the crash of that process. The text of
    the other kinds is a path.
    """

    def __init__(self, work: WorkFolder) -> None:
        self.path = work.top / ".events"
        self._offset = 0
        self._new = defaultdict[str, list[str]](list)

    def take(self, kind: str) -> list[str]:
        """Return the texts of one kind that have not been taken yet."""
        with suppress(FileNotFoundError), open(self.path, "rb") as file:
            file.seek(self._offset)
            for line in (line for line in file if line.endswith(b"\n")):
                self._offset += len(line)
                its_kind, _, text = os.fsdecode(line[:-1]).partition(" ")
                self._new[its_kind].append(text)
        return self._new.pop(kind, [])
