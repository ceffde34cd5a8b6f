"""The specs of configs/, examples/ and evals/configs/, which `init --from` copies."""

import re
import shlex
from pathlib import Path

from kuiper.display.called import program

_IN_WHEEL = Path(__file__).with_name("templates")
"""Where setup.py puts these folders."""


def shipped_specs() -> dict[str, Path]:
    """Return each shipped spec by the name of its file, or of its folder if the file is a conf.yml."""
    root = _IN_WHEEL if _IN_WHEEL.is_dir() else Path(__file__).parents[2]
    paths = [*root.glob("configs/*.yml"), *root.glob("examples/*/*.yml"), *root.glob("evals/configs/*/conf.yml")]
    return {path.parent.name if path.stem == "conf" else path.stem: path for path in sorted(paths)}


def copied_text(spec: Path, path: Path, job_name: str) -> str:
    """Return a shipped spec for a new file and job name, with the commands in its comments as the user runs them."""
    text = spec.read_text()
    name = re.search(r"job_name: (\S+)", text)
    assert name, spec
    words = {f"examples/{spec.parent.name}/{spec.name}": shlex.quote(str(path)), name[1]: path.stem}

    def command(found: re.Match[str]) -> str:
        return " ".join([program(), *(words.get(word, word) for word in found[1].split(" "))])

    return re.sub(r"python manager\.py (.*)", command, text).replace(name[0], f"job_name: {job_name}")
