"""/bin/sh on a host, independent of the user's login shell, and a pool of such shells.

sshd passes one command to the login shell: a short line that bash, dash, zsh, ksh, csh, tcsh and fish parse alike, and
that executes /bin/sh. This sh reads encoded scripts from its input, one a line, each followed by its data. Output is
enclosed in random marks, so that output of start-up files or of their background processes does not disturb it.
Start-up files run once per shell, not once per command.
"""

import contextlib
import re
import secrets
import threading
import time
from collections.abc import Callable, Iterator
from functools import cache
from typing import IO, NamedTuple

import paramiko

from kuiper.agent import timeouts
from kuiper.cluster.hosts.login import Login
from kuiper.errors import Unreachable

STARTUP = 15.0
"""Seconds that the start-up files of a login shell may take; some load modules for ten."""
START_UP_FILES = (
    "a start-up file there (~/.bashrc, ~/.cshrc, ~/.zshenv, ~/.config/fish/config.fish or one of the system's)"
)
# In single quotes: no ' for any shell, no ! for csh, no \ for fish, and no line break.
LOOP = (
    "PATH=${{PATH:+$PATH:}}/usr/local/bin:/usr/bin:/bin; export PATH; echo {0}; echo {0} >&2; "
    'while IFS= read -r line; do eval "$(printf %b "$line")"; done'
)
ASK = "printf %s {0}'<'; printf %s {0}'<' >&2; ( {1}\n) {2}; code=$?; printf %s {0}'>'$code';'; printf %s {0}'>0;' >&2"
LONG = 'eval "$(head -c {})"'
"""Reads a script of so many bytes: `read`, which takes a byte at a time, costs 50 ms for one that carries a program."""
GIVE_UP = "\n[ $code = 0 ] || exit 0"
"""After a script with data that failed: unread data must not be taken for the next script."""
MARK_BYTES = 64
LONG_BYTES = 4096
_UNSAFE = re.compile(rb"[^A-Za-z0-9 /._=,:@+-]")


class Output(NamedTuple):
    """Exit code and output of a script."""

    code: int
    out: bytes
    err: bytes


class ShellEnded(Exception):
    """The connection or the shell has ended."""


def encoded(script: str) -> bytes:
    """Encode a script as one line for `printf %b`, in characters that every shell leaves alone."""
    return _UNSAFE.sub(lambda found: b"\\0%03o" % found.group()[0], script.encode(errors="surrogateescape"))


