"""The words and the environment of a script's command on its host."""

import os
import shutil
from collections.abc import Mapping
from pathlib import Path
from string import Template
from typing import TYPE_CHECKING, Any

from kuiper.agent.protocol import GPU
from kuiper.errors import JobFailed
from kuiper.results.wandb_run import TRIAL_VARIABLES, script_variables
from kuiper.work.folder import WorkFolder, is_environment
from kuiper.work.startup import sitecustomize

if TYPE_CHECKING:
    from kuiper.script.group import Meeting

IMPORT_LOG = ".imports"
MASK = "CUDA_VISIBLE_DEVICES"
SPLIT_PATH = "KUIPER_SPLIT"
"""The variable that `${split}` stands for, since the path depends on the run and the host."""
ALONE = {"RANK": "0", "WORLD_SIZE": "1", "LOCAL_RANK": "0", "LOCAL_WORLD_SIZE": "1", "MASTER_ADDR": "127.0.0.1"}
"""The values of torchrun's variables in the command of a single process. Its environment does not get them."""
RANK_VARIABLES = (*ALONE, "MASTER_PORT", MASK)
"""The variables that kuiper may set for one process, and that the value of a flag may therefore name."""


def active_python() -> str | None:
    """Return the `python` of the user's shell if it belongs to a virtual or conda environment."""
    found = shutil.which("python")
    is_active = found and is_environment(Path(found).parent.parent)
    return found if is_active else None


def environment(
    config: Mapping[str, Any], rank: int, python: str, work: WorkFolder, meeting: Meeting | None
) -> dict[str, str]:
    """Return the variables of a script: those of this process, and what a job adds."""
    env = {**os.environ, "PYTHONUNBUFFERED": "1", "MPLBACKEND": "Agg", "PWD": str(work.start)}
    env["PATH"] = os.pathsep.join([os.path.dirname(python), env.get("PATH", os.defpath)])
    if threads := config["conf"]["threads"]:
        env |= dict.fromkeys(("OMP_NUM_THREADS", "MKL_NUM_THREADS", "OPENBLAS_NUM_THREADS"), str(threads))
    env |= script_variables(config, env)
    if config["job"]["series"] or "wandb" in config["conf"]["tracker"]:  # A sweep's trial has only one run.
        env = {name: value for name, value in env.items() if name not in TRIAL_VARIABLES}
    cards = env.get(GPU, "").split(",")
    if not meeting and "," in env.get(MASK, ""):
        env.pop("SLURM_NTASKS", None)  # Lightning would wait for Slurm to start a process for each card.
    if meeting:
        beside = [each for each, machine in enumerate(meeting.machines) if machine == meeting.machines[rank]]
        env |= {"RANK": str(rank), "WORLD_SIZE": str(len(meeting.machines))}
        env |= {"LOCAL_RANK": str(beside.index(rank)), "LOCAL_WORLD_SIZE": str(len(beside))}
        env |= {"MASTER_ADDR": meeting.address, "MASTER_PORT": str(meeting.port)}
        env["GROUP_RANK"] = str(list(dict.fromkeys(meeting.machines)).index(meeting.machines[rank]))
        env["TORCHELASTIC_RUN_ID"] = meeting.attempt  # Lightning then prefers these variables to Slurm's.
        shared = [meeting.cards[each] for each in beside]
        if all(shared) and len(set(shared)) == len(shared):  # As under torchrun, LOCAL_RANK selects the card.
            cards = shared
    return env if takes_all_cards(config) else env | _visible_cards(config["processes"][rank]["device"], cards)


def takes_all_cards(config: Mapping[str, Any]) -> bool:
    """Return True if a job sees the GPUs that its shell sees, as by hand: it is alone, and asks for no others."""
    is_alone = not config["job"]["series"] and len(config["processes"]) == 1
    asks = "gpus" in config["conf"]["script"] or f"${{{MASK}}}" in str(config["job"]["command_line"])
    return is_alone and not asks and config["processes"][0]["device"] in ("auto", "cuda")


def with_project_copy(env: Mapping[str, str], work: WorkFolder) -> dict[str, str]:
    """Add the variables with which every Python that a script starts imports the copy of the project."""
    path = os.pathsep.join(filter(None, [os.path.dirname(sitecustomize.__file__), env.get("PYTHONPATH")]))
    added = {"PYTHONPATH": path, sitecustomize.ORIGINAL: str(work.original_root), sitecustomize.COPY: str(work.root)}
    added[sitecustomize.IMPORTS] = str(work.top / IMPORT_LOG)
    if "UV_PROJECT_ENVIRONMENT" in env or any(link.endswith("/.venv") for link in work.links):
        added["UV_NO_SYNC"] = "1"  # A sync would point the user's environment at this copy.
    return {**env, **added}


def project_python(program: str, folder: Path) -> str | None:
    """Return the interpreter of the environment that a command chooses, as `uv run` and `.venv/bin/python` do."""
    if os.path.basename(program) == "uv":
        places = [each / ".venv" for each in (folder, *folder.parents)]
    else:
        places = [(folder / program).parent.parent] if Path(program).parent.name == "bin" else []
    return next((os.path.normpath(place / "bin/python") for place in places if is_environment(place)), None)


def _visible_cards(device: str, uuids: list[str]) -> dict[str, str]:
    """Return the variables that show a script the GPUs which the host's queue has chosen, or which the spec names."""
    if device == "cpu":
        return {MASK: ""}
    if all(uuid.startswith("GPU-") for uuid in uuids):
        from kuiper.agent.cards import Reading
        from kuiper.agent.survey import ask_smi

        indices = {card["uuid"]: str(card["index"]) for card in Reading(ask_smi).cards(set())}
        names = [indices[uuid] for uuid in uuids] if indices.keys() >= set(uuids) else uuids  # Scripts expect numbers.
        return {MASK: ",".join(names), "CUDA_DEVICE_ORDER": "PCI_BUS_ID"}
    if index := device.partition(":")[2]:
        visible = os.environ[MASK].split(",") if MASK in os.environ else None
        return {MASK: index if visible is None else "".join(visible[int(index) : int(index) + 1])}
    return {}


def resolved(
    config: Mapping[str, Any], env: Mapping[str, str], python: str, added: list[str]
) -> tuple[list[str], dict[str, str]]:
    """Return the words of the command and the `added` ones with their variables filled in, and the new environment.

    Raises:
        JobFailed: the command names a variable that is not set.
    """
    line, env = config["job"]["command_line"], dict(env)
    known = {**ALONE, MASK: "", **env}
    try:
        for name, value in line["variables"].items():
            env[name] = known[name] = Template(value).substitute(known)
        words = [Template(word).substitute(known) for word in line["words"] + added]
    except KeyError as error:
        message = f"script.command names ${error.args[0]}, which is not set on this host"
        raise JobFailed(message, "export it in setup_commands, or list it in `secrets`") from None
    if words[0] in ("python", "python3") and not shutil.which(words[0], path=os.path.dirname(python)):
        words[0] = python
    return words, env
