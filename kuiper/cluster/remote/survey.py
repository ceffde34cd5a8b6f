"""A survey of this host: interpreter, torch, GPUs, room, processes of runs."""

from __future__ import annotations

import contextlib
import glob
import io
import json
import os
import pwd
import re
import sys
import time
from importlib.util import find_spec
from typing import Any

from .files import read
from .processes import marked_runs

IMPORT_SECONDS = 60
SURVEY = "survey-"
"""Beginning of the run ids that surveys mark themselves with."""
TRIAL = 1 << 20
THOROUGH = (
    "import json, torch\n"
    "why = ''\n"
    "try:\n"
    "    import kuiper.runtime.process\n"
    "except BaseException as error:\n"
    "    why = '%s: %s' % (type(error).__name__, error)\n"
    "gpus = [torch.cuda.mem_get_info(i) for i in range(torch.cuda.device_count())]\n"
    "print(json.dumps({'torch': torch.__version__, 'capability': torch.backends.cpu.get_cpu_capability(),\n"
    "                  'gpus': len(gpus), 'memory': gpus, 'kuiper': why}))"
)


def torch_imported() -> dict[str, Any]:
    """Return version, CPU capability and GPUs, as a process of a job would see them; or why it would not."""
    import subprocess  # a quick survey does without it

    try:
        done = subprocess.run(
            [sys.executable, "-c", THOROUGH], cwd="/", timeout=IMPORT_SECONDS,
            stdout=subprocess.PIPE, stderr=subprocess.PIPE,
        )  # fmt: skip
        if done.returncode == 0:
            found: dict[str, Any] = json.loads(done.stdout.decode().splitlines()[-1])
            return found
        return {"torch": None, "why": last_line(done.stderr)}
    except (OSError, ValueError, subprocess.TimeoutExpired) as error:
        return {"torch": None, "why": str(error)}


def torch_installed() -> dict[str, Any]:
    """Return its version by what pip left, and the number of GPUs by what the driver shows; in milliseconds."""
    left = "torch-", ".dist-info"
    for folder in filter(os.path.isdir, sys.path):
        for name in os.listdir(folder):
            if name.startswith(left[0]) and name.endswith(left[1]):
                return {"torch": name[len(left[0]) : -len(left[1])], "gpus": gpus()}
    from importlib import metadata  # it knows other places, too, and takes as long as all the rest

    try:
        return {"torch": metadata.version("torch"), "gpus": gpus()}
    except metadata.PackageNotFoundError as error:
        return {"torch": None, "why": str(error), "gpus": gpus()}


def gpus() -> int | None:
    """Return how many torch would find; None where only torch can tell."""
    found = nvidia_gpus()
    return None if found == 0 and os.path.exists("/dev/kfd") else found  # AMD's


def last_line(output: bytes) -> str:
    lines = output.decode(errors="replace").strip().splitlines()
    return lines[-1] if lines else "it says nothing"


def runs() -> list[str]:
    """Return the run ids in the environments of this user's processes; surveys are none."""
    return sorted(run for run in marked_runs() if not run.startswith(SURVEY))


def user_name() -> str:
    """Return the name of this process's user; its number where a container's /etc/passwd does not know it."""
    try:
        return pwd.getpwuid(os.getuid()).pw_name
    except KeyError:
        return str(os.getuid())


def in_full(folder: str) -> str:
    """Return a folder with ~, $HOME and $USER as here; one that is relative begins at home. Links are resolved."""
    home = os.path.expanduser("~")
    if folder == "~" or folder.startswith("~/"):
        folder = home + folder[1:]
    values = {"HOME": home, "USER": os.environ.get("USER") or user_name()}
    variable = re.compile(r"\$(?:(HOME|USER)\b|\{(HOME|USER)\})")
    folder = variable.sub(lambda found: values[found.group(1) or found.group(2)], folder)
    return os.path.realpath(os.path.join(home, folder))


def room(folder: str) -> tuple[int, str]:
    """Return the free bytes where a folder is or would be, and what is wrong with that place."""
    while not os.path.lexists(folder):
        folder = os.path.dirname(folder)
    if not os.path.isdir(folder):
        return 0, "%s is not a folder" % folder
    there = os.statvfs(folder)
    free = there.f_bavail * there.f_frsize
    trial = os.path.join(folder, ".kuiper-%s.tmp" % os.urandom(8).hex())  # hosts may share it
    try:
        try:
            with open(trial, "xb", buffering=0) as file:
                file.write(b" " * min(free, TRIAL))
        finally:
            if os.path.exists(trial):
                os.unlink(trial)
    except OSError as error:  # read-only, not this user's, no quota
        return free, "%s cannot be written to: %s" % (folder, error.strerror)
    return free, ""


