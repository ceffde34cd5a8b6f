"""Survey this host: interpreter, torch, GPUs, memory, disk, live runs and virtual environments."""

from __future__ import annotations

import glob
import json
import os
import re
import sys
import time
from collections import Counter
from contextlib import suppress
from importlib.util import find_spec
from typing import Any

from .cards import Reading, claims
from .files import answer, expanded, has, read, remove, user_name
from .import_path import leading_paths
from .processes import marked_runs, usable_cores
from .protocol import DESCRIPTION, RECIPE, Survey, SurveyOrder
from .pythons import MIN_PYTHON, find_python

IMPORT_SECONDS, SMI_SECONDS = 60, 15
SURVEY = "survey-"
"""Prefix of the run ids that mark surveys."""
PREFIX = "env-"
"""Prefix of the folder of a virtual environment."""
TEST_FILE_BYTES = 1 << 20
_ROOT = os.environ.get("KUIPER_TEST_DEVICE_ROOT", "")
"""The test suite sets this prefix to hide the machine's GPU drivers. It is not meant for users."""
DRIVER = _ROOT + "/proc/driver/nvidia"
WSL_DEVICE, WSL_FOLDER = _ROOT + "/dev/dxg", _ROOT + "/usr/lib/wsl/lib"
"""WSL2 has one device for the GPUs of all vendors. The folder is on PATH only in shells that Windows starts."""
THOROUGH = """
import json, torch
why = ""
try:
    import kuiper.runtime.process
except BaseException as error:
    why = "%s: %s" % (type(error).__name__, error)
gpus = torch.cuda.device_count() if torch.cuda.is_available() else 0
builds = dict(capability=torch.backends.cpu.get_cpu_capability(), architectures=torch.cuda.get_arch_list())
print(json.dumps(dict(torch=torch.__version__, gpus=gpus, kuiper=why, **builds)))
"""
"""It opens no CUDA context, which would fail on a full or exclusive card."""


def survey_command(words: list[str]) -> int:
    """Run `survey ORDER PYTHON FOLDER DEPTH FILE...`: `probe`, and the questions of a `SurveyOrder`."""
    order: SurveyOrder = json.loads(words[0])
    sys.path[:0] = leading = leading_paths(sys.executable, order["snapshot"])
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, [*leading, os.environ.get("PYTHONPATH")]))
    facts = probe(*words[1:])
    facts["missing"] = list(filter(_is_missing, order["modules"]))
    is_suitable = sys.version_info >= MIN_PYTHON
    facts["suitable"] = sys.executable if is_suitable else find_python(order["pythons"], facts["base"])
    runs = os.path.join(facts["base"], "runs")
    facts["live"] = _live_runs(os.path.join(runs, order["job"]))
    facts["submitters"] = {run: submitter_of_run(runs, run) for run in (*facts["runs"], *facts["live"])}
    facts["environments"] = _environments(os.path.join(facts["base"], order["code"])) if order["code"] else {}
    reading = Reading(ask_smi) if smi() else None
    facts.update({"cards": reading.cards(claims()) if reading else [], "smi_fails": bool(reading and reading.failed)})
    if order["system"] or facts["environments"]:
        facts.update({"system": _system(), "nvidia": nvidia_driver(), "cuda": torch_cuda()})
    answer(facts)
    return 0


def _live_runs(folder: str) -> dict[str, list[int]]:
    """Return the pids of the live runs in the folder of a job or study, by run id."""
    paths = [path for run in ("*", "*=*/*") for path in glob.glob(os.path.join(glob.escape(folder), run))]
    run_ids = {os.path.basename(path).partition("+")[0] for path in paths}  # a moved run is in RUN_ID+1
    return {run_id: pids for run_id, pids in marked_runs().items() if run_id in run_ids} if run_ids else {}


def submitter_of_run(runs: str, run_id: str) -> str:
    """Return the machine and folder from which a run was submitted; "" if this host has no description of it."""
    for job in ("*", "*/*=*"):
        for path in glob.glob(os.path.join(glob.escape(runs), job, glob.escape(run_id) + "*", DESCRIPTION)):
            return "".join(filter(str.isprintable, str((read(path) or {}).get("submitter", ""))))
    return ""


