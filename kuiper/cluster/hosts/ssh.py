"""A host reached over ssh: commands and files go through a /bin/sh there. Every argument is quoted."""

import os
import re
import secrets
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path, PurePath
from typing import IO

from kuiper.agent import timeouts
from kuiper.cluster.hosts.agent import agent_folder, carried, sources
from kuiper.cluster.hosts.host import CommandTimeout, Result
from kuiper.cluster.hosts.login import Login
from kuiper.cluster.hosts.shell import Shell, ShellEnded, ShellPool
from kuiper.errors import HostError, Unreachable
from kuiper.spec.address import Address

# busybox knows these options of head, tail, stat and timeout, too
RUN = "limit='timeout -k 5 {0:g}'; command -v timeout > /dev/null || limit=; {1}exec $limit {2}"
PUT = """LC_ALL=C; export LC_ALL
[ ! -d {path} ] || {{ echo it is a folder >&2; exit 1; }}
mkdir -p -- {folder} || exit
(umask 077; set -C; : > {temporary}) && chmod {mode:o} {temporary} && head -c {size} > {temporary} &&
[ "$(stat -c %s {temporary})" -eq {size} ] && mv -f -- {temporary} {path} || {{ rm -f -- {temporary}; exit 1; }}
echo"""
"""Prints a line once the file is written."""
WRITTEN = b"\n"
FILES_AT_ONCE = 50
"""Files that are written by one command."""
HAS_ALL = 'cd -- "$1" && shift && ls -- "$@" > /dev/null'
"""Succeeds if a folder has all of some files. A site's purge may have removed any of them."""
INSTALL_TIMEOUT = 30.0
GET = """LC_ALL=C; export LC_ALL
[ ! -d {path} ] || {{ echo it is a folder >&2; exit 1; }}
size=$(stat -Lc %s -- {path}) || exit
left=$((size - {offset})); [ $left -gt 0 ] || left=0
echo $left; tail -c +$(({offset} + 1)) -- {path} | head -c $left"""
"""Prints a line with the number of bytes that follow, for a file may grow meanwhile."""