class Shell:
    """One /bin/sh on a host.

    Args:
        login: to open it with.

    Raises:
        Unreachable: its login shell does not run our command.
        paramiko.ChannelException: the host refuses one more session.
    """

    def __init__(self, login: Login) -> None:
        name, mark = login.name, secrets.token_hex(8)
        self.session = login.connected().start(f"exec /bin/sh -c '{LOOP.format(mark)}'")
        self._out, self._err = bytearray(), bytearray()
        try:
            self._until(f"{mark}\n".encode(), b"", STARTUP)
        except paramiko.ChannelException:
            self.close()
            raise
        except TimeoutError:
            self.close()
            if mark.encode() in self._out + self._err:
                raise Unreachable(
                    f"{name}: its login shell redirects standard output or standard error: "
                    f"{START_UP_FILES} does that for all later commands",
                    "do that only in interactive shells: in bash, put `exec 2>&1` and the like "
                    "after `[ -t 0 ] || return`",
                ) from None
            if self.session.silence_remedy and not (self._out or self._err):
                raise Unreachable(
                    f"{name}: it did not run our command within {STARTUP:g} s",
                    f"`ssh {name} true` must end by itself; {self.session.silence_remedy}",
                ) from None
            raise Unreachable(
                f"{name}: its login shell did not run our command within {STARTUP:g} s: "
                f"{START_UP_FILES} waits, does not end, or starts another shell",
                "return early in shells that are not interactive, in bash with `[ -t 0 ] || return`; "
                f"`ssh {name} true` must end by itself",
            ) from None
        except ShellEnded:
            self.close()
            said = (self._err + self._out).decode(errors="replace").strip()[-300:] or "nothing"
            raise Unreachable(
                f"{name}: its login shell ended before our command ran, with the output: {said}",
                f"`ssh {name} echo there` must print `there`: {START_UP_FILES} may exit or start "
                "another shell, or this user may not run commands",
            ) from None

    @property
    def usable(self) -> bool:
        """True unless the connection or the shell is known to have ended."""
        return self.session.usable

    def responds(self) -> bool:
        """True if it still runs commands."""
        try:
            return self.usable and self.run("true", timeouts.CONNECT).code == 0
        except TimeoutError, ShellEnded, OSError, paramiko.SSHException:
            return False

    def run(self, script: str, seconds: float, data: bytes = b"", sink: IO[bytes] | None = None) -> Output:
        """Run a script in a subshell, and wait for its end.

        Args:
            script: in the language of sh; it must read all of `data`, or fail.
            seconds: maximum time without output; the shell cannot be used after that.
            sink: gets the output as it arrives, except for its end, which is returned.

        Raises:
            TimeoutError: there was no output for too long.
            ShellEnded: the connection or the shell ended before the script did.
        """
        mark = secrets.token_hex(8)
        line = ASK.format(mark, script, "" if data else "< /dev/null") + (GIVE_UP if data else "")
        if not data and len(line) > LONG_BYTES:  # some versions of head read on into what follows
            data = line.encode(errors="surrogateescape")
            line = LONG.format(len(data))
        self._out.clear()
        self._err.clear()
        # The script may fail before it has read everything: its output says why. Or the connection has ended: so
        # _until finds.
        with contextlib.suppress(OSError, EOFError):
            self.session.send(encoded(line) + b"\n")
            self.session.send(data)
        begin, end = f"{mark}<".encode(), f"{mark}>".encode()
        ends = self._until(end, b";", seconds, (lambda: self._spill(begin, end, sink)) if sink else None)
        answer = [
            bytes(memoryview(buffer)[buffer.index(begin) + len(begin) : first])
            for buffer, (first, _) in zip((self._out, self._err), ends, strict=True)
        ]
        first, last = ends[0]
        return Output(int(self._out[first + len(end) : last]), *answer)

    def close(self) -> None:
        """End the shell."""
        self.session.close()

    def _spill(self, begin: bytes, end: bytes, sink: IO[bytes]) -> None:
        """Move output from the buffer to a file. Enough stays in the buffer to find the marks."""
        if begin in self._out and end not in self._out:
            piece = slice(self._out.index(begin) + len(begin), -MARK_BYTES)
            sink.write(self._out[piece])
            del self._out[piece]

    def _until(
        self, mark: bytes, end: bytes, seconds: float, spill: Callable[[], None] | None = None
    ) -> list[tuple[int, int]]:
        """Read until both streams have the mark, and `end` after it; returns where these are in each."""
        deadline, searched = time.monotonic() + seconds, [0, 0]
        while True:
            if spill:
                spill()
                searched[0] = 0
            before = len(self._out) + len(self._err)
            ended = self.session.receive(self._out, self._err, min(max(deadline - time.monotonic(), 0.0), 1.0))
            found = []
            for index, buffer in enumerate((self._out, self._err)):
                first = buffer.find(mark, searched[index])
                searched[index] = first if first >= 0 else max(0, len(buffer) - MARK_BYTES)
                found.append((first, buffer.find(end, first + len(mark)) if first >= 0 else -1))
            if all(last >= 0 for _, last in found):
                return found
            if len(self._out) + len(self._err) > before:
                deadline = time.monotonic() + seconds
            elif ended:
                raise ShellEnded
            elif time.monotonic() >= deadline:
                raise TimeoutError


class ShellPool:
    """Pool of the idle shells of one login; it grows to the number of shells that are used at once.

    If sshd allows fewer sessions (MaxSessions), callers wait for a free shell.
    """

    def __init__(self, login: Login) -> None:
        self._login = login
        self._idle: list[Shell] = []
        self._open = 0
        self._limit: int | None = None
        self._changed = threading.Condition()

    @classmethod
    @cache
    def of(cls, login: Login) -> ShellPool:
        """Return the one pool of a login."""
        return cls(login)

    @contextlib.contextmanager
    def use(self) -> Iterator[Shell]:
        """Borrow a shell that works.

        Raises:
            HostError: the host cannot be reached, or its login shell does not run our command.
        """
        with self._login.session():
            shell = self._taken()
            try:
                yield shell
            except BaseException:
                self._closed(shell)
                raise
            if shell.usable:
                with self._changed:
                    self._idle.append(shell)
                    self._changed.notify()
            else:
                self._closed(shell)

    def _taken(self) -> Shell:
        while True:
            with self._changed:
                while not self._idle and self._limit is not None and self._open >= self._limit:
                    self._changed.wait()
                shell = self._idle.pop() if self._idle else None
                self._open += shell is None
            if shell is None:
                try:
                    return Shell(self._login)
                except paramiko.ChannelException:
                    with self._changed:
                        self._open -= 1
                        if not self._open:
                            raise
                        self._limit = self._open
                    continue
                except BaseException:
                    self._closed(None)
                    raise
            if shell.responds():
                return shell
            shell.session.abandon()  # the next shell connects again
            self._closed(shell)

    def _closed(self, shell: Shell | None) -> None:
        if shell is not None:
            shell.close()
        with self._changed:
            self._open -= 1
            self._changed.notify()