def probe(python: str, folder: str, depth: str, *files: str) -> Survey:
    """Survey this host with the interpreter that its processes will use.

    Args:
        python: the interpreter for agents, which was found without the setup commands.
        folder: kuiper's folder.
        depth: "quick", or "thorough" to also import torch and kuiper.
        files: paths below that folder to look for.
    """
    base, thorough = in_full(folder), depth == "thorough"
    free, problem = _check_folder(base)
    return {
        **(_torch_imported() if thorough else torch_installed()),
        "path": os.path.abspath(python),
        "executable": sys.executable,
        "python": "%d.%d.%d" % sys.version_info[:3],
        "base": base,
        "free": free,
        "place": problem,
        "ram": memory_limit(),
        "there": [name for name in files if has(base, name)],
        "user": user_name(),
        "machine": os.uname().machine,
        "cores": allowed_cores(),
        "runs": sorted(run for run in marked_runs() if not run.startswith(SURVEY)) if thorough else [],
        "time": time.time(),
        "gpu_mask": os.environ.get("CUDA_VISIBLE_DEVICES"),
    }


def _torch_imported() -> Survey:
    """Import torch and kuiper in another process, and return what a job would see."""
    import subprocess  # slow to import, and a quick survey does not need it

    try:
        done = subprocess.run([sys.executable, "-c", THOROUGH], cwd="/", timeout=IMPORT_SECONDS, capture_output=True)
        if done.returncode == 0:
            found: Survey = json.loads(done.stdout.decode().splitlines()[-1])
            return found
        lines = done.stderr.decode(errors="replace").strip().splitlines()
        return {"torch": None, "why": lines[-1] if lines else "it says nothing"}
    except subprocess.TimeoutExpired:
        return {**torch_installed(), "slow": True}
    except (OSError, ValueError) as error:
        return {"torch": None, "why": str(error)}


def torch_installed() -> Survey:
    """Return the version of torch and the number of GPUs, without importing torch."""
    for folder in filter(os.path.isdir, sys.path):
        for name in os.listdir(folder):
            if name.startswith("torch-") and name.endswith(".dist-info"):
                return {"torch": name[len("torch-") : -len(".dist-info")], "gpus": gpus()}
    from importlib import metadata  # knows more places, but takes as long as the rest of the survey

    try:
        return {"torch": metadata.version("torch"), "gpus": gpus()}
    except metadata.PackageNotFoundError as error:
        return {"torch": None, "why": str(error), "gpus": gpus()}


def torch_cuda() -> str | None:
    """Return the CUDA version of torch without importing it: "" for a CPU build, None if that is not known."""
    spec = None if _is_missing("torch") else find_spec("torch")
    text = _text(os.path.join(os.path.dirname(spec.origin), "version.py")) if spec and spec.origin else ""
    versions = dict(re.findall(r"^(cuda|hip|xpu)\b.*= *['\"](.+)['\"]", text, re.MULTILINE))
    return versions.get("cuda") if versions or not text else ""


def has_driver() -> bool:
    """Tell if there is an NVIDIA driver: that of Linux, or that of Windows under WSL2."""
    return has(DRIVER) or (has(WSL_DEVICE) and bool(glob.glob(WSL_FOLDER + "/libcuda.so*")))


def smi() -> str | None:
    """Return the path of nvidia-smi, or None."""
    import shutil  # slow to import, and only some surveys need it

    return shutil.which("nvidia-smi") or shutil.which("nvidia-smi", path=WSL_FOLDER)


def ask_smi(*options: str) -> str | None:
    """Return the output of nvidia-smi; None if it is missing or fails."""
    import subprocess  # as above

    try:
        words = [smi() or "nvidia-smi", *options]
        return subprocess.check_output(words, stderr=subprocess.DEVNULL, timeout=SMI_SECONDS, errors="replace")
    except (OSError, subprocess.SubprocessError):
        return None


