"""Work on many hosts in parallel, within limits on threads, open connections and the length of commands."""

import contextlib
import resource
import secrets
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import PurePosixPath
from typing import Any, Protocol

from kuiper.cluster.hosts.host import Host
from kuiper.cluster.progress import Progress
from kuiper.errors import HostError, KuiperError
from kuiper.results.notes import Note

MAX_CONCURRENT = 32
"""Maximum number of hosts worked on at once."""
FILES = 5
"""Open files of this process for each connection."""
MAX_OPEN = max(MAX_CONCURRENT, min(512, resource.getrlimit(resource.RLIMIT_NOFILE)[0] // FILES))
"""Maximum number of open connections. One that is opened again costs more than all that a submit does with it."""

CLAIM_TIMEOUT, POLL = 60.0, 0.2
CLAIM = 'mkdir -p -- "${1%/*}" && { (set -C; echo "$2" > "$1") 2> /dev/null || cat -- "$1"; }'
"""Creates a file with a host's name, or prints the name of the host that was first."""

COMMAND_BYTES = 100_000
"""Maximum length of the folders in a command: Linux has 128 KiB for a word, and over ssh a command is one."""


def in_batches[Item](folders: Sequence[Item]) -> Iterator[list[Item]]:
    """Yield folders in their order, in lists that are short enough for a command."""
    batch: list[Item] = []
    size = 0
    for folder in folders:
        size += len(str(folder)) + 3  # quotes and a space
        if batch and size > COMMAND_BYTES:
            yield batch
            batch, size = [], 0
        batch.append(folder)
    if batch:
        yield batch


class Closable(Protocol):
    def close(self) -> None: ...


class ConnectionLimit:
    """Keep at most `limit` connections open; the least recently used idle one is closed for a new one.

    The next user of a closed connection must open it again.
    """

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self._users: dict[Closable, int] = {}  # of connections that may be open, the last used last
        self._changed = threading.Condition()

    @contextlib.contextmanager
    def use(self, wanted: Closable) -> Iterator[None]:
        """Keep a connection from being closed during the block; waits while `limit` others are in use."""
        with self._changed:
            while wanted not in self._users and len(self._users) >= self.limit:
                unused = next((one for one, users in self._users.items() if not users), None)
                if unused is None:
                    self._changed.wait()
                else:
                    del self._users[unused]
                    unused.close()
            self._users[wanted] = self._users.pop(wanted, 0) + 1
        try:
            yield
        finally:
            with self._changed:
                self._users[wanted] -= 1
                self._changed.notify_all()


def try_each[Item, Value](work: Callable[[Item], Value], items: Iterable[Item]) -> list[Value | KuiperError]:
    """Call `work` on each item, at most MAX_CONCURRENT at once. Return each call's result or KuiperError, in order."""

    def attempt(item: Item) -> Value | KuiperError:
        try:
            return work(item)
        except KuiperError as error:
            return error

    with ThreadPoolExecutor(MAX_CONCURRENT) as pool:
        futures = [pool.submit(attempt, item) for item in items]
    return [future.result() for future in futures]


def in_parallel(work: Callable[[Any], Any], items: Iterable[Any]) -> list[Any]:
    """Call `work` on each item as `try_each` does, and return the results.

    Raises:
        KuiperError: some calls failed. It names all of them, and is raised after every call has ended.
    """
    results = try_each(work, items)
    if errors := [result for result in results if isinstance(result, KuiperError)]:
        raise combined(errors)
    return results


def combined(errors: Sequence[KuiperError]) -> KuiperError:
    """Combine errors into one of the type of the first; a shared remedy appears once."""
    *others, last = errors
    if not others:
        return last
    said = [each.message if each.remedy == last.remedy else str(each) for each in others]
    error = type(errors[0])("\n".join(dict.fromkeys([*said, last.message])), last.remedy)
    error.hosts = tuple(dict.fromkeys(host for each in errors for host in each.hosts))
    return error


@contextlib.contextmanager
def on_host(name: str) -> Iterator[None]:
    """Record in an error of the block that it concerns a host, unless an inner block has named one."""
    try:
        yield
    except KuiperError as error:
        error.hosts = error.hosts or (name,)
        raise


class Cancelled(Exception):
    """The user has interrupted the command."""


class Session:
    """State that the threads of one command share: progress, cancellation, and turns in shared folders."""

    def __init__(self, progress: Progress) -> None:
        self._progress = progress
        self._cancelled = threading.Event()
        self._token = secrets.token_hex(8)
        self._turns: dict[tuple[str, PurePosixPath], threading.Lock] = {}

    def each[Value](self, work: Callable[[str], Value], names: Iterable[str]) -> dict[str, Value]:
        """Work on hosts in parallel, and return the results by name. After Ctrl-C, wait until each has cleaned up."""
        busy = {name: threading.Lock() for name in names}

        def attend(name: str) -> Value:
            with busy[name], on_host(name):
                self.check()
                return work(name)

        try:
            return dict(zip(busy, in_parallel(attend, busy), strict=True))
        except KeyboardInterrupt:
            self._cancelled.set()
            for lock in busy.values():
                with lock:
                    pass
            raise

    def check(self) -> None:
        """Raise Cancelled after Ctrl-C."""
        if self._cancelled.is_set():
            raise Cancelled

    def report(self, line: str | Note, host: str = "") -> None:
        """Show a line of progress, or raise Cancelled."""
        self.check()
        self._progress(line, host)

    @contextlib.contextmanager
    def turn(self, host: Host, folder: PurePosixPath) -> Iterator[None]:
        """Let one of the hosts that share a folder work in it at a time; the others then find the work done.

        This only saves work: builds and copies are also safe when they run at once.
        """
        claim = str(folder / f".kuiper-claim-{self._token}")  # copies skip names with this prefix
        try:
            first = host.run(["sh", "-c", CLAIM, "sh", claim, host.name], CLAIM_TIMEOUT).out.strip() or host.name
            lock = self._turns.setdefault((first, folder), threading.Lock())
            if first != host.name:
                self.report(f"shares {folder} with {first}", host.name)
            while not lock.acquire(timeout=POLL):
                self.check()
            try:
                yield
            finally:
                lock.release()
        finally:
            with contextlib.suppress(HostError):
                host.run(["rm", "-f", "--", claim], CLAIM_TIMEOUT)