def probe_command(words: list[str]) -> int:
    """Print the survey.

    Args:
        words: PYTHON FOLDER DEPTH FILE... PYTHON is the interpreter that was found without the setup commands, which
            runs agents; this one runs processes. FOLDER is kuiper's place here, DEPTH `quick`, or `thorough` to import
            torch and kuiper, too, and the files are looked for below FOLDER.
    """
    python, folder, depth = words[:3]
    base = in_full(folder)
    free, wrong = room(base)
    thorough = depth == "thorough"
    facts = torch_imported() if thorough else torch_installed()
    version = "%d.%d.%d" % sys.version_info[:3]
    print(json.dumps(dict(
        facts, path=os.path.abspath(python), executable=sys.executable, python=version, base=base,
        free=free, place=wrong, ram=memory_limit(),
        there=[name for name in words[3:] if os.path.exists(os.path.join(base, name))],
        user=user_name(), machine=os.uname().machine, cores=os.cpu_count(), runs=runs() if thorough else [],
        time=time.time(), gpu_mask=os.environ.get("CUDA_VISIBLE_DEVICES"),
    )))  # fmt: skip
    return 0


DRIVER = "/proc/driver/nvidia"
WSL_DEVICE, WSL_FOLDER = "/dev/dxg", "/usr/lib/wsl/lib"
"""WSL2 has one device for the GPUs of all vendors. The folder is on PATH only in shells that Windows starts."""
SMI_SECONDS = 10


def has_driver() -> bool:
    """Tell if there is an NVIDIA driver."""
    return os.path.exists(DRIVER) or (os.path.exists(WSL_DEVICE) and bool(glob.glob(WSL_FOLDER + "/libcuda.so*")))


def smi() -> str | None:
    """Return the path of nvidia-smi, or None."""
    import shutil  # only some surveys need it

    return shutil.which("nvidia-smi") or shutil.which("nvidia-smi", path=WSL_FOLDER)


def nvidia_gpus() -> int | None:
    """Return the number of GPUs that the driver has; None where only torch can tell."""
    if os.path.isdir(DRIVER + "/gpus"):
        return len(os.listdir(DRIVER + "/gpus"))
    if not has_driver():
        return None if glob.glob("/dev/nvidia[0-9]*") else 0
    import subprocess  # as above

    try:
        listed = subprocess.run([smi() or "nvidia-smi", "-L"], capture_output=True, timeout=SMI_SECONDS, check=True)
    except (OSError, subprocess.SubprocessError):
        return None
    return sum(line.startswith(b"GPU ") for line in listed.stdout.splitlines())


def memory_limit(proc: str = "/proc", cgroups: str = "/sys/fs/cgroup") -> int | None:
    """Return the bytes of RAM and swap, within the limits of this process's cgroups; None where Linux does not say."""
    try:
        with open(proc + "/meminfo") as file:
            kilobytes = {line.split(":")[0]: int(line.split()[1]) for line in file}
        ram, swap = 1024 * kilobytes["MemTotal"], 1024 * kilobytes.get("SwapTotal", 0)
    except (OSError, ValueError, LookupError):
        return None
    both = sys.maxsize
    for folder in _folders(proc, cgroups):
        ram = min(ram, _bytes(folder, "memory.max"), _bytes(folder, "memory.limit_in_bytes"))
        swap = min(swap, _bytes(folder, "memory.swap.max"))
        both = min(both, _bytes(folder, "memory.memsw.limit_in_bytes"))
    return min(ram + swap, both)


def _folders(proc: str, cgroups: str) -> list[str]:
    """Return the folders of this process's memory cgroups and of their ancestors, in versions 1 and 2."""
    found = []
    with contextlib.suppress(OSError, ValueError), open(proc + "/self/cgroup") as file:
        for line in file:
            _, controllers, path = line.rstrip("\n").split(":", 2)
            names = [name for name in path.split("/") if name]
            if (not controllers or "memory" in controllers.split(",")) and ".." not in names:
                found += [os.path.join(cgroups, controllers, *names[:depth]) for depth in range(len(names) + 1)]
    return found


