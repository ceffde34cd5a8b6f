"""Hosts with real links, for root: each with a network, processes, mounts and a boot id of its own.

A host is an init process in namespaces of its own; a veth pair is its cable to a bridge, the switch. What
runs on a host sees no other host's processes, and ends with the init, as it would in a power cut.

The hosts are named node1, node2, ... and know each other by these names. As on Debian and Ubuntu, a host's own name
resolves to 127.0.1.1. This machine knows them by their addresses only.
"""

import json
import os
import random
import signal
import subprocess
import sys
import time
import uuid
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar

from kuiper.agent import files, processes
from tests.cluster.sshd import LabHost, command, descendants, worker

SUBNET = "10.213.{}.{}"
PORT = 22
BOOT_ID = "/proc/sys/kernel/random/boot_id"
# The first process of a host. $1 is its folder and $3 its name; it collects orphans, and does nothing else.
INIT = f"""
mount --bind "$1/boot_id" {BOOT_ID} && mount --bind "$1/hosts" /etc/hosts && hostname "$3" && ip link set lo up && echo up
exec "$2" -c 'import os, signal
while True:
    try: os.wait()
    except ChildProcessError: signal.sigtimedwait([signal.SIGCHLD], 1)' >/dev/null
"""
IFF_UP = 1
UNSHARE = "unshare", "--net", "--uts", "--pid", "--fork", "--kill-child", "--mount-proc"
NEEDED = "sshd", "ip", "tc", "unshare", "nsenter"


def lacking() -> str:
    """Why hosts cannot have namespaces here, '' when they can."""
    if os.geteuid() != 0:
        return "network namespaces need root"
    path = f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin"
    if missing := [name for name in NEEDED if not any(Path(each, name).exists() for each in path.split(":"))]:
        return f"there is no {', '.join(missing)}: install openssh-server, iproute2 and util-linux"
    tried = subprocess.run([*UNSHARE, "true"], capture_output=True, text=True)
    return f"this kernel allows no namespaces: {tried.stderr.strip()}" if tried.returncode else ""


@dataclass
class Switch:
    """What the cables of a lab's hosts are plugged into; this machine has the address .1 on it.

    Attributes:
        name: of the bridge, and how its cables' names begin.
        subnet: third number of its addresses, 10.213.<subnet>.x.
    """

    name: str
    subnet: int

    @classmethod
    def make(cls) -> Switch:
        """With addresses that nobody has here yet, of those that this test process may take."""
        taken = ip("-4", "-o", "address")
        free = [number for number in range(worker() % 16, 256, 16) if f" {SUBNET.format(number, 1)}/" not in taken]
        switch = cls(f"lab{random.SystemRandom().randrange(1 << 16):04x}", random.SystemRandom().choice(free))
        ip("link", "add", switch.name, "type", "bridge")
        ip("address", "add", f"{switch.address(1)}/24", "dev", switch.name)
        ip("link", "set", switch.name, "up")
        return switch

    def address(self, number: int) -> str:
        return SUBNET.format(self.subnet, number)

    def down(self) -> None:
        """Remove it; its hosts are off."""
        ip("link", "delete", self.name)


