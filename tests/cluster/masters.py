"""Lab hosts that can be reached only through an open master connection, like hosts with a second factor.

The second factor is a key that no configuration names: only the command that opens the master connection is given it.
"""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from tests.cluster.sshd import LabHost, keygen

CONFIG = """\
Host {address}
  Port {port}
  User {user}
  IdentityFile "{key}"
  UserKnownHostsFile "{home}/.ssh/known_hosts"
  ControlMaster auto
  ControlPath {sockets}/%h-%p-%r
  ControlPersist yes
"""


def master_only(host: LabHost, user: str, key: Path, home: Path, lab_folder: Path) -> None:
    """Require the second factor on a host, describe the host in ~/.ssh of `home`, and open the master connection."""
    keygen(Path(host.folder, "second_factor"))
    with Path(host.folder, "authorized_keys").open("a") as file:
        file.write(Path(host.folder, "second_factor.pub").read_text())
    host.configure("AuthenticationMethods publickey,publickey")
    sockets = lab_folder / "masters"
    if not sockets.exists():
        sockets.symlink_to(tempfile.mkdtemp(prefix="kuiper-masters-"))  # the path of a socket must be short
    (home / ".ssh").mkdir(parents=True, exist_ok=True)
    with (home / ".ssh" / "known_hosts").open("a") as file:
        file.write(f"{host.known_as} {Path(host.folder, 'host_key.pub').read_text()}")
    with (home / ".ssh" / "config").open("a") as file:
        file.write(CONFIG.format(address=host.address, port=host.port, user=user, key=key, home=home,
                                 sockets=sockets.resolve()))
    open_master(host, home)


def open_master(host: LabHost, home: Path) -> None:
    """Log in with the second factor, and leave the connection open."""
    ssh(home, "-fN", "-oBatchMode=yes", "-i", f"{host.folder}/second_factor", host.address).check_returncode()


def ssh(home: Path, *words: str) -> subprocess.CompletedProcess[bytes]:
    """Run ssh as the user of a home folder would."""
    return subprocess.run(["ssh", "-F", str(home / ".ssh" / "config"), *words], stdin=subprocess.DEVNULL,
                          stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, timeout=60)


def close_masters(lab_folder: Path) -> None:
    """End the master connections to the hosts of a lab."""
    sockets = (lab_folder / "masters").resolve()
    for path in sockets.glob("*"):
        subprocess.run(["ssh", "-F", os.devnull, "-S", str(path), "-O", "exit", "lab"], capture_output=True, timeout=60)
    shutil.rmtree(sockets, ignore_errors=True)
