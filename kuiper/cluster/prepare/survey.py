"""Ask a host about itself in the environment that a job's processes will have: after the spec's setup commands.

The survey is one command. It reports the interpreter, torch, GPUs, disk space, clock and kuiper's environments.
"""

import json
import os
import re
import secrets
import sys
import time
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kuiper.agent.protocol import OVERDUE, PROCESS_MARKER, RUN_MARKER, SETUP_FAILED, Survey, SurveyOrder
from kuiper.agent.pythons import BROUGHT, FIND
from kuiper.agent.supervisor import with_setup
from kuiper.agent.survey import IMPORT_SECONDS, SURVEY
from kuiper.cluster.credentials import login_secrets
from kuiper.cluster.hosts.agent import carried
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.hosts.host import CommandTimeout, Host, Result
from kuiper.errors import HostError
from kuiper.spec.hostnames import LOCAL

if TYPE_CHECKING:
    from kuiper.spec.job import Spec


class Facts(Survey, total=False):
    """The survey of a host, with the submitter's additions."""

    skew: float  # seconds by which the host's clock is ahead
    asked: float  # the uncertainty of `skew`
    environment: str  # the virtual environment that was surveyed
    unbuilt: str  # a virtual environment that is still to be built


TIMEOUT, SETUP_TIMEOUT, ASK_TIMEOUT = 20.0, 60.0, 60.0
ENDING = 8.0
"""Seconds for the agent to end the processes that setup commands leave."""
PICK = r"""
replaced() {  # in $1, the variable $2 by $3
  case $1 in
    *"\${$2}"*) replaced "${1%%"\${$2}"*}$3${1#*"\${$2}"}" "$2" "$3" ;;
    *"\$$2"*) replaced "${1%%"\$$2"*}$3${1#*"\$$2"}" "$2" "$3" ;;
    *) printf %s "$1" ;;
  esac
}
loader=$1 sources=$2 folder=$3 depth=$4 file=$5 seconds=$6 order=$7 inner=$8 count=$9 found=; shift 9
while [ $count -gt 0 ]; do
  python=$1 count=$((count - 1)); shift
  case $python in "~/"*) python=$HOME/${python#"~/"} ;; esac
  case $python in *'$'*)
    python=$(replaced "$python" HOME "$HOME"); python=$(replaced "$python" USER "${USER:-$(id -un)}") ;;
  esac
  [ -n "$found" ] || found=$(command -v -- "$python")
  [ -f "$found" ] && [ -x "$found" ] || found=
done
[ -n "$found" ] && [ -x "${inner:=$found}" ] || exit 9
[ $# -eq 0 ] || set -- "$found" -I -c "$loader" "$sources" trial "$seconds" "$@"
exec "$@" "$inner" -c "$loader" "$sources" survey "$order" "$found" "$folder" "$depth" "$file"
"""
"""Picks the first interpreter that exists, and runs the survey after the setup commands in the last arguments."""
NONE_FOUND = 9
LONG_WORD = re.compile(r"\S{120,}")
"""Matches the encoded agent, which an error message may quote."""
FIND_SECONDS = 600.0
INSTALL_PYTHON = 'PATH=$PATH:$HOME/.local/bin:$HOME/.cargo/bin; cd / && command -v uv && uv python install "$1"'
VERSION = f"3.{sys.version_info.minor}"
PYTHON_NAMES = tuple(dict.fromkeys([f"python{VERSION}", *(f"python3.{minor}" for minor in range(20, 7, -1))]))


class NoInterpreter(HostError):
    """A host lacks the interpreter, or it cannot run the survey."""


def code_folder_name(spec: Spec, host: str) -> str:
    """Return the folder of a host's environments below kuiper's folder; "" if it uses none.

    Processes on this machine use the submitter's own interpreter, unless a batch scheduler runs them elsewhere.
    """
    if spec.environment.mode == "none" or (host == LOCAL and not spec.launcher):
        return ""
    return ".code" if host == LOCAL else "code"


def uses_environment(spec: Spec) -> bool:
    """Return False for scripts without `requirements`. They keep the interpreter that their command has by hand."""
    return spec.needs_torch or bool(spec.environment.requirements)


def chooses_python(spec: Spec, host: str, facts: Facts) -> bool:
    """Return True if the spec chooses the interpreter of a host, with `python:` or with its setup commands."""
    return bool(spec.python_of(host) or (spec.setup_commands and facts["executable"] != facts["path"]))