@dataclass(eq=False)
class NamespaceHost(LabHost):
    """A host with namespaces of its own. `on` boots it; `off` and `reboot` are a power cut.

    Attributes:
        switch: the bridge that its cable leads to.
        cable: the switch's end of it.
        name: its host name.
        was_cut: whether this process has pulled its cable since the last boot.
    """

    switch: str = ""
    cable: str = ""
    name: str = ""
    was_cut: ClassVar[bool] = False
    _boot: ClassVar[subprocess.Popen[bytes] | None] = None
    """What was started here for the current boot; `off` may also be another process's."""

    @classmethod
    def plugged(cls, folder: Path, number: int, authorized_key: Path, switch: Switch) -> NamespaceHost:
        """Write its keys and its configuration below `folder`; its address ends with `number`."""
        address = switch.address(number)
        host = cls._made(folder / address, address, PORT, authorized_key)
        host.switch, host.cable, host.name = switch.name, f"{switch.name}h{number}", f"node{number - 1}"
        known = [f"{'127.0.1.1' if each == number else switch.address(each)} node{each - 1}" for each in range(2, 255)]
        Path(host.folder, "hosts").write_text("\n".join(["127.0.0.1 localhost", *known, ""]))
        return host

    def on(self) -> None:
        """Boot: under a new boot id, with nothing mounted, its cable plugged in."""
        Path(self.folder, "boot_id").write_text(f"{uuid.uuid4()}\n")
        words = [*UNSHARE, "sh", "-c", INIT, "init", self.folder, sys.executable, self.name]
        with open(Path(self.folder, "init.log"), "ab") as log:
            boot = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log,
                                    cwd="/", start_new_session=True)
        if boot.stdout.readline() != b"up\n":
            raise RuntimeError(f"{self.address} did not boot: {Path(self.folder, 'init.log').read_text()}")
        boot.stdout.close()
        self._boot, self.was_cut = boot, False
        [init] = descendants(boot.pid)[:1]
        Path(self.folder, "init.json").write_text(json.dumps(processes.identity(init)))
        # The card's address is the same at every boot: others may have it in their ARP caches.
        card = "02:00:" + ":".join(f"{int(part):02x}" for part in self.address.split("."))
        end = ["name", "eth0", "address", card, "netns", str(init)]
        ip("link", "add", self.cable, "type", "veth", "peer", *end)
        ip("link", "set", self.cable, "master", self.switch, "up")
        for words in (["address", "add", f"{self.address}/24", "dev", "eth0"], ["link", "set", "eth0", "up"]):
            subprocess.run(self.inside(["ip", *words]), check=True)

    def off(self) -> None:
        """Everything that runs there is gone at once, and nobody is told."""
        who = files.read(str(Path(self.folder, "init.json")))
        if not processes.alive(who):
            return
        ip("link", "delete", self.cable)
        processes.send(who, signal.SIGKILL)
        while processes.alive(who):
            time.sleep(0.01)
        if self._boot is not None:
            self._boot.wait()
        Path(self.folder, "sshd.pid").unlink(missing_ok=True)

    def reboot(self) -> None:
        """A power cut, a new boot, and its sshd again."""
        self.off()
        self.on()
        self.start()

    def cut(self) -> None:
        """Pull the cable: nothing gets through, and neither end is told that a connection is over."""
        ip("link", "set", self.cable, "down")
        self.was_cut = True

    def mend(self) -> None:
        """Plug the cable in again."""
        ip("link", "set", self.cable, "up")

    @property
    def is_cut(self) -> bool:
        """Whether its cable is pulled."""
        return not int(Path(f"/sys/class/net/{self.cable}/flags").read_text(), 16) & IFF_UP

    def limit(self, rate: str) -> None:
        """Let no more than `rate` (as tc has it: 10mbit) through, in each direction."""
        shape = ["root", "tbf", "rate", rate, "burst", "64kb", "latency", "200ms"]
        subprocess.run(["tc", "qdisc", "replace", "dev", self.cable, *shape], check=True)
        subprocess.run(self.inside(["tc", "qdisc", "replace", "dev", "eth0", *shape]), check=True)

    def mount(self, folder: str, options: str) -> None:
        """Mount a tmpfs there, until the next boot; options as mount has them: size=4m."""
        words = ["mount", "--mkdir", "-t", "tmpfs", "-o", options, "tmpfs", folder]
        subprocess.run(self.inside(words), check=True)

    def path(self, path: str | Path) -> Path:
        """A path of this host's as it is seen from outside, mounts included."""
        return Path(f"/proc/{self.init}/root", str(path).lstrip("/"))

    def inside(self, words: list[str]) -> list[str]:
        return ["nsenter", "--target", str(self.init), "--net", "--uts", "--pid", "--mount", "--", *words]

    @property
    def init(self) -> int:
        """The pid, here, of its first process."""
        return json.loads(Path(self.folder, "init.json").read_text())["pid"]

    @property
    def processes(self) -> list[int]:
        """The pids, here, of all that runs there but for its init and its sshds."""
        return [pid for pid in self._all() if not command(pid).startswith("sshd")]

    @property
    def listening(self) -> int:
        init = self.init
        [pid] = [pid for pid in self._all() if command(pid).startswith("sshd") and processes.stat(pid)[1] == init]
        return pid

    def sessions(self) -> list[int]:
        listening = self.listening
        return [pid for pid in self._all() if command(pid).startswith("sshd") and pid != listening]

    def _all(self) -> list[int]:
        own = _namespace(self.init)
        return [pid for pid in processes.pids() if _namespace(pid) == own and pid != self.init]


def _namespace(pid: int) -> str:
    try:
        return os.readlink(f"/proc/{pid}/ns/pid")
    except OSError:
        return ""


def ip(*words: str) -> str:
    """Run ip; its output."""
    return subprocess.run(["ip", *words], check=True, capture_output=True, text=True).stdout