class SshHost:
    """A host over ssh, see `Host`. Equal logins share a connection (see `Login`) and its shells.

    Args:
        address: host, user, port and key; ~/.ssh/config applies as with ssh.
    """

    def __init__(self, address: Address) -> None:
        self.name = address.host
        self.python = address.python
        self._address = address
        self._shells = ShellPool.of(Login.of(address.host, address.user, address.port, address.key))
        self._has_agent = False

    @property
    def agent(self) -> str:
        """The folder of the agent there; it is sent if it is not there yet."""
        if not self._has_agent:
            self._send_agent()
            self._has_agent = True
        return agent_folder(self._address)

    def _send_agent(self) -> bool:
        """Install the agent unless all its files are there. Return True if it was sent."""
        path = agent_folder(self._address)
        if not self.run(["sh", "-c", HAS_ALL, "sh", path, *sources()], INSTALL_TIMEOUT).code:
            return False
        if (done := self.run([self.python, "-I", *carried(["install", path])], INSTALL_TIMEOUT)).code:
            raise self._refused(f"cannot write {path}", done.err.encode())
        return True

    def _repair_agent(self) -> bool:
        """Repair an agent that was purged, or whose bytecode a full disk has truncated. Return True if it was."""
        if self._send_agent():
            return True
        path = agent_folder(self._address)
        # Without a command, the agent only prints its usage. Python exits with 1 if it cannot load the agent.
        if self._run([self.python, "-I", path], INSTALL_TIMEOUT, None).code != 1:
            return False
        return not self.run(["rm", "-rf", f"{path}/__pycache__"], INSTALL_TIMEOUT).code

    def reach(self) -> None:
        with self._shells.use():
            pass

    def run(self, argv: Sequence[str], timeout: float, env: Mapping[str, str] | None = None) -> Result:
        done = self._run(argv, timeout, env)
        if done.code and list(argv[1:3]) == ["-I", agent_folder(self._address)] and self._repair_agent():
            return self._run(argv, timeout, env)
        return done

    def _run(self, argv: Sequence[str], timeout: float, env: Mapping[str, str] | None) -> Result:
        exports = "".join(f"export {name}={shlex.quote(value)}; " for name, value in (env or {}).items())
        if any("\0" in word for word in argv):
            raise HostError(f"{self.name}: cannot run {argv[0]}: an argument has a NUL byte", "leave it out")
        # `timeout` on the host as well, to end the remote process
        script = RUN.format(timeout, exports, shlex.join(argv))
        late = CommandTimeout(f"{self.name}: {argv[0]} took longer than {timeout:g} s", "try again")
        with self._use_shell(f"while {argv[0]} ran") as shell:
            try:
                done = shell.run(script, timeout + 2 * timeouts.CONNECT)
            except TimeoutError:
                raise late from None
        out, err = done.out.decode(errors="replace"), done.err.decode(errors="replace")
        if done.code == 124:
            raise late
        if done.code in (126, 127):
            raise HostError(f"{self.name}: cannot run {argv[0]}: {err.strip()}", "check that it is installed there")
        return Result(done.code, out, err)

    def put(self, data: bytes | Path, path: PurePath, mode: int = 0o644) -> None:
        self.put_all([(data.read_bytes() if isinstance(data, Path) else data, path, mode)])

    def put_all(self, files: Sequence[tuple[bytes, PurePath, int]]) -> None:
        for start in range(0, len(files), FILES_AT_ONCE):
            some = files[start : start + FILES_AT_ONCE]
            scripts = []
            for data, path, mode in some:
                own = quoted(path.with_name(f".{path.name}.{secrets.token_hex(4)}.tmp"))
                where = {"path": quoted(path), "folder": quoted(path.parent), "temporary": own}
                scripts.append(PUT.format(**where, mode=mode, size=len(data)))
            with self._use_shell(f"while {some[0][1]} was written") as shell:
                done = shell.run("\n".join(scripts), timeouts.ANSWER, b"".join(data for data, _, _ in some))
            if done.code:
                raise self._refused(f"cannot write {some[done.out.count(WRITTEN)][1]}", done.err)

    def get(self, path: PurePath, offset: int = 0) -> bytes:
        with self._use_shell(f"while {path} was read") as shell:
            done = shell.run(GET.format(path=quoted(path), offset=offset), timeouts.ANSWER)
        size, _, data = done.out.partition(b"\n")
        if done.code or not size.isdigit() or done.err.strip():
            raise self._refused(f"cannot read {path}", done.err)
        if len(data) != int(size):
            raise self._refused(
                f"cannot read {path}",
                b"%d bytes came instead of %s: check that no start-up file there "
                b"leaves a process that prints" % (len(data), size),
            )
        return data

    def get_all(self, paths: Sequence[PurePath], sink: IO[bytes]) -> None:
        names = b"\0".join(map(os.fsencode, paths))
        with self._use_shell(f"while {paths[0]} was read") as shell:
            done = shell.run(f"head -c {len(names)} | xargs -0 cat --", timeouts.FETCH, names, sink)
        if done.code:
            raise self._refused("cannot read files", done.err)
        sink.write(done.out)

    def exists(self, path: PurePath) -> bool:
        with self._use_shell(f"while {path} was looked for") as shell:
            return shell.run(f"[ -e {quoted(path)} ]", timeouts.ANSWER).code == 0

    @contextmanager
    def _use_shell(self, what: str) -> Iterator[Shell]:
        """Borrow a shell; its end or its silence becomes Unreachable."""
        with self._shells.use() as shell:
            try:
                yield shell
            except ShellEnded:
                raise Unreachable(f"{self.name}: the connection was lost {what}", "try again") from None
            except TimeoutError:
                raise Unreachable(f"{self.name}: it did not answer {what}", "check the load of that host") from None

    def _refused(self, failure: str, err: bytes) -> HostError:
        lines = [re.sub(r"^/bin/sh: (line )?\d+: ", "", line) for line in err.decode(errors="replace").splitlines()]
        # a process that a start-up file left behind may have written between ours
        said = list(dict.fromkeys(line for line in lines if line.strip()))[:3] or ["no error message"]
        return HostError(
            f"{self.name}: {failure}: {'; '.join(said)}", "check the path, its free space and its permissions"
        )


def quoted(path: PurePath) -> str:
    """Quote a path for sh."""
    return shlex.quote(str(path))
