"""Describe the run that `init_from` names, for processes that get only its weights."""

import json
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import yaml

from kuiper.config.bounds.held_out import data_settings
from kuiper.files.yaml_text import parse
from kuiper.results.caveats import LEAKED, recorded


def weights_origin(weights: Mapping[str, str] | None) -> dict[str, Any]:
    """Return the entry `weights_origin` of the `job` section; {} unless the weights lie in a run directory."""
    if not weights or (folder := Path(weights["file"]).parent).name != "ps":
        return {}
    with suppress(OSError, ValueError, LookupError, TypeError, yaml.YAMLError):
        config = parse((folder.parent / "config.yaml").read_text())
        has_private_files = any(folder.parent.glob("*/private.safetensors"))
        origin = {
            "conf": data_settings(config),
            "digests": json.loads((folder.parent / "data.json").read_bytes())["held"]["ps"],
            "personal": has_private_files or bool(config["conf"]["algorithm"].get("_personal_")),
            "leaked": LEAKED in recorded(folder),
        }
        return {"weights_origin": origin}
    return {}