def gpus() -> int | None:
    """Return the number of GPUs according to the driver; None if only torch can tell."""
    if os.path.isdir(DRIVER + "/gpus"):
        count = len(os.listdir(DRIVER + "/gpus"))
    elif has_driver():
        listed = ask_smi("-L")
        if listed is None:
            return None
        count = sum(line.startswith("GPU ") for line in listed.splitlines())
    elif glob.glob(_ROOT + "/dev/nvidia[0-9]*"):
        return None
    else:
        count = 0
    return None if count == 0 and has(_ROOT + "/dev/kfd") else count  # AMD's device


def nvidia_driver() -> dict[str, Any] | None:
    """Return the version of the NVIDIA driver and the compute capabilities of its GPUs; None without a driver."""
    for fields in ("driver_version,compute_cap", "driver_version"):  # old drivers lack the second field
        output = ask_smi("--query-gpu=" + fields, "--format=csv,noheader") or ""
        rows = re.findall(r"^(\d+\.[\d.]+)(?:, *(\d+\.\d+))?", output, re.MULTILINE)
        if rows:
            return {"driver": rows[0][0], "capabilities": sorted({float(row[1]) for row in rows if row[1]})}
    version = re.search(r"\s(\d{3,}\.[\d.]+)(\s|$)", _text(DRIVER + "/version").partition("\n")[0])
    return {"driver": version.group(1), "capabilities": []} if version else None


def memory_limit(proc: str = "/proc", cgroups: str = "/sys/fs/cgroup") -> int | None:
    """Return the bytes of RAM and swap that this process may use; None if the system does not say."""
    sizes = memory_sizes(proc + "/meminfo")
    if "MemTotal" not in sizes:
        return None
    folders = _cgroup_folders("memory", proc, cgroups)

    def limited(total: int, *files: str) -> int:
        values = [_text(os.path.join(folder, name)).strip() for folder in folders for name in files]
        return min([total, *(int(value) for value in values if value.isdigit())])  # no limit is "max"

    ram = limited(sizes["MemTotal"], "memory.max", "memory.limit_in_bytes")
    swap = limited(sizes["SwapTotal"], "memory.swap.max")
    return limited(ram + swap, "memory.memsw.limit_in_bytes")


def available_memory(proc: str = "/proc", cgroups: str = "/sys/fs/cgroup") -> int:
    """Return the bytes of RAM that the machine and this process's cgroups have left. Cached files count as free."""
    left = [memory_sizes(proc + "/meminfo")["MemAvailable"]]
    for folder in _cgroup_folders("memory", proc, cgroups):
        for names in (("max", "current"), ("high", "current"), ("limit_in_bytes", "usage_in_bytes")):
            limit, used = (_text(folder + "/memory." + name).strip() for name in names)
            if limit.isdigit() and used.isdigit():  # In version 1, the totals with all descendants come last.
                cached = dict(re.findall(r"((?:in)?active)_file (\d+)", _text(folder + "/memory.stat")))
                left.append(int(limit) - int(used) + sum(map(int, cached.values())))
    return min(left)


def memory_sizes(path: str) -> Counter[str]:
    """Return the sizes in a file of /proc in bytes, added up by name."""
    sizes: Counter[str] = Counter()
    for name, kilobytes in re.findall(r"(?m)^(\w+):\s*(\d+) kB", _text(path)):
        sizes[name] += 1024 * int(kilobytes)
    return sizes


def allowed_cores() -> int:
    """Return the number of cores that the affinity mask, the cgroup's quota and the scheduler allow."""
    return min(filter(None, (len(usable_cores()), cpu_limit(), allocated_cores())))


