"""Specs with remote hosts, and files, for the tests of packages and of data copies."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml

from kuiper.config.load import load
from kuiper.spec.job import Spec

CONF = {"algorithm": "parameter_server", "model": "softmax", "dataset": "digits", "num_workers": 2, "steps": 2}


def spec_of(folder: Path, **keys: Any) -> Spec:
    spec = {"job_name": "x", "ps_ip": "node1", "worker_ips": ["node2"], "job_conf": CONF, **keys}
    (folder / "conf.yml").write_text(yaml.safe_dump(spec))
    return load(folder / "conf.yml")


def write(folder: Path, files: Mapping[str, bytes]) -> None:
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)
