"""Interface of a host: run commands, read and write files. Local and ssh hosts implement it."""

import contextlib
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path, PurePath
from typing import IO, Any, Protocol

from kuiper.errors import HostError


class CommandTimeout(HostError):
    """A command on a host took longer than its time limit."""


@dataclass(frozen=True)
class Result:
    """Exit code and output of a command."""

    code: int
    out: str
    err: str

    def checked(self, failure: str, remedy: str = "") -> Result:
        """Return this result, or raise HostError with the end of its errors if the command has failed."""
        if self.code:
            raise HostError(f"{failure}: {self.err.strip()[-500:]}", remedy)
        return self

    def answer(self, failure: str, remedy: str = "") -> Any:
        """Return `json`, or raise HostError with the end of the output if the command has failed or printed none."""
        with contextlib.suppress(ValueError):
            if not self.code:
                return self.json()
        raise HostError(f"{failure}: {(self.err or self.out).strip()[-300:]}", remedy)

    def json(self) -> Any:
        """Parse the last output line that is a JSON object; start-up files may print other lines.

        Raises:
            ValueError: there is none.
        """
        for line in reversed(self.out.splitlines()):
            if line.startswith("{"):
                with contextlib.suppress(ValueError):
                    return json.loads(line)
        raise ValueError("no line of it is a JSON object")


class Host(Protocol):
    """A machine on which the control plane runs commands and keeps files.

    Attributes:
        name: as in the spec.
        python: the interpreter that runs the agent and the processes there.
    """

    name: str
    python: str

    @property
    def agent(self) -> str:
        """Path of agent.py there; it is sent if it is not there yet."""

    def reach(self) -> None:
        """Connect, if not connected yet.

        Raises:
            HostError: it does not answer, or refuses the login.
        """

    def run(self, argv: Sequence[str], timeout: float, env: Mapping[str, str] | None = None) -> Result:
        """Run a command with literal arguments and wait for its end.

        Args:
            env: variables to add; other users of the host cannot see them.

        Raises:
            HostError: it cannot be run, or takes longer than `timeout` seconds and is ended.
        """

    def put(self, data: bytes | Path, path: PurePath, mode: int = 0o644) -> None:
        """Write a file atomically from bytes, or from a local file; makes its folder."""

    def put_all(self, files: Sequence[tuple[bytes, PurePath, int]]) -> None:
        """Write many files, each as `put` does: (data, path, mode)."""

    def get(self, path: PurePath, offset: int = 0) -> bytes:
        """Read a file from byte `offset` on; b'' past its end.

        Raises:
            HostError: it does not exist, or may not be read.
        """

    def get_all(self, paths: Sequence[PurePath], sink: IO[bytes]) -> None:
        """Write the contents of some files to `sink`, one after the other, in one request."""

    def exists(self, path: PurePath) -> bool:
        """True if the file or folder exists."""
