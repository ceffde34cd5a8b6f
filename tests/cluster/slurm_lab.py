"""A Slurm cluster on this machine, as root, without systemd and without touching /etc.

Each node has its own processes, network, host name and boot id: a pid says nothing outside of its node, and a node can
fail with all that runs on it. Nodes are addressed by name, and a node's own name is 127.0.1.1, as on Debian.

By hand: `python -m tests.cluster.slurm_lab up 5`, which says how to use it.
"""

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import uuid
import warnings
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Self

from tests.cluster.namespaces import Switch, ip
from tests.cluster.sshd import worker

NEEDED = "munged", "slurmctld", "slurmd", "sbatch", "unshare", "setpriv", "ip"
SECONDS = 60
"""Longest time for anything of Slurm's, on a machine with much else to do."""
PATH = os.pathsep.join([os.environ["PATH"], "/usr/sbin", "/sbin"])
CONF = """
ClusterName=lab
SlurmctldHost=localhost({controller})
SlurmUser=root
AuthType=auth/munge
AuthInfo=socket={folder}/munge/sock
CredType=cred/munge
SlurmctldPort={port}
StateSaveLocation={folder}/state
SlurmdSpoolDir={folder}/spool/%n
SlurmctldPidFile={folder}/slurmctld.pid
SlurmdPidFile={folder}/slurmd.%n.pid
SlurmctldLogFile={folder}/slurmctld.log
SlurmdLogFile={folder}/slurmd.%n.log
ProctrackType=proctrack/{track}
TaskPlugin=task/none
SwitchType=switch/none
MpiDefault=none
SelectType=select/cons_tres
SelectTypeParameters=CR_Core
SlurmdParameters=config_overrides
JobAcctGatherType=jobacct_gather/none
ReturnToService=2
PropagatePrioProcess=1
SlurmdTimeout=10
KillWait=5
MessageTimeout=5
UnkillableStepTimeout=20
SchedulerParameters=sched_min_interval=0,batch_sched_delay=0,bf_interval=1,sched_interval=1
PreemptType=preempt/partition_prio
PreemptMode=CANCEL
GresTypes=gpu
DebugFlags=NO_CONF_HASH
NodeName=n[0-{last}] NodeAddr={addresses} Port=[{first}-{end}] CPUs={cpus} RealMemory=4000 Gres={gres}:2
PartitionName=all Nodes=ALL Default=YES MaxTime=INFINITE State=UP
"""
ACCOUNTING = """
AccountingStorageType=accounting_storage/slurmdbd
AccountingStoragePort={port}
AccountingStoragePass={folder}/munge/sock
AccountingStorageEnforce=associations,limits,qos
"""
SLURMDBD = """
AuthInfo=socket={folder}/munge/sock
DbdHost=localhost
DbdPort={port}
SlurmUser=root
PidFile={folder}/slurmdbd.pid
StorageType=accounting_storage/mysql
StorageUser=root
"""
NAMES = "mount --bind {folder}/{hosts} /etc/hosts; mount --bind {folder}/named.conf {folder}/slurm.conf"
"""Gives a daemon Slurm's default NodeAddr. Only submitters read addresses in slurm.conf: /etc/hosts lacks the names."""
NODE = """
hostname {name}; mount --bind {folder}/{name}.boot /proc/sys/kernel/random/boot_id
until ip link set eth0 up 2> /dev/null; do sleep 0.05; done; ip link set lo up; ip address add {address}/24 dev eth0
{{ echo 127.0.1.1 {name}; cat {folder}/hosts; }} > {folder}/{name}.hosts; {names}
slurmd -D -N {name} & wait
"""
"""What a node runs: the shell collects the orphans of its processes."""


def lacking() -> str:
    """Say what keeps a lab from running here; '' if nothing does."""
    missing = [name for name in NEEDED if not shutil.which(name, path=PATH)]
    if missing:
        return f"there is no {missing[0]}: install munge, slurmctld, slurmd, slurm-client and iproute2"
    if os.geteuid():
        return "only root can make nodes"
    try:
        socket.getaddrinfo("localhost", None, socket.AF_INET, flags=socket.AI_ADDRCONFIG)
    except OSError:
        return "Slurm needs an IPv4 address besides 127.0.0.1, and this machine has none"
    tried = subprocess.run(["unshare", "--mount", "--uts", "--net", "--pid", "--fork", "--mount-proc", "true"])
    return "this machine does not let root make namespaces" if tried.returncode else ""