def survey(
    spec: Spec,
    host: Host,
    folder: str,
    file: str = "",
    thorough: bool = False,
    code: str = "",
    through: Sequence[str] = (),
    agent: str = "",
    python: str = "",
    modules: Sequence[str] = (),
    system: bool = False,
) -> Facts:
    """Survey a host as its processes would run: after the setup commands, with their interpreter.

    The interpreter is the one that the spec names for this host; else the one that the setup commands put first on
    PATH; else the submitter's path if it exists there; else python3.

    Args:
        folder: kuiper's folder, as in the spec.
        file: a path below it to look for.
        thorough: also import torch and kuiper, which takes seconds.
        code: the folder to import kuiper from.
        through: a command that runs the survey on a compute node (see `Direct.probe_command`).
        agent: an interpreter that replaces the last two of those.
        python: the interpreter of a virtual environment of kuiper's, which replaces all of them for processes.
        modules: names of modules to look for.
        system: also describe the operating system and the NVIDIA driver.

    Raises:
        HostError: it cannot be reached, has no such interpreter, or a setup command fails.
    """
    given = spec.python_of(host.name)
    wanted = [given] if given else [agent] if agent else [sys.executable, "python3"]
    _, *program = carried([])
    depth = "thorough" if thorough else "quick"
    setup = _setup_commands(spec, host.name)
    patience = TIMEOUT + (IMPORT_SECONDS if thorough else 0) + (SETUP_TIMEOUT if spec.setup_commands else 0)
    order = SurveyOrder(
        modules=list(modules),
        code=code_folder_name(spec, host.name),
        pythons=[sys.executable, *PYTHON_NAMES],
        snapshot=code,
        system=system,
        job=spec.job_name,
    )
    words = [
        *through,
        "sh",
        "-c",
        PICK,
        "sh",
        *program,
        folder,
        depth,
        file,
        f"{patience:g}",
        json.dumps(order),
        python,
        str(len(wanted)),
        *wanted,
        *with_setup(setup, [], choose=not (given or python), code=SETUP_FAILED),
    ]
    before = time.time()
    late = HostError(
        f"{host.name}: it did not answer within {patience:g} s after setup_commands",
        "check that they end and ask for no input",
    )
    try:
        done = host.run(words, patience + ENDING, environment(spec))
    except CommandTimeout as error:
        if not spec.setup_commands:
            raise
        raise late from error
    if done.code == OVERDUE:
        raise late
    asked = time.time() - before
    said = LONG_WORD.sub("...", (done.err or done.out).strip()[-500:])
    if done.code == SETUP_FAILED:
        raise HostError(
            f"{host.name}: {said}",
            "correct setup_commands: they run in bash there, before every process",
        )
    if done.code == NONE_FOUND:
        raise NoInterpreter(
            f"{host.name}: there is no interpreter {python or wanted[-1]}",
            "name one: {host: ..., python: /path/to/python}",
        )
    try:
        facts: Facts = done.json()
    except ValueError:
        if spec.setup_commands and not said:
            raise HostError(
                f"{host.name}: no output after setup_commands (exit code {done.code})",
                "check that they neither start another shell nor redirect standard output",
            ) from None
        raise NoInterpreter(
            f"{host.name}: the interpreter {python or wanted[0]} failed: {said}",
            "log in by hand and try it, or name another: {host: ..., python: /path/to/python}",
        ) from None
    return {**facts, "skew": facts["time"] - before - asked / 2, "asked": asked / 2}


def first_survey(spec: Spec, name: str, install: bool = False, **options: Any) -> Facts:
    """Survey a host about which nothing is known yet. If its python3 is too old, look for another Python.

    Args:
        install: let uv install Python there if there is none.
        options: for `survey`.
    """
    host = connect(spec.address(name))
    folder = str(Path(spec.log_path).absolute()) if name == LOCAL else spec.exp_path
    try:
        facts = survey(spec, host, folder, **options)
    except NoInterpreter as error:
        if spec.python_of(name) or spec.environment.mode == "none":
            raise
        return survey(spec, host, folder, agent=_agent_python(host, install, error), **options)
    is_replaced = spec.needs_torch and spec.environment.mode != "auto" and not chooses_python(spec, name, facts)
    if is_replaced and facts["suitable"] not in ("", facts["executable"]):
        return survey(spec, host, folder, agent=facts["suitable"], **options)
    return facts


def _agent_python(host: Host, install: bool, error: NoInterpreter) -> str:
    """Return an interpreter that can run the agent, on a host whose python3 has failed with an error."""
    find, said = ["sh", "-c", FIND, "sh", "8", BROUGHT, *PYTHON_NAMES], ""
    found = host.run(find, FIND_SECONDS)
    if found.code and install:
        said = host.run(["sh", "-c", INSTALL_PYTHON, "sh", VERSION], FIND_SECONDS).err.strip()[-300:]
        found = host.run(find, FIND_SECONDS)
    if found.code:
        remedy = f"install Python {VERSION} or uv there, or name one: {{host: ..., python: /path/to/python}}"
        raise HostError(f"{error.message}\n{said}".strip(), remedy) from error
    return found.out.strip().splitlines()[-1]


