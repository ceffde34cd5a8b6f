"""A project with every kind of file and of secret, and the places that each may reach according to the manual."""

import itertools
import json
import os
import random
import re
import subprocess
from pathlib import Path
from typing import NamedTuple

import yaml

from tests.support.scripts import git, write_files

SETTINGS = "git", "no git", "umask 077"
UNWATCHED = "skip-worktree", "assume-unchanged"
JOBS = "script", "training"
PLAIN, IN_CHOICE, NUMBER = ("".join(random.Random(seed).choices("ABCDEFGHIJKLMNOPQRSTUVWXYZ_", k=9)) for seed in range(3))
"""Names that say nothing of their values."""
SECRETS = {"HF_TOKEN": "made-up-named", "LISTED": "made-up-listed"}
VARIABLES = SECRETS | {PLAIN: "made-up-plain", IN_CHOICE: "made-up-other", NUMBER: "90817263"}
"""The variables that the spec reads. Only the secrets stay out of the run directory."""
READER = '''
import os

NAMES = {names}
for folder, _, names in os.walk("files", followlinks=True):
    for name in names:
        is_tracked = os.path.exists(".git") and "_untracked_" not in name and "_ignored_" not in name
        is_input = is_tracked or name[0] == "." or name.endswith(".py") or "_spec." in name or "_data_" in name
        if is_input or __name__ != "__main__":
            print("found", open(os.path.join(folder, name)).read())
        else:  # A script may not read it.
            print("found content of", name)


def check(*values):
    assert [value[::-1] for value in values] == ["deman-pu-edam", "x-detsil-pu-edam", "galf-pu-edam"]
'''
SCRIPT = '''
import sys

check(*(sys.argv[sys.argv.index(flag) + 1] for flag in ("--hf_token", "--code", "--api-key")))
print("acc 50")
'''
MODEL = '''
import torch


def net(hf_token, code, api_key, inputs, name, derived, pin):
    assert (name[::-1], derived[::-1], pin) == ("nialp-pu-edam", "rehto-pu-edam/nialp-pu-edam/1", 2 * 45408631 + 1)
    check(hf_token, code, api_key)
    return torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(64, 10))
'''


class Kind(NamedTuple):
    suffix: str
    git: str
    guard: str
    named_by: str

    @property
    def marker(self) -> str:
        return "marker_" + "_".join(self).replace("-", "_")

    @property
    def path(self) -> str:
        folder = {"closed": "files/closed", "ignore": "files/skipped", "data": "files/shared"}.get(self.guard, "files")
        return f"{folder}/{'.' * (self.guard == 'hidden')}{self.marker}.{self.suffix}"

    def is_always_private(self, setting: str) -> bool:
        status = "untracked" if setting == "no git" and self.git != "ignored" else self.git
        is_less_readable = self.guard in ("owner", "closed") and setting != "umask 077"
        return is_less_readable or status in ("ignored", *UNWATCHED) or (self.guard == "hidden" and status != "tracked")

    def destinations(self, setting: str) -> set[str]:
        if self.guard == "ignore":
            return set()
        if self.guard == "data":
            is_code = self.suffix == "py" and not self.is_always_private(setting)
            return {"local copy", "host", "artifact"} if is_code else {"local copy", "host"}
        if self.is_always_private(setting):
            return {"local copy"}
        if (self.git == "tracked" and setting != "no git") or self.suffix == "py" or self.named_by == "spec":
            return {"local copy", "host", "artifact"}
        return {"local copy", "host"} if (self.suffix, self.named_by) == ("json", "sources") else {"local copy"}


KINDS = list(itertools.starmap(Kind, itertools.product(
    ("py", "json", "txt"), ("tracked", "untracked", "ignored"),
    ("none", "hidden", "owner", "closed", "ignore", "data"), ("nobody", "sources", "spec"),
)))
KINDS += [Kind(suffix, flag, "none", "spec") for suffix in ("py", "json") for flag in UNWATCHED]


def expected(destination: str, setting: str, kinds: list[Kind]) -> set[str]:
    return {kind.marker for kind in kinds if destination in kind.destinations(setting)}


def markers(*contents: bytes) -> set[str]:
    """Return the markers of files that some contents hold. A name alone does not count."""
    return {found.decode() for content in contents for found in re.findall(rb"content of (marker_\w+)", content)}


def secrets(*contents: bytes) -> set[str]:
    return {found.decode() for content in contents for found in re.findall(rb"made-up-[a-z]+|90817263", content)}


def contents_below(*folders: Path) -> list[bytes]:
    return [path.read_bytes() for folder in folders for path in folder.rglob("*") if path.is_file()]


def write_project(folder: Path, job: str, setting: str, kinds: list[Kind], job_conf: dict | None = None, **keys) -> Path:
    """Write a project whose job prints every file that it finds, and return its spec."""
    inputs = [kind.path for kind in kinds if kind.named_by == "spec"]
    names = [os.path.basename(kind.path) for kind in kinds if kind.named_by == "sources"]
    values = {"hf_token": "${oc.env:HF_TOKEN}", "code": "${oc.env:LISTED}-x", "inputs": inputs}
    values |= {"name": f"${{oc.env:{PLAIN}}}", "pin": f"${{oc.env:{NUMBER}}}"}
    values["derived"] = f"${{seed}}/${{{'script.flags' if job == 'script' else 'model'}.name}}/${{oc.env:{IN_CHOICE}}}"
    if job == "script":
        flags = values | {"api-key": "made-up-flag"}
        conf = {"script": {"command": "API_KEY=made-up-command python mine.py ${oc.env:" + IN_CHOICE + "}", "flags": flags, "scores": ["acc {top_1}"]}}
    else:
        model = {"_target_": "mine.net", "api_key": "made-up-flag", **values, "pin": f"${{oc.decode:{values['pin']}}}"}
        conf = {"algorithm": "parameter_server", "num_workers": 2, "dataset": "digits", "model": model, "steps": 2}
        keys = {"allow": ["mine"], "mode": "simulate", **keys}
    spec = {
        "job_name": "job", "secrets": ["LISTED"], "data": ["files/shared"], "ignore": ["files/skipped"],
        "log_path": str(folder / "logs"), "study": {"grid": {"seed": [1]}}, **keys, "job_conf": conf | (job_conf or {}),
    }
    spec["setup_commands"] = [*keys.get("setup_commands", ()), "export OTHER=made-up-setup"]
    write_files(folder, {kind.path: f"# content of {kind.marker}" for kind in kinds})
    write_files(folder, {
        "mine.py": READER.format(names=json.dumps(names)) + (SCRIPT if job == "script" else MODEL),
        "conf.yml": "# made-up-comment\n" + yaml.safe_dump(spec),
    })
    (folder / "files/closed").chmod(0o700)
    for kind in (kind for kind in kinds if kind.guard == "owner"):
        (folder / kind.path).chmod(0o600)
    write_files(folder, {".gitignore": "*_ignored_*\n"})
    if setting != "no git":
        git(folder, "mine.py", *(kind.path for kind in kinds if kind.git in ("tracked", *UNWATCHED)))
        for kind in (kind for kind in kinds if kind.git in UNWATCHED):
            subprocess.run(["git", "-C", folder, "update-index", f"--{kind.git}", kind.path], check=True)
        subprocess.run(["git", "-C", folder, "remote", "add", "origin", "https://me:made-up-url@example.org/a"], check=True)
    return folder / "conf.yml"
