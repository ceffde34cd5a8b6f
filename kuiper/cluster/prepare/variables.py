"""Record the variables that a job on this machine inherits from the user's shell, and compare them later."""

import json
import os
import re
from functools import cache
from pathlib import Path

from kuiper._base.secrets import is_secret
from kuiper.cluster.files import read_json
from kuiper.identity.code_digest import file_digest

RECORD = "variables.json"
_NO_SETTING = re.compile(
    r"(KUIPER|SLURM|SSH|XDG|LC|TERM|TMUX|CONDA|WANDB)(_.*)?|.*_PROXY"
    r"|HOME|USER|LOGNAME|HOSTNAME|SHELL|SHLVL|LANG|DISPLAY|PATH|(OLD)?PWD|TMPDIR|COLUMNS|LINES|_"
    r"|MASTER_(ADDR|PORT)|CUDA_VISIBLE_DEVICES",
    re.IGNORECASE,
)
"""Proxies, and the variables that kuiper, a login or Slurm sets."""


def variables_record(run_dir: Path, secrets: list[str], resumes: bool) -> bytes:
    """Return the record for a new attempt. A variable that changes between the attempts of a run matches no value."""
    now = variable_digests(secrets)
    mixed = dict.fromkeys(changed_variables(run_dir, now, secrets), "mixed") if resumes else {}
    return json.dumps(now | mixed).encode()


def changed_variables(run_dir: Path, now: dict[str, str], secrets: list[str]) -> set[str]:
    """Return the variables that differ from those that a run has inherited; none if it has no record."""
    before = read_json(run_dir / RECORD)
    return set() if before is None else {name for name, _ in before.items() ^ now.items() if name not in secrets}


@cache  # Each job of a study asks for all names.
def _is_setting(name: str) -> bool:
    return not (is_secret(name) or _NO_SETTING.fullmatch(name))


def variable_digests(secrets: list[str]) -> dict[str, str]:
    """Return a digest of each variable of this process that may be a setting."""
    names = (name for name in os.environ if name not in secrets and _is_setting(name))
    return {name: file_digest(os.fsencode(os.environ[name])) for name in names}