def surveyed_host(spec: Spec, name: str, facts: Facts) -> Host:
    """Return a host with the interpreter and the folder that its survey found."""
    return connect(spec.address(name, python=facts["path"], base=facts["base"]))


def ask(host: Host, words: Sequence[str], doing: str, timeout: float = ASK_TIMEOUT, **more: Any) -> Any:
    """Run a command of the agent on a host, and return its answer.

    Args:
        doing: for the message, such as "copy ~/data".
        more: for `Host.run`.

    Raises:
        HostError: it failed.
    """
    done = host.run([host.python, "-I", *carried(words)], timeout, **more)
    return done.answer(f"{host.name}: cannot {doing}", "check that path, its permissions and its free space there")


def ask_after_setup(spec: Spec, host: Host, words: Sequence[str], seconds: float) -> Result:
    """Run a command of the agent on a host after the setup commands, which may set $KUIPER_DATA or $HOME."""
    argv = [host.python, "-I", *carried(words)]
    argv = after_setup(host.python, _setup_commands(spec, host.name), argv, seconds)
    return host.run(argv, seconds + ENDING, environment(spec))


def _setup_commands(spec: Spec, name: str) -> list[str]:
    is_guarded = spec.mode == "simulate" and name == LOCAL
    return guarded(spec.setup_commands, ()) if is_guarded else list(spec.setup_commands)


def environment(spec: Spec) -> dict[str, str]:
    """Return the variables for setup commands during a survey: the secrets, and a marker."""
    values = {name: os.environ[name] for name in spec.secrets if name in os.environ}
    return {
        **login_secrets(spec.secrets),
        **values,
        RUN_MARKER: f"{SURVEY}{secrets.token_hex(4)}",
        PROCESS_MARKER: "survey",
    }


def after_setup(python: str, setup: Sequence[str], argv: Sequence[str], seconds: float) -> list[str]:
    """Return a command in which `python` runs the setup commands and then `argv`, and ends all that they leave."""
    if not setup:
        return list(argv)
    return [python, "-I", *carried(["trial", f"{seconds:g}", *with_setup(setup, argv, code=SETUP_FAILED)])]


ENVIRONMENTS = (
    "PATH", "LD_*", "MANPATH", "PKG_CONFIG_PATH", "CPATH", "LIBRARY_PATH", "PYTHON*", "VIRTUAL_ENV*", "CONDA*", "_CE_*",
    "MODULE*", "LOADEDMODULES", "_LMFILES_", "LMOD*", "_ModuleTable*", "__LMOD*",
    "HOME", "PWD", "OLDPWD", "SHLVL", "PS1", "_", "BASH*", "KUIPER_RUN", "KUIPER_PROCESS", "KUIPER_ATTEMPT",
    "KUIPER_LISTENER", "KUIPER_QUEUED",
)  # fmt: skip
"""Variables that guarded setup commands may change: those of environments and modules, the shell and kuiper."""

# The bash of macOS has no associative arrays, so the entries are NAME=VALUE.
_KEEP = """kuiper_own=(); for kuiper_name in $(compgen -e); do case $kuiper_name in {but}) ;; \
*) kuiper_own+=("$kuiper_name=${{!kuiper_name}}");; esac; done"""
_EACH = 'for kuiper_name in "${!kuiper_own[@]}"; do'
"""The start of the last command, also in the runs of earlier releases."""
# A list that a setup command has added to, such as FLAGS=$FLAGS:more, keeps what was added.
_RESTORE = (
    _EACH + " kuiper_entry=${kuiper_own[kuiper_name]}; kuiper_name=${kuiper_entry%%=*}; "
    'case ":${!kuiper_name-}:" in *":${kuiper_entry#*=}:"*) ;; *) export "$kuiper_entry";; esac; done'
)


def guarded(commands: Sequence[str], ours: Iterable[str]) -> list[str]:
    """Wrap setup commands in two commands that save and restore the user's variables.

    A simulation on this machine runs in the user's shell, but `setup_commands` are written for other hosts. If both set
    KUIPER_DATA, the shell's value therefore wins, as it does in `check`.

    Args:
        ours: names of variables that kuiper sets for the process.
    """
    if not commands:
        return []
    return [_KEEP.format(but="|".join([*ENVIRONMENTS, *ours])), *commands, _RESTORE]


def unguarded(commands: Sequence[str]) -> list[str]:
    """Return the setup commands without the two of `guarded`."""
    return list(commands[1:-1] if commands and commands[-1].startswith(_EACH) else commands)