def allocated_cores() -> int | None:
    """Return the cores per host in an allocation of Slurm, PBS, Torque, Grid Engine or LSF; None outside of one."""
    get = os.environ.get
    counts = [get(name, "") for name in ("SLURM_CPUS_PER_TASK", "SLURM_CPUS_ON_NODE", "PBS_NUM_PPN")]
    if get("PBS_JOBID"):  # Users also export NCPUS and NSLOTS for other purposes.
        counts.append(get("NCPUS", ""))
    if get("JOB_ID") and get("NSLOTS", "").isdigit() and get("NHOSTS", "1").isdigit():
        counts.append(str(int(get("NSLOTS", "")) // max(1, int(get("NHOSTS", "1")))))
    counts += [*get("LSB_MCPU_HOSTS", "").split()[1:2], get("LSB_DJOB_NUMPROC", "")]  # A script runs on the first host.
    return next((int(count) for count in counts if count.isdigit()), None)


def cpu_limit(proc: str = "/proc", cgroups: str = "/sys/fs/cgroup") -> int | None:
    """Return the number of cores that the CPU quota of this process's cgroups pays for; None without a quota."""
    limits = []
    for folder in _cgroup_folders("cpu", proc, cgroups):
        files = ("cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us")
        words = " ".join(_text(os.path.join(folder, name)) for name in files).split()
        if len(words) == 2 and all(word.isdigit() for word in words):  # no quota is "max", or -1
            limits.append(max(1, int(words[0]) // int(words[1])))
    return min(limits, default=None)


def _cgroup_folders(controller: str, proc: str, cgroups: str) -> list[str]:
    """Return the folders of this process's cgroups of a controller and of their ancestors, in versions 1 and 2."""
    folders = []
    for controllers, path in re.findall(r"^\d+:([^:\n]*):(.*)", _text(proc + "/self/cgroup"), re.MULTILINE):
        names = [name for name in path.split("/") if name]
        if (not controllers or controller in controllers.split(",")) and ".." not in names:
            folders += [os.path.join(cgroups, controllers, *names[:depth]) for depth in range(len(names) + 1)]
    return folders


def _text(path: str) -> str:
    """Return the text of a system file; "" if it cannot be read."""
    with suppress(OSError), open(path, errors="replace") as file:
        return file.read()
    return ""


def in_full(folder: str) -> str:
    """Expand ~, $HOME and $USER in a path, and resolve links. A relative path starts at the home folder."""
    return os.path.realpath(os.path.join(os.path.expanduser("~"), expanded(folder)))


def _check_folder(folder: str) -> tuple[int, str]:
    """Return the free bytes where a folder is or would be, and why it cannot be written to, or ""."""
    while not os.path.lexists(folder):
        folder = os.path.dirname(folder)
    if not os.path.isdir(folder):
        return 0, "%s is not a folder" % folder
    status = os.statvfs(folder)
    free = status.f_bavail * status.f_frsize
    path = os.path.join(folder, ".kuiper-%s.tmp" % os.urandom(8).hex())  # hosts may share the folder
    try:
        try:
            with open(path, "xb", buffering=0) as file:
                file.write(b" " * min(free, TEST_FILE_BYTES))
        finally:
            remove(path)
    except OSError as error:  # read-only, another user's, or over quota
        return free, "%s cannot be written to: %s" % (folder, error.strerror)
    return free, ""


def _is_missing(module: str) -> bool:
    """Tell if a top-level module cannot be found. Nothing is imported."""
    try:
        return find_spec(module) is None
    except (ImportError, ValueError):
        return True


def _environments(folder: str) -> dict[str, dict[str, Any]]:
    """Return {path: recipe} of the complete environments in a folder whose interpreter exists on this host."""
    recipes = {path: read(path, RECIPE) for path in sorted(glob.glob(os.path.join(glob.escape(folder), PREFIX + "*")))}
    return {path: recipe for path, recipe in recipes.items() if recipe and has(path, "bin", "python")}


def _system() -> dict[str, str]:
    """Return the processor, C library and distribution. Hosts can share an environment only if these are equal."""
    libc = ""
    with suppress(OSError, ValueError):
        libc = os.confstr("CS_GNU_LIBC_VERSION") or ""
    release = " ".join(sorted(re.findall(r'^(?:ID|VERSION_ID)="?([^"\n]*)', _text("/etc/os-release"), re.MULTILINE)))
    return {"machine": os.uname().machine, "libc": libc, "release": release}
