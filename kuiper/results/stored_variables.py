"""`job.references` for the runs of 0.12.0 and before, from their stored spec and the user's choices."""

import json
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import yaml

from kuiper.files.yaml_text import parse
from kuiper.results.corrections.rules import rules_of
from kuiper.results.display_names import METHOD
from kuiper.results.variables import REFERENCES, VARIABLE, find_variables


def with_references(config: Mapping[str, Any], run_dir: Path) -> dict[str, Any]:
    """Return the configuration of a stored run with `job.references`, if it has read variables."""
    job = config["job"]
    if REFERENCES in job or rules_of(config) >= (0, 13, 0):
        return dict(config)
    cell, setup = job.get("cell") or {}, _setup(run_dir)
    log_path = (run_dir.parent if cell else run_dir).parent.parent
    folders = log_path / f".code/{job.get('code')}/spec", Path(setup.get("path") or log_path).parent, log_path.parent
    files = [path for folder in folders for path in sorted(folder.glob("groups/*/*.yaml"))]
    texts = [("spec", setup.get("experiment") or _text(run_dir / "spec.yml"))]
    while named := [path for path in files if path.stem in f"{config['conf']}{texts}"]:
        texts += [(path.parent.name, _text(path)) for path in named]
        files = [path for path in files if path not in named]
    written = [{name: _settings(text, cell)} for name, text in texts] if VARIABLE.search(str(texts)) else []
    references = find_variables(config["conf"], written, cell)
    return {**config, "job": {**job, REFERENCES: references}} if references else dict(config)


def _text(path: Path) -> str:
    return path.read_text(errors="replace") if path.is_file() else ""


def _settings(text: str, cell: Mapping[str, str]) -> Any:
    """Return the content of a file without the other methods of its study; None if it has been damaged since."""
    try:
        data = parse(text)
    except yaml.YAMLError:
        return None
    with suppress(KeyError, TypeError):
        data["study"]["methods"] = data["study"]["methods"][cell[METHOD]]
    return data


def _setup(run_dir: Path) -> dict[str, Any]:
    try:
        return dict(json.loads((run_dir / "setup.json").read_bytes()))
    except OSError, ValueError, TypeError:
        return {}
