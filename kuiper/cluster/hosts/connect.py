"""Hosts by address; each is connected to once."""

import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path, PurePath
from typing import IO

from kuiper.cluster.files import make_folder, write_bytes
from kuiper.cluster.hosts.agent import agent_folder
from kuiper.cluster.hosts.host import CommandTimeout, Host, Result
from kuiper.cluster.hosts.parallel import in_parallel
from kuiper.errors import HostError
from kuiper.results.wandb_run import without_service
from kuiper.spec.address import Address
from kuiper.spec.hostnames import LOCAL, THIS_HOST


@cache
def connect(address: Address) -> Host:
    """Return the host at an address: one object, and so one connection, for all callers."""
    if address.host in (LOCAL, THIS_HOST):
        return LocalHost(address.host)
    from kuiper.cluster.hosts.ssh import SshHost  # brings Fabric, which local jobs do without

    return SshHost(address)


def login_refusal(address: Address) -> str:
    """Return why a host has refused the last login, or "". For commands that poll: the next one waits for minutes."""
    if address.host in (LOCAL, THIS_HOST):
        return ""
    from kuiper.cluster.hosts.login import Login

    return Login.of(address.host, address.user, address.port, address.key).back_off()


class LocalHost:
    """The submitter's machine; see `Host`."""

    def __init__(self, name: str = "localhost") -> None:
        self.name = name
        self.python = sys.executable
        self.agent = agent_folder(Address(LOCAL))

    def reach(self) -> None:
        pass

    def run(self, argv: Sequence[str], timeout: float, env: Mapping[str, str] | None = None) -> Result:
        try:
            done = subprocess.run(
                list(argv), stdin=subprocess.DEVNULL, capture_output=True, timeout=timeout, check=False,
                env={**without_service(os.environ), **(env or {})},
                start_new_session=True,  # a Ctrl-C at the terminal is for the submitter alone
            )  # fmt: skip
        except subprocess.TimeoutExpired:
            raise CommandTimeout(f"{self.name}: {argv[0]} took longer than {timeout:g} s", "try again") from None
        except (OSError, ValueError) as error:
            raise HostError(f"{self.name}: cannot run {argv[0]}: {error}", "check that it is installed") from error
        out, err = (data.decode(errors="replace") for data in (done.stdout, done.stderr))
        return Result(done.returncode, out, err)

    def put(self, data: bytes | Path, path: PurePath, mode: int = 0o644) -> None:
        make_folder(Path(path).parent)
        write_bytes(Path(path), data.read_bytes() if isinstance(data, Path) else data, mode)

    def put_all(self, files: Sequence[tuple[bytes, PurePath, int]]) -> None:
        in_parallel(lambda file: self.put(*file), files)  # most of the time is spent waiting for the disk

    def get(self, path: PurePath, offset: int = 0) -> bytes:
        try:
            with open(path, "rb") as file:
                file.seek(offset)
                return file.read()
        except OSError as error:
            remedy = "check that it is there and may be read"
            raise HostError(f"{self.name}: cannot read {path}: {error.strerror}", remedy) from error

    def get_all(self, paths: Sequence[PurePath], sink: IO[bytes]) -> None:
        sink.writelines(map(self.get, paths))

    def exists(self, path: PurePath) -> bool:
        return os.path.exists(path)
