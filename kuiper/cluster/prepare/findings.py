"""Findings about hosts that would stop a job: `doctor` shows them, and `submit` refuses the wrong ones."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any

from kuiper.cluster.hosts.agent import carried
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.hosts.parallel import MAX_CONCURRENT
from kuiper.cluster.launchers.choice import request_of
from kuiper.cluster.prepare.preflight import MIN_FREE, MIN_FREE_PER_PROCESS
from kuiper.cluster.prepare.survey import ENDING, Facts, after_setup, environment, guarded
from kuiper.config.public_data import download_command
from kuiper.config.sizes import has_client_datasets
from kuiper.errors import HostError
from kuiper.files.user_paths import DEFAULT_ROOT
from kuiper.identity.gpus import MASK, visible

if TYPE_CHECKING:
    from kuiper.spec.job import Spec

MIN_PYTHON = (3, 11)
AMPLE_SPACE = 1 << 30
SKEW, MAX_SKEW = 2.0, 86400.0
"""Clock differences in seconds: one to warn about, and one that invalidates a run's certificates."""


@dataclass(frozen=True)
class Finding:
    """Result of one check on one host.

    Attributes:
        verdict: 'ok', 'warning' (it works, with a drawback) or 'wrong' (a submit is refused or fails).
    """

    host: str
    subject: str
    verdict: str
    detail: str
    remedy: str = ""


def host_findings(spec: Spec, name: str, facts: Facts) -> Iterator[Finding]:
    """Check one host against the spec."""
    yield Finding(name, "login", "ok", f"{facts['user']}, {facts['cores']} cores, {facts['machine']}")
    fit = tuple(int(part) for part in facts["python"].split(".")[:2]) >= MIN_PYTHON
    yield Finding(
        name,
        "python",
        "ok" if fit else "wrong",
        f"{facts['executable']} is {facts['python']}",
        "" if fit else f"kuiper needs {'.'.join(map(str, MIN_PYTHON))}: give another `python`",
    )
    yield _torch(name, facts)
    if facts.get("kuiper"):
        yield Finding(
            name,
            "packages",
            "wrong",
            f"{facts['executable']} cannot import kuiper: {facts['kuiper']}",
            "install kuiper's requirements there",
        )
    yield from _gpus(spec, name, facts)
    yield _disk(spec, name, facts)
    if facts["runs"]:
        yield Finding(
            name,
            "runs",
            "warning",
            f"processes of {', '.join(facts['runs'])} are alive",
            "stop them if they are no longer needed",
        )
    if abs(facts["skew"]) > SKEW + facts["asked"]:
        yield Finding(
            name,
            "clock",
            "wrong" if abs(facts["skew"]) > MAX_SKEW else "warning",
            f"is {facts['skew']:+.1f} s from this machine's",
            "logs of several hosts are merged by time: set the clocks with NTP",
        )


def node_findings(spec: Spec, name: str, login: Facts, node: Facts) -> Iterator[Finding]:
    """Check a node of a batch scheduler against its login node, `name`, and against the spec."""
    if not node["torch"]:
        yield replace(_torch(name, node), subject="node versions")
        return
    there, here = (f"Python {facts['python']}, torch {facts['torch']}" for facts in (node, login))
    if there == here:
        yield Finding(name, "node versions", "ok", there)
    else:
        remedy = "activate one environment on all of them in setup_commands"
        yield Finding(name, "node versions", "warning", f"{there}; on the login node {here}", remedy)
    request = request_of(spec.launcher)
    if request.gpu_per_worker or spec.job_conf.get("device") == "cuda":
        found = f"torch {node['torch']} finds {node['gpus']} in a worker's task"
        if node["gpus"]:
            yield Finding(name, "node gpus", "ok", found)
        else:
            remedy = "install a CUDA build of torch" if request.gpu_per_worker else request.gpu_remedy
            yield Finding(name, "node gpus", "wrong", found, f"{remedy}, or ask for no GPUs")


