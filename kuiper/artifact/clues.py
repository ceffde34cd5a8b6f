"""Search an artifact for the strings that identify its author. The user's own files and words may contain them."""

import os
import platform
import re
import subprocess
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import Any

from kuiper._base.secrets import is_secret
from kuiper.agent.files import user_name
from kuiper.artifact.aliases import Aliases
from kuiper.artifact.records import Files, RunRecords
from kuiper.cluster.files import read_json
from kuiper.cluster.runs.ledger import read_kept

SECRET, AUTHOR = "a secret", "the git author"
_ANYONES = {"localhost", "127.0.0.1", "0.0.0.0", "root", "user", "admin", "default", "main", "test", "/tmp"}
_PERSONAL_FOLDERS = "/home", "/Users", "/scratch"
_SHORTEST, _SHORTEST_IN_BINARY = 3, 6
_SEARCHED_BYTES = 1 << 23
"""The part of a copied file that is searched. Models and checkpoints have their text at the start."""
_KINDS = {
    **dict.fromkeys(("host", "hostname", "login", "node", "given_up"), "the host"),
    **dict.fromkeys(("user", "ssh_user"), "the user name"),
    **dict.fromkeys(("base", "exp_path", "beside"), "the path"),
    **dict.fromkeys(("key", "ssh_private_key"), "the key"),
    "account": "the account",
    "entity": "the wandb entity",
    "commit": "the commit",
    "setup_commands": "the setup command",
}
"""What the records call identifying strings."""


def clues_of(runs: Sequence[RunRecords], aliases: Aliases) -> dict[str, str]:
    """Return the kind of each string that these runs, this machine or the project's repository give away."""
    found = {user_name(): "the user name", platform.node(): "the host"} | dict(git_clues(aliases.project))
    outside = [path.parent for path in aliases.paths if not path.is_relative_to(aliases.project)]
    found |= dict.fromkeys(map(str, (Path.home(), aliases.project, *outside, *_PERSONAL_FOLDERS)), "the path")
    found[os.environ.get("WANDB_ENTITY", "")] = _KINDS["entity"]
    secrets = set(filter(is_secret, os.environ))
    for run in runs:
        names = "job.json", "setup.json", "code.json", "environment.json", "*/environment.json", "*/endpoint.json"
        records = [read_json(path) or {} for name in names for path in run.job.run_dir.glob(name)]
        found |= dict(_named([*records, run.config["job"], run.config["processes"]]))
        secrets.update(name for record in records for name in record.get("spec", {}).get("secrets") or ())
        used = [read_json(path) or {} for path in run.job.run_dir.glob("*/used.json")]
        modules = [entry for record in used for entry in record.get("outside", ())]
        found |= {each["path"].removesuffix(f"/{each['name']}"): "the path" for each in modules}
        for path in run.job.run_dir.glob("*/secrets.json"):
            found |= dict.fromkeys((read_json(path) or {}).values(), SECRET)
    found |= {os.environ.get(name, ""): SECRET for name in secrets}
    found |= {text.partition(".")[0]: kind for text, kind in found.items() if kind == "the host" and text[:1].isalpha()}
    return {text: kind for text, kind in found.items() if len(text) >= _SHORTEST and text not in _ANYONES}


def deleted_names(run: RunRecords, published: Collection[str]) -> list[str]:
    """Return the job name, modules and labels that the records of a run have, and its spec no longer has."""
    paths = [run.job.project.folder / name for name in (read_json(run.job.paths.setup) or {}).get("files", ())]
    today = "\n".join(path.read_text(errors="replace") for path in paths if path.is_file())
    before = read_kept(run.job.paths.spec).decode(errors="replace").partition("\n# Submitted with\n")[0]
    modules = [prefix.rstrip(".") for prefix in run.config["job"]["allow"]]
    names = run.name.partition("/")[0], *modules, *run.labels.values()
    return [name for name in names if today and name in before and name not in today and name not in published]


def _named(value: Any, key: str = "") -> Iterator[tuple[str, str]]:
    if isinstance(value, Mapping):
        for name, each in value.items():
            yield from _named(each, name)
    elif isinstance(value, list):
        for each in value:
            yield from _named(each, key)
    elif isinstance(value, str) and key in _KINDS and not value.startswith("~/kuiper"):
        yield value, _KINDS[key]


def git_clues(project: Path) -> Iterator[tuple[str, str]]:
    """Yield the names in the git configuration of a project, each with its kind."""
    command = ["git", "-C", str(project), "config", "--get-regexp", r"^(user\.(name|email)|remote\..*\.url)$"]
    with suppress(OSError, subprocess.TimeoutExpired):
        for line in subprocess.run(command, capture_output=True, errors="replace", timeout=10).stdout.splitlines():
            key, _, value = line.partition(" ")
            if key.startswith("remote."):  # Its owner also occurs in URLs of other forms.
                yield from ((owner, "the git remote's owner") for owner in re.findall("[^:/]+", value)[-2:-1])
            else:
                yield value, AUTHOR


def findings(files: Files, clues: Mapping[str, str]) -> list[str]:
    """Name each line that has a clue, such as `mine.py:12 has the host 'gpu7'`. Repeated lines are named once."""
    found: dict[tuple[str, bytes, str], str] = {}
    for name in sorted(files, key=lambda name: (name.count("/"), name)):
        data = _start(files[name]).lower()
        is_binary = b"\0" in data
        for text, kind in clues.items():
            said, word = kind if kind == SECRET else f"{kind} {text!r}", os.fsencode(text).lower()
            pattern = re.compile(rb"(?<![a-z0-9])" + re.escape(word) + rb"(?![a-z0-9])")
            if pattern.search(os.fsencode(name).lower()):
                found.setdefault(("", b"", text), f"the name {name} has {said}")
            if word not in data or (is_binary and len(word) < _SHORTEST_IN_BINARY):
                continue
            for number, line in [(0, data)] if is_binary else enumerate(data.split(b"\n"), 1):
                if word in line if is_binary else pattern.search(line):
                    place = f"{name}:{number}" if number else name
                    is_record = name.count("/") > 2 and name.startswith("logs/") and "/.code/" not in name
                    key = PurePosixPath(name).name, b"" if is_record else b"%d %s" % (number, line), kind
                    found.setdefault(key, f"{place} has {said}")
    return list(found.values())


def _start(content: bytes | Path) -> bytes:
    if isinstance(content, bytes):
        return content
    with content.open("rb") as file:
        return file.read(_SEARCHED_BYTES)
