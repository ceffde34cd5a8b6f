"""Find what would make the scripts on one host collide: a fixed port, or their own choice of a GPU."""

import re
from collections.abc import Iterator, Mapping
from typing import Any

from kuiper.agent.survey import smi
from kuiper.config.script.compose import location_of
from kuiper.kinds.script.sources import COMMAND, Sources
from kuiper.script.command import MASK, takes_all_cards
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.job import Spec
from kuiper.spec.schema import Problem

_HOST = r"localhost|\d+\.\d+\.\d+\.\d+|\[?::1?\]?"
_PORT = re.compile(
    rf"""(?: (?:{_HOST}|tcp://[^\s:]+):                       # localhost:8080
          | \(\s*(?:["'](?:{_HOST})?["']|(?i:\w*(?:host|addr|\bip|_ip)\w*)),\s*  # ("", 8080)
          | (?:(?<![A-Za-z])port|(?<![A-Z])PORT|Port)s?(?![a-z]|ION)  # MASTER_PORT = "8080", "--port", default=8080
            (?:[^\d\n]|(?<=,)\n){{1,80}}?(?<![\w.])
        )([1-9]\d{{3,4}})\b(?!\.\d)""",
    re.VERBOSE,
)
_FLOWER = re.compile(r"(?m)^\s*(?:import|from) flwr\b|\bflwr run\b")
_LAUNCHER = re.compile(r"torchrun|torch\.distributed\.(?:launch|run)|accelerate launch")
_FREE_PORT = re.compile(r"--standalone|--rdzv[-_]endpoint[ =]\S+:0\b|port[ =]0\b")
_DEFAULT_PORT, _FLOWER_PORT = 29500, 9092
"""Those of torchrun and of Flower's server."""
_MASK_IN_PYTHON = re.compile(rf"""\b{MASK}["']\s*\]\s*=(?!=)\s*(.*)""")
_MASK_IN_SHELL = re.compile(rf"\b{MASK}=(\S*)")


def conflict(spec: Spec, config: Mapping[str, Any], sources: Sources) -> str:
    """Return why two such jobs cannot share a host, such as "server.py:2 names a port", or ""."""
    for place, found in _masks(sources):
        if re.match(r"""["']?\d""", found[1]) and has_cards(spec, config) and not spec.launcher:
            return f"{place} sets {MASK} to a constant"
    for place, found in sources.find(_LAUNCHER, ".sh", COMMAND):
        if not _FREE_PORT.search(found.string):
            return f"{place} runs {found[0]} without a free port"
    for pattern, what in ((_PORT, "names a port"), (_FLOWER, "uses Flower")):
        for place, _ in sources.find(pattern):
            return f"{place} {what}"
    return ""


def fixed_ports(texts: Mapping[str, str]) -> set[int]:
    """Return the ports that some sources name, or that their launcher takes by default."""
    ports: set[int] = set()
    for path, text in texts.items():
        ports.update(map(int, _PORT.findall(text)))
        if _FLOWER.search(text):
            ports.add(_FLOWER_PORT)
        if path.endswith((".sh", COMMAND)) and _LAUNCHER.search(text):
            ports.update(() if _FREE_PORT.search(text) or _PORT.search(text) else [_DEFAULT_PORT])
    return ports


def card_problems(spec: Spec, config: Mapping[str, Any], sources: Sources) -> Iterator[Problem]:
    """Yield a problem if a job would not use the GPUs that kuiper chooses for it."""
    count, processes = config["conf"]["script"].get("gpus", 1), config["processes"]
    if count > 1 and (processes[1:] or ":" in processes[0]["device"] or spec.launcher_class):
        message = f"is {count}, which needs a job of one process whose GPUs kuiper or Slurm chooses"
        remedy = "remove it, or else the job's workers, the GPU indices of its hosts, or your own launcher"
        yield Problem(location_of(spec, "script.gpus"), "job_conf.script.gpus", message, remedy)
    is_passed = f"${{{MASK}}}" in " ".join(config["job"]["command_line"]["words"])
    if is_passed or takes_all_cards(config) or not has_cards(spec, config):
        return
    flags = config["conf"]["script"]["flags"]
    for place, found in _masks(sources):
        names = [spelled for word in re.findall(r"\w+", found[1]) for spelled in (word, word.replace("_", "-"))]
        name = next((name for name in names if f"--{name}" in sources.options.declared), "")
        is_off = flags.get(name) is None and sources.options.declared.get(f"--{name}", {}).get("default") == "None"
        if (name and not is_off) or re.match(r'"?\$\{?[1-9]', found[1]):
            message = f"runs {place}, which sets {MASK} from an argument, so all jobs would take the same GPU"
            line = f"write `flags: {{{name}: ${MASK}}}`" if name else f"pass ${MASK} as that argument"
            remedy = f"{line}; on hosts without GPUs, write `device: cpu`"
            yield Problem(location_of(spec, "script.command"), "job_conf.script.command", message, remedy)
            return


def _masks(sources: Sources) -> list[tuple[str, re.Match[str]]]:
    return [*sources.find(_MASK_IN_PYTHON, ".py"), *sources.find(_MASK_IN_SHELL, ".sh", COMMAND)]


def has_cards(spec: Spec, config: Mapping[str, Any]) -> bool:
    """Return True if a job may get GPUs."""
    if config["conf"]["device"] == "cpu":
        return False
    if spec.launcher:
        return bool(config["job"]["launcher"].get("slurm", {}).get("gpus"))
    return any(process["host"] != LOCAL for process in config["processes"]) or bool(smi())