class Unusable(Exception):
    """Slurm itself does not work on this machine: a reason to skip a test, and no failure of what it tests."""


class Ended(Unusable):
    """A daemon has ended: somebody may have taken its port."""


class SlurmLab:
    """A controller and nodes n0, n1, ...

    Args:
        folder: a new one for all files; its path must be short, as a socket is in it.
        cpus: of each node, which may be more than this machine has.
        track: how Slurm finds the processes of a job, linuxproc or cgroup.
        accounts: keep jobs in a database, for `sacct`. `root` is the only account.
        settings: more lines of slurm.conf.
        gpu_type: of each node's two GPUs.

    Raises:
        Unusable: a daemon ends or does not answer, or no job can run.
    """

    def __init__(self, folder: Path, nodes: int = 5, cpus: int = 1, track: str = "linuxproc", accounts: bool = False,
                 settings: str = "", gpu_type: str = "") -> None:
        self.folder, self.nodes = folder, [f"n{number}" for number in range(nodes)]
        self.switch = Switch.make()
        self.addresses = {node: self.switch.address(2 + number) for number, node in enumerate(self.nodes)}
        self.conf = folder / "slurm.conf"
        self.env = {**os.environ, "PATH": PATH, "SLURM_CONF": str(self.conf)}
        self.cables: dict[str, str] = {}
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        for name in ("munge", "state", *(f"spool/{node}" for node in self.nodes)):
            (folder / name).mkdir(parents=True)
        folder.chmod(0o755)
        (folder / "munge").chmod(0o711)
        (folder / "munge" / "key").write_bytes(os.urandom(128))
        (folder / "munge" / "key").chmod(0o600)
        (folder / "cgroup.conf").write_text(_cgroup_conf())  # slurmd starts one anyway
        gpu = f"Name=gpu Type={gpu_type}" if gpu_type else "Name=gpu"
        (folder / "gres.conf").write_text(f"{gpu} File=/dev/null\n{gpu} File=/dev/zero\n")  # GPUs to Slurm only
        (folder / "hosts").write_text(Path("/etc/hosts").read_text() + "".join(f"\n{self.addresses[node]} {node}" for node in self.nodes) + "\n")
        port = _free_ports(nodes + 2)
        self.conf.write_text(CONF.format(
            folder=folder, port=port, last=nodes - 1, first=port + 1, end=port + nodes, cpus=cpus, track=track,
            gres=f"gpu:{gpu_type}" if gpu_type else "gpu",
            controller=self.switch.address(1), addresses=",".join(self.addresses.values())) + settings)
        munge = [f"--{name}={folder}/munge/{file}" for name, file in
                 (("key-file", "key"), ("socket", "sock"), ("pid-file", "pid"), ("log-file", "log"), ("seed-file", "seed"))]
        try:
            self.start("munged", "munged", "--foreground", *munge)
            self.until((folder / "munge" / "sock").exists, "munged does not listen")
            if accounts:
                self.start_accounting(port + nodes + 1)
            (folder / "named.conf").write_text(re.sub(r" NodeAddr=\S+", "", self.conf.read_text()))
            self.start_controller()
            for node in self.nodes:
                self.heal(node)
            self.until(lambda: self.idle == nodes, "not all nodes are idle")
            srun = ["timeout", str(SECONDS), "srun", f"--nodes={nodes}", "true"]
            tried = subprocess.run(srun, env=self.env, capture_output=True, text=True)
            if tried.returncode:
                raise Unusable(f"no job can run: {tried.stderr.strip()}")
        except BaseException:
            self.down()
            raise

    @classmethod
    def up(cls, *arguments: Any, **options: Any) -> Self:
        """Make one in a new folder; once more if a daemon has ended."""
        def make() -> Self:
            return cls(Path(tempfile.mkdtemp(prefix="slurm", dir="/tmp")), *arguments, **options)

        try:
            return make()
        except Ended:
            return make()

    def until(self, done: Callable[[], bool], problem: str) -> None:
        """Wait for something while every daemon lives."""
        end = time.monotonic() + SECONDS
        while not done():
            for name, process in self.running.items():
                if process.poll() is not None:
                    raise Ended(f"{name} has ended: {self.said(name)}")
            if time.monotonic() > end:
                raise Unusable(f"{problem}: {self.said()}")
            time.sleep(0.05)

    def said(self, *names: str) -> str:
        """The last lines of the logs of daemons, or of all."""
        files = [path for path in sorted(self.folder.iterdir()) if path.suffix in (".log", ".out")
                 and (not names or path.name.removeprefix("slurmd.").partition(".")[0] in names)]
        return " | ".join(line for path in files for line in path.read_text(errors="replace").splitlines()[-3:])

    @property
    def idle(self) -> int:
        """Number of nodes that can take a job now. `sinfo -t idle` would also count drained and silent ones."""
        return sum(state == "idle" for state, _ in self.states().values())

    def states(self) -> dict[str, tuple[str, str]]:
        """The state of each node, and Slurm's reason for it."""
        lines = (line.split("|", 2) for line in self.run("sinfo", "-h", "-N", "-o", "%N|%T|%E").splitlines())
        return {node: (state, reason) for node, state, reason in lines}

    def resume_drained(self) -> None:
        """Return drained nodes to service. Slurm can drain a node that fails while a job starts or ends on it."""
        for node, (state, reason) in self.states().items():
            if state.startswith("drain"):
                warnings.warn(f"Slurm has drained {node}: {reason}", stacklevel=1)
                self.run("scontrol", "update", f"nodename={node}", "state=resume")

    def start(self, name: str, *words: str) -> None:
        with open(self.folder / f"{name}.out", "ab") as out:
            self.running[name] = subprocess.Popen(  # it ends with this process at the latest
                ["setpriv", "--pdeathsig", "KILL", *words], env=self.env, stdin=subprocess.DEVNULL, stdout=out, stderr=out,
                start_new_session=True)

    def run(self, *words: str) -> str:
        return subprocess.run(words, env=self.env, capture_output=True, text=True, timeout=60).stdout.strip()

    def kill(self, name: str) -> None:
        process = self.running.pop(name)
        process.kill()
        process.wait()
        if cable := self.cables.pop(name, None):  # a namespace outlives its processes while sockets are closing
            subprocess.run(["ip", "link", "delete", cable], env=self.env, capture_output=True)

    def start_accounting(self, port: int) -> None:
        if not all(shutil.which(name, path=PATH) for name in ("slurmdbd", "mariadbd")):
            raise Unusable("it has no database: install slurmdbd and mariadb-server")
        data, conf = self.folder / "database", self.folder / "slurmdbd.conf"
        data.mkdir(0o700)
        self.env["MYSQL_UNIX_PORT"] = f"{data}/sock"
        self.run("mariadb-install-db", "--no-defaults", f"--datadir={data}", "--skip-test-db")
        self.start("mariadbd", "mariadbd", "--no-defaults", "--user=root", f"--datadir={data}", "--skip-networking")
        self.until((data / "sock").exists, "mariadbd does not listen")
        conf.write_text(SLURMDBD.format(folder=self.folder, port=port))
        conf.chmod(0o600)
        self.conf.write_text(self.conf.read_text() + ACCOUNTING.format(folder=self.folder, port=port))
        self.start("slurmdbd", "slurmdbd", "-D")
        self.until(lambda: "root" in self.run("sacctmgr", "-n", "list", "account"), "slurmdbd does not answer")
        self.run("sacctmgr", "-i", "add", "cluster", "lab")

    def start_controller(self, forget: bool = False) -> None:
        named = NAMES.format(folder=self.folder, hosts="hosts") + '; exec "$@"'
        self.start("slurmctld", "unshare", "--mount", "sh", "-c", named, "sh", "slurmctld", "-D", *(["-c"] if forget else []))
        self.until(lambda: "UP" in self.run("scontrol", "ping"), "slurmctld does not answer")

    def stop_controller(self) -> None:
        """End it in order: a crash would lose the jobs of the last seconds, and their numbers be used again."""
        self.running["slurmctld"].terminate()
        self.running.pop("slurmctld").wait()

    def skip_used_numbers(self) -> None:
        """Use up the numbers of the jobs that a crashed controller has forgotten.

        While a node is still killing such a job, it also kills the tasks of a new job with the same number.
        """
        logs = "".join(path.read_text(errors="replace") for path in self.folder.glob("slurmd.*.log"))
        highest, number = max(map(int, re.findall(r"(?:StepId=|batch job )(\d+)", logs))), 0
        while number < highest:
            number = int(self.run("sbatch", "--parsable", "--hold", "--wrap=true"))
            self.run("scancel", str(number))

    def fail(self, node: str) -> None:
        """Have a node fail with all that runs on it, and Slurm notice at once."""
        self.kill(node)
        self.run("scontrol", "update", f"nodename={node}", "state=down", "reason=test")

    def heal(self, node: str) -> None:
        """Boot a node."""
        (self.folder / f"{node}.boot").write_text(f"{uuid.uuid4()}\n")
        spaces = ["--mount", "--uts", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
        names = NAMES.format(folder=self.folder, hosts=f"{node}.hosts")
        script = NODE.format(name=node, folder=self.folder, address=self.addresses[node], names=names)
        self.start(node, "unshare", *spaces, "sh", "-c", script)
        pid = self.running[node].pid
        self.until(lambda: os.readlink(f"/proc/{pid}/ns/net") != os.readlink("/proc/self/ns/net"), f"{node} does not boot")
        cable = f"{self.switch.name}{uuid.uuid4().hex[:6]}"
        card = "02:00:" + ":".join(f"{int(part):02x}" for part in self.addresses[node].split("."))  # others have cached it
        ip("link", "add", cable, "type", "veth", "peer", "name", "eth0", "address", card, "netns", str(pid))
        ip("link", "set", cable, "master", self.switch.name, "up")
        self.cables[node] = cable

    def clear(self) -> None:
        """End every job, and boot every node that has failed."""
        if "slurmctld" not in self.running:
            self.start_controller()
        self.run("scancel", "--user=root")
        for node in self.nodes:
            if node not in self.running:
                self.heal(node)

        def all_idle() -> bool:
            self.resume_drained()
            return self.idle == len(self.nodes)

        self.until(all_idle, "not all nodes are idle again")

    def job(self, run_id: str, *fields: str) -> str:
        """What squeue says of the job of a run: its state, or other fields."""
        lines = self.run("squeue", "-h", "-t", "all", "-o", "%j " + "|".join(fields or ("%T",))).splitlines()
        return "\n".join(said for name, _, said in (line.partition(" ") for line in lines) if name.endswith(run_id))

    def down(self) -> None:
        for name in reversed(list(self.running)):
            self.kill(name)
        for node in self.nodes:  # of the cgroup plugin: folders that only rmdir can remove, the inner ones first
            for path, *_ in os.walk(f"/sys/fs/cgroup/freezer/slurm_{node}", topdown=False):
                with suppress(OSError):
                    os.rmdir(path)
        self.switch.down()
        shutil.rmtree(self.folder, ignore_errors=True)


def version() -> str:
    """Slurm's release, as 22.05."""
    said = subprocess.run(["slurmd", "-V"], env={"PATH": PATH}, capture_output=True, text=True).stdout
    return said.split()[-1][:5]


def _cgroup_conf() -> str:
    release = version()
    return ("CgroupPlugin=cgroup/v1\n" if release >= "21.08" else "") + ("CgroupAutomount=yes\n" if release < "23.11" else "")


def _free_ports(count: int) -> int:
    """The first of so many ports in a row that nobody listens on; labs that start at once look at different ones."""
    for first in range(16817 + 1000 * worker(), 32000, count):
        free = 0
        for port in range(first, first + count):
            with socket.socket() as probe:
                free += probe.connect_ex(("127.0.0.1", port)) != 0
        if free == count:
            return first
    raise AssertionError("no ports")


if __name__ == "__main__":
    if sys.argv[1:2] != ["up"]:
        sys.exit("python -m tests.cluster.slurm_lab up [NODES]")
    lab = SlurmLab.up(int(sys.argv[2]) if sys.argv[2:] else 5, cpus=4)
    print(f"export SLURM_CONF={lab.conf}  # then sinfo, or a spec with `launcher: {{slurm: {{workers: 4}}}}`; Ctrl-C ends it")
    try:
        signal.pause()
    except KeyboardInterrupt:
        lab.down()