def _torch(name: str, facts: Facts) -> Finding:
    if facts["torch"]:
        return Finding(name, "torch", "ok", f"{facts['torch']} {facts.get('capability', '')}".rstrip())
    remedy = f"write `environment: auto` in the spec, or run `{facts['executable']} -m pip install .` in a clone of "
    remedy += "kuiper on that host, or choose a Python: "
    remedy += "{host: ..., python: /path/to/python}, or activate an environment in setup_commands"
    return Finding(name, "torch", "wrong", f"{facts['executable']} cannot import torch: {facts['why']}", remedy)


def _gpus(spec: Spec, name: str, facts: Facts) -> Iterator[Finding]:
    wanted, there = _wanted(spec, name), facts.get("gpus")
    if not wanted or spec.launcher:  # a login node needs none
        return
    has, remedy = f"it has {there}", "correct worker_ips, ps_ip or device"
    if (mask := facts.get("gpu_mask")) is not None and (there is None or len(visible(mask)) <= there):
        there = len(visible(mask))
        has, remedy = f"{MASK}={mask} leaves {there}", f"{remedy}: indices count from 0 within {MASK}"
    if there is None:
        return
    missing = [gpu for gpu in wanted if gpu >= there]
    if missing:
        yield Finding(name, "gpus", "wrong", f"there is no GPU {', '.join(map(str, missing))}: {has}", remedy)
    elif (facts["torch"] or "").endswith("+cpu"):
        yield Finding(
            name,
            "gpus",
            "wrong",
            f"torch {facts['torch']} there cannot use GPUs",
            "install a CUDA build of it on every host, or ask for no GPUs in worker_ips",
        )
    for gpu, (free, total) in enumerate(facts.get("memory", ())):
        if gpu in wanted and free < total / 2:
            yield Finding(name, "gpus", "warning", f"{free >> 20} of {total >> 20} MiB of GPU {gpu} are free")


def _wanted(spec: Spec, name: str) -> list[int]:
    any_one = {0} if spec.job_conf.get("device") == "cuda" else set()
    named = {gpu for entry in (*spec.ps_ip, *spec.worker_ips) if entry.host == name for gpu in entry.gpus}
    return sorted(named or any_one)


def _disk(spec: Spec, name: str, facts: Facts) -> Finding:
    entries = [entry for entry in (*spec.ps_ip, *spec.worker_ips) if entry.host == name]
    min_bytes = MIN_FREE + sum(entry.processes for entry in entries) * MIN_FREE_PER_PROCESS
    wrong = facts["place"]
    if not wrong and facts["free"] < min_bytes:
        wrong = f"{facts['base']} has {facts['free'] >> 10} kB free, less than {min_bytes >> 10}"
    if wrong:
        return Finding(
            name,
            "disk",
            "wrong",
            wrong,
            "free space, or choose an exp_path (on localhost, a log_path) that this user may write to",
        )
    return Finding(
        name,
        "disk",
        "ok" if facts["free"] >= AMPLE_SPACE else "warning",
        f"{facts['free'] / 1e9:.1f} GB free in {facts['base']}",
    )


def common_findings(facts: Mapping[str, Facts]) -> Iterator[Finding]:
    """Compare the properties that must be equal on all hosts for identical results."""
    for subject in ("torch", "capability"):
        values = Counter(found[subject] for found in facts.values() if found.get(subject))
        usual = values.most_common(1)[0][0] if values else None
        for name, found in facts.items():
            if found.get(subject) and found[subject] != usual:
                if subject == "torch" and found[subject].partition("+")[0] == str(usual).partition("+")[0]:
                    continue  # one release in the builds that suit each host, such as +cpu and +cu126
                verdict = "wrong" if subject == "torch" else "warning"
                yield Finding(
                    name,
                    subject,
                    verdict,
                    f"is {found[subject]}, on other hosts {usual}",
                    "install the same torch everywhere"
                    if subject == "torch"
                    else "results may differ in the last bits: export ATEN_CPU_CAPABILITY=default",
                )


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
    if has_client_datasets(conf):  # only the server reads `dataset`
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
    """Run remote/inputs.py on a host after the setup commands; a string says why it failed."""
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