def _bytes(folder: str, name: str) -> int:
    try:
        with open(os.path.join(folder, name)) as file:
            return int(file.read())
    except (OSError, ValueError):  # the file says "max"
        return sys.maxsize


PREFIX, RECIPE = "env-", "kuiper-environment.json"
"""Beginning of the folder name of an environment, and the file in it that says what it was built from."""
QUERY_SECONDS = 15


def is_missing(module: str) -> bool:
    """Tell if a top-level module cannot be found. Nothing is imported."""
    try:
        return find_spec(module) is None
    except (ImportError, ValueError):
        return True


def environments(folder: str) -> dict[str, dict[str, Any]]:
    """Return {path: recipe} of the complete environments in a folder whose interpreter exists on this host."""
    found = {}
    with contextlib.suppress(OSError):
        for path in sorted(os.path.join(folder, name) for name in os.listdir(folder) if name.startswith(PREFIX)):
            recipe = read(os.path.join(path, RECIPE))
            if recipe and os.path.exists(os.path.join(path, "bin", "python")):
                found[path] = recipe
    return found


def system() -> dict[str, str]:
    """Return what hosts must have in common to share an environment: processor, C library and distribution."""
    libc = release = ""
    with contextlib.suppress(OSError, ValueError):
        libc = os.confstr("CS_GNU_LIBC_VERSION") or ""
    with contextlib.suppress(OSError), open("/etc/os-release", errors="replace") as file:
        release = " ".join(sorted(re.findall(r'^(?:ID|VERSION_ID)="?([^"\n]*)', file.read(), re.MULTILINE)))
    return {"machine": os.uname().machine, "libc": libc, "release": release}


def nvidia() -> dict[str, Any] | None:
    """Return the version of the NVIDIA driver and the compute capabilities of its GPUs; None without a driver."""
    import subprocess

    tool = smi()
    for fields in ("driver_version,compute_cap", "driver_version") if tool else ():  # old drivers lack the second
        with contextlib.suppress(OSError, subprocess.SubprocessError):
            words = [str(tool), "--query-gpu=" + fields, "--format=csv,noheader"]
            output = subprocess.check_output(words, stderr=subprocess.DEVNULL, timeout=QUERY_SECONDS).decode(
                errors="replace"
            )
            rows = re.findall(r"^(\d+\.[\d.]+)(?:, *(\d+\.\d+))?", output, re.MULTILINE)
            if rows:
                return {"driver": rows[0][0], "capabilities": sorted({float(row[1]) for row in rows if row[1]})}
    with contextlib.suppress(OSError), open("/proc/driver/nvidia/version") as file:
        version = re.search(r"\s(\d{3,}\.[\d.]+)\s", file.readline())
        if version:
            return {"driver": version.group(1), "capabilities": []}
    return None


def torch_cuda() -> str | None:
    """Return the CUDA version of torch without importing it: "" for a CPU build, None if that is not known."""
    with contextlib.suppress(OSError, ImportError, ValueError):
        spec = find_spec("torch")
        if spec and spec.origin:
            with open(os.path.join(os.path.dirname(spec.origin), "version.py")) as file:
                versions = dict(re.findall(r"^(cuda|hip|xpu)\b.*= *['\"](.+)['\"]", file.read(), re.MULTILINE))
            return versions.get("cuda") if versions else ""
    return None


def survey_command(words: list[str]) -> int:
    """Print the survey.

    Args:
        words: ORDER, then the words of `probe`. ORDER is JSON: {modules: names to look for, code: the folder of
            snapshots and environments below kuiper's, system: describe the host even if it has no environment}.
    """
    order = json.loads(words[0])
    with contextlib.redirect_stdout(io.StringIO()) as output:
        probe_command(words[1:])
    facts = json.loads(output.getvalue())
    facts["missing"] = list(filter(is_missing, order["modules"]))
    facts["environments"] = environments(os.path.join(facts["base"], order["code"])) if order["code"] else {}
    if order["system"] or facts["environments"]:
        facts.update(system=system(), nvidia=nvidia(), cuda=torch_cuda())
    sys.stdout.write(json.dumps(facts) + "\n")
    return 0
