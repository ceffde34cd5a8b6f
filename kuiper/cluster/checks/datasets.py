"""Find a job's data set on its hosts as processes there would, and compare the hosts."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import TYPE_CHECKING, Any

from kuiper.cluster.carried import carried
from kuiper.cluster.checks.fitness import Finding
from kuiper.cluster.checks.survey import ENDING, after_setup, environment
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.hosts.limits import MAX_CONCURRENT
from kuiper.cluster.staging.own_environment import guarded
from kuiper.config.bounds import client_data
from kuiper.config.public_data import download_command
from kuiper.errors import HostError
from kuiper.files.user_paths import DEFAULT_ROOT

if TYPE_CHECKING:
    from kuiper.spec.job import Spec

SECONDS, COMPARING = 120.0, 60.0
"""Timeouts in seconds: of the answer, setup commands included, and of comparing files."""


def dataset_findings(spec: Spec, config: Mapping[str, Any], pythons: Mapping[str, str]) -> Iterator[Finding]:
    """Check the data set: its path on each host, and hosts whose files differ from those of most hosts.

    A data set without `_files_` in its yaml is not checked: it is made from the seed, comes with a package, or is the
    user's own function. Processes always compare their samples when they join.

    Args:
        config: the resolved configuration.
        pythons: the interpreter of each host that answered.
    """
    conf, setup = config["conf"], list(spec.setup_commands)
    if config["job"]["mode"] == "simulate":
        setup = guarded(setup, ())
    if client_data.is_used(conf):  # only the server reads `dataset`
        pythons = {name: python for name, python in pythons.items() if name == config["processes"][0]["host"]}
    for parameter, files in conf["dataset"].get("_files_", {}).items():
        order = {
            "given": conf["dataset"][parameter],
            "default": DEFAULT_ROOT,
            "files": files,
            "suffixes": conf["dataset"].get("_suffixes_", []),
            "compare": len(pythons) > 1,
            "seconds": COMPARING,
        }
        with ThreadPoolExecutor(MAX_CONCURRENT) as pool:
            answers = pool.map(partial(_ask, spec, setup, order), pythons.items())
            found = dict(zip(pythons, answers, strict=True))
        held = Counter(one["digest"] for one in found.values() if isinstance(one, dict) and one["digest"])
        usual = held.most_common(1)[0][0] if held else ""
        for name, one in found.items():
            yield _finding(name, conf, parameter, one, usual)


def _ask(spec: Spec, setup: Sequence[str], order: dict[str, Any], host: tuple[str, str]) -> dict[str, Any] | str:
    """Run remote/datasets.py on a host after the setup commands; a string says why it failed."""
    name, python = host
    words = [python, "-I", *carried(["datasets", json.dumps(order)])]
    try:
        words = after_setup(python, setup, words, not spec.python_of(name), SECONDS)
        done = connect(spec.address(name)).run(words, SECONDS + ENDING, environment(spec))
        said: dict[str, Any] = done.json()
    except HostError as error:
        return error.message.removeprefix(f"{name}: ")
    except ValueError:
        return f"the search for it failed: {(done.err or done.out).strip()[-300:]}"
    return said


def _finding(name: str, conf: Mapping[str, Any], parameter: str, found: dict[str, Any] | str, usual: str) -> Finding:
    dataset, finding = conf["dataset"], partial(Finding, name, "dataset")
    if isinstance(found, str):
        return finding("wrong", found, "log in by hand and try it")
    if found["relative"]:
        return finding("wrong", f"{parameter} is relative: {found['looked'][0]}", "write it in full")
    if not found["place"]:
        missing = f"there is no {' or '.join(found['looked'])}"
        if dataset.get("download"):
            return finding("warning", f"{missing}: it will be downloaded")
        remedy = f"copy it there, or give `dataset: {{{dataset['_name_']}: {{{parameter}: ...}}}}`"
        if dataset[parameter] is None:
            remedy += ", or `export KUIPER_DATA=...` in setup_commands"
        if command := download_command(dataset):
            remedy = f"run {command} on that host, or {remedy}"
        return finding("wrong", missing, remedy)
    if found["unreadable"]:
        unreadable = f"{found['unreadable']} in {found['place']}"
        return finding("wrong", unreadable, "correct that: this user must be able to read all of it")
    what = found["place"] + (f", {found['bytes'] / 1e6:.1f} MB" if found["bytes"] else "")
    if not found["digest"]:
        if not usual:
            return finding("ok", what)
        late = f"{what}: too large to be compared within {COMPARING:g} s"
        return finding("warning", late, "processes compare their samples when they start")
    what += f", {found['digest']}"
    if found["digest"] == usual or conf["allow_different_data"]:
        return finding("ok", what)
    other = f"{what}: not the same files as on other hosts ({usual}); a job with different samples fails at its start"
    remedy = "copy them from one host to all"
    if dataset.get("download"):  # files that are still missing may be the only difference
        return finding("warning", other, remedy)
    own = "use `client_dataset` in job_conf if each host has its own data on purpose"
    return finding("wrong", other, f"{remedy}, or {own}")
