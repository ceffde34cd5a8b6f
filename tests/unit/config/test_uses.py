"""`_uses_`: what an algorithm does not use is refused, what it uses is built and handed to it, new groups too."""

import ast
import json
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

import kuiper
from kuiper import registry
from kuiper.config import compose
from kuiper.config.load import load
from kuiper.spec.schema import EVERY_JOB, GROUPS, InvalidSpec

MINE = """
from kuiper.algorithms.synchronous import ParameterServer


class Factor:
    def __init__(self, value):
        self.value = value


class Damped(ParameterServer):
    def __init__(self, job, *, damper, **base):
        super().__init__(job, **base)
        self.damper = damper

    def lr_scale(self, step):
        return super().lr_scale(step) * self.damper.value
"""
ALGORITHM = ("defaults: [parameter_server, _self_]\n_target_: damped_server.Damped\n"
             "_uses_: [aggregator, pre_aggregator, damper]\n")
FILES = {
    "damped_server.py": MINE, "groups/algorithm/damped.yaml": ALGORITHM,
    "groups/damper/half.yaml": "_target_: damped_server.Factor\nvalue: 0.5\n",
    "groups/damper/off.yaml": "_target_: damped_server.Factor\n_default_: true\nvalue: 1.0\n",
}
CONF = {"algorithm": "damped", "num_workers": 2, "dataset": {"synthetic": {"samples": 64}}, "model": "softmax", "steps": 2}


def composed(folder: Path, files: dict[str, str], options: Sequence[str] = (), **more: Any) -> dict[str, Any]:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    conf = {key: value for key, value in (CONF | more).items() if value is not ...}
    path = folder / "conf.yml"
    path.write_text(json.dumps({"job_name": "j", "mode": "simulate", "allow": ["damped_server"], "job_conf": conf}))
    return compose.compose(load(path, options))


def test_a_new_group_beside_the_spec(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its folder and the algorithm that uses it are all that it needs."""
    from kuiper.runtime.process import Process

    monkeypatch.setattr(sys, "path", [*sys.path])  # the module is found there, and in no later test
    digests = {}
    for damper in (..., "off", "half", {"off": {"value": 0.5}}):
        folder = tmp_path / f"run{len(digests)}"
        (folder / "ps").mkdir(parents=True)
        config = composed(tmp_path, FILES, damper=damper)
        Process(config, folder, 0).run()
        lines = map(json.loads, (folder / "ps" / "metrics.jsonl").read_text().splitlines())
        digests[str(damper)] = [line["digest"] for line in lines if line["event"] == "evaluation"][-1]
    del sys.modules["damped_server"]
    default, off, half, given = digests.values()
    assert default == off != half == given


@pytest.mark.parametrize(("files", "more", "where", "says"), [
    ({}, {"damper": "of"}, "conf.yml:", "did you mean 'off'?"),
    ({}, {"damper": {"half": {"value": "x"}}}, "conf.yml:", "damper.value"),
    ({}, {"selector": "random"}, "conf.yml:", "job_conf.selector is random, and algorithm damped does not use it; it uses "
     "aggregator, pre_aggregator, damper\n  -> leave it out (on the command line -o selector=null), or choose an algorithm "
     "that uses it: ditto, fedavg"),
    ({}, {"algorithm": "parameter_server", "damper": "half"}, "conf.yml:", "algorithm parameter_server does not use it"),
    ({"groups/damper/off.yaml": "_target_: damped_server.Factor\nvalue: 1.0\n"}, {}, "conf.yml:", "job_conf.damper is missing"),
    ({"groups/algorithm/damped.yaml": ALGORITHM.replace("damper", "dampr")}, {}, "damper:", "the folder of no group"),
    ({"groups/algorithm/damped.yaml": ALGORITHM.replace("damper", "damper, dampr")}, {}, "damped.yaml:", "names 'dampr', which"),
    ({"damped_server.py": MINE.replace("damper, **base", "worker_momentum, records, dampr=0")}, {}, "damped.yaml:",
     "takes no parameter 'damper'"),
])
def test_a_new_group_is_checked_as_others_are(files, more, where, says, tmp_path: Path) -> None:
    with pytest.raises(InvalidSpec) as caught:
        composed(tmp_path, FILES | files, **more)
    assert says in str(caught.value) and where in str(caught.value)


SERVER = {"algorithm": "parameter_server", "aggregator": "average"}


def with_momentum(value: Any) -> dict[str, Any]:
    return {"worker_momentum": value}


@pytest.mark.parametrize(("more", "options", "name", "parameters"), [
    ({}, [], "none", {}),
    (with_momentum(0.5), [], "damped", {"beta": 0.5}),
    (with_momentum({"storm": {"beta": 0.2}}), [], "storm", {"beta": 0.2}),
    (with_momentum(0.5), ["worker_momentum=storm"], "storm", {"beta": 0.1}),
    ({"worker_momentum": "storm"}, ["worker_momentum=0.5"], "damped", {"beta": 0.5}),
    ({"worker_momentum": "mu2", "optimizer": {"anytime": {"variant": "paper"}}}, [], "mu2", {"variant": "paper"}),
    ({"worker_momentum": {"mu2": {"variant": "repo"}}, "optimizer": {"anytime": {"variant": "paper"}}}, [], "mu2",
     {"variant": "repo"}),
])  # fmt: skip
def test_a_number_stands_for_a_choice(more, options, name, parameters, tmp_path: Path) -> None:
    conf = composed(tmp_path, {}, options, **(SERVER | more))["conf"]
    assert conf["worker_momentum"]["_name_"] == name and parameters.items() <= conf["worker_momentum"].items()
    assert "worker_momentum" not in conf["algorithm"]


@pytest.mark.parametrize(("more", "says"), [
    ({"algorithm": {"parameter_server": {"worker_momentum": 0.5}}}, "worker_momentum is not a parameter of parameter_server"),
    (with_momentum(1.5), "job_conf.worker_momentum.beta is 1.5, and must be a number from 0 to 1"),
    (with_momentum("strom"), "did you mean 'storm'?"),
    (with_momentum(True), "worker_momentum is True, and must be a choice"),
    ({"worker_momentum": "mu2", "optimizer": "sgd"}, "worker_momentum is mu2, and optimizer is sgd, which must then be anytime"),
    ({"algorithm": "all_reduce", "aggregator": ..., "worker_momentum": 0.5}, "algorithm all_reduce does not use it"),
])  # fmt: skip
def test_worker_momentum_is_checked(more, says, tmp_path: Path) -> None:
    with pytest.raises(InvalidSpec) as caught:
        composed(tmp_path, {}, **(SERVER | more))
    assert says in str(caught.value)


def test_nothing_set_is_nothing_refused(tmp_path: Path) -> None:
    conf = composed(tmp_path, {}, algorithm="no_comm", aggregator=None, quorum=None, pre_aggregator=[])["conf"]
    assert set(GROUPS) & set(conf) == set(EVERY_JOB)


def test_algorithms_say_what_is_asked_of_them() -> None:
    """Nobody asks for the name of an algorithm, but who reads or writes specs for others."""
    algorithms, root = registry.table("algorithm"), Path(kuiper.__file__).parent
    asked = {*algorithms, "_family_", "_rule_"}
    for path in root.rglob("*.py"):
        if not path.name.startswith("kuiper_") and path.name not in ("init.py", "make.py") and path.parent.name != "compat":
            words = {node.value for node in ast.walk(ast.parse(path.read_text())) if isinstance(node, ast.Constant)
                     and isinstance(node.value, str)}
            assert not words & asked, path
