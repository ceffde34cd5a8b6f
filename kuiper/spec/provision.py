"""Readers of the keys that prepare hosts: `environment`, `requirements` and `data`."""

import os
import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from kuiper.errors import SpecError
from kuiper.files.user_paths import expanded
from kuiper.spec import schema
from kuiper.spec.job import Environment, Spec
from kuiper.spec.launcher_block import Reader

INCLUDE = re.compile(r"(?:-r|--requirement)[\s=]*(.+)")
FILE = re.compile(r"[^@]*\.(txt|in)")


def environment(reader: Reader, options: Environment, given: Any, entries: Sequence[str], folder: Path) -> Environment:
    """Add the mode and the requirements to `options`. Options or requirements imply `environment: auto`.

    Args:
        given: the value of `environment` in the spec.
        folder: of the spec; relative requirements files are found there.
    """
    requirements: list[str] = []
    for index, entry in enumerate(entries):
        try:
            is_file = FILE.fullmatch(entry) and not INCLUDE.fullmatch(entry)
            requirements += _file(folder / expanded(entry), ()) if is_file else _line(entry, "", folder, ())
        except SpecError as error:
            reader.problem(("requirements", index), f"is wrong: {error.message}", error.remedy)
    mode = given if isinstance(given, str) else "auto" if given is not None or entries else ""
    return replace(options, mode=mode, requirements=tuple(sorted(set(requirements))))


def _file(path: Path, above: tuple[str, ...]) -> Iterator[str]:
    """Yield the requirements of a file in pip's format; `above` are the files that include it."""
    from kuiper.files.text import read_text

    if os.path.realpath(path) in above:
        raise SpecError(f"{path} includes itself", "remove that -r line")
    pending = ""
    for number, line in enumerate([*read_text(path).splitlines(), ""], 1):
        pending += re.sub(r"(^|\s)#.*", "", line.lstrip("\ufeff")).rstrip()
        if pending.endswith("\\"):
            pending = pending[:-1]
            continue
        if pending.strip():
            yield from _line(pending.strip(), f"{path}:{number}: ", path.parent, (*above, os.path.realpath(path)))
        pending = ""


def _line(line: str, location: str, folder: Path, above: tuple[str, ...]) -> Iterator[str]:
    """Yield one requirement in its normal form, or those of the file that the line includes."""
    from packaging.requirements import InvalidRequirement, Requirement

    if included := INCLUDE.fullmatch(line):
        yield from _file(folder / expanded(included[1]), above)
        return
    said = f"{location}{schema.shown(line)}"
    if option := re.search(r"(?:^|\s)(--?[a-z][a-z-]*)", line):
        remedy = "remove it; indexes belong in pip's configuration on the hosts, or in environment.torch_index"
        raise SpecError(f"{said} has the option {option[1]}, and only -r is supported", remedy)
    remedy = (
        "write one pip requirement per item, quoted if it has a comma: 'einops>=0.8,<0.9'; your own modules need none"
    )
    try:
        requirement = Requirement(line)
    except InvalidRequirement:
        raise SpecError(f"{said} is not a requirement", remedy) from None
    if (requirement.url or "").startswith("file:") or requirement.name.endswith((".whl", ".tar.gz", ".zip")):
        raise SpecError(f"{said} is a local file, which the hosts do not have", remedy)
    yield str(requirement)


def data(reader: Reader, entries: Sequence[str], folder: Path) -> tuple[str, ...]:
    """Read `data`. Relative paths begin at `folder`, that of the spec."""
    paths = []
    for index, entry in enumerate(entries):
        below_home = re.fullmatch(r"(?:~|\$HOME|\$\{HOME\})(/.*)?", entry)
        if below_home:
            path = os.path.normpath(f"~/{below_home[1] or ''}")
        else:
            path = os.path.normpath(entry) if entry.startswith("/") else portable(folder / entry)
        if not path.startswith(("/", "~/")) or not path.strip("/") or re.match("~[^/]", entry):
            remedy = "name the folder of the dataset, such as ~/data/images"
            reader.problem(("data", index), f"is {schema.shown(entry)}, which cannot be copied", remedy)
        else:
            paths.append(path)
    return tuple(path for path in dict.fromkeys(paths) if not any(path.startswith(f"{other}/") for other in paths))


def data_entries(spec: Spec) -> tuple[dict[str, str], list[str]]:
    """Sort the paths of a spec's `data`.

    Returns:
        Those that are written as relative paths or lie below the spec's folder, by their paths from it; and the others.
    """
    folder, written = spec.path.parent, spec.document.data.get("data") or ()
    relative = {portable(folder / entry) for entry in map(str, written) if not entry.startswith(("/", "~", "$"))}
    linked = {os.path.relpath(expanded(path), folder): path for path in spec.data}
    linked = {name: path for name, path in linked.items() if path in relative or not name.startswith("..")}
    linked.pop(os.curdir, None)
    return linked, [path for path in spec.data if path not in linked.values()]


def portable(path: Path) -> str:
    """Return an absolute path with `~` in place of the home folder, which differs between machines."""
    path = Path(os.path.normpath(path))
    return str("~" / path.relative_to(Path.home()) if path.is_relative_to(Path.home()) else path)
