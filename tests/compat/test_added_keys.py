"""Keys added after 0.3.0 leave users' folders, users' groups and stored runs their meaning."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

import pytest
import yaml

import kuiper
from kuiper.analysis.cells import cells
from kuiper.analysis.curves import load_curves
from kuiper.cluster.prepare.compose import composed, spec_hash
from kuiper.cluster.runs import ledger
from kuiper.cluster.study.finding import Need
from kuiper.cluster.study.reuse import search
from kuiper.compat.keys import RELEASED_SETTINGS, with_defaults
from kuiper.config.compose import compose, dump
from kuiper.config.load import load
from kuiper.record import load_perf
from kuiper.runtime.process import Process
from kuiper.spec import schema
from kuiper.spec.job_conf import DEFAULTS
from kuiper.spec.reserved import RESERVED_KEYS, RESERVED_SECTIONS
from tests.support.releases import released

VALUES = {name.removeprefix("key values.") for name in released("0.3.0", "key") if name.startswith("key values.")}
ADDED = sorted(schema.VALUES.keys() - VALUES)
CONF = {"algorithm": "parameter_server", "num_workers": 2, "model": "softmax", "steps": 2,
        "dataset": {"synthetic": {"samples": 64, "test_samples": 32, "features": 4}}}
ALGORITHM = """
from kuiper.algorithms.synchronous import ParameterServer

def factor(value):
    return value

class Damped(ParameterServer):
    def __init__(self, job, *, KEY, **base):
        super().__init__(job, **base)
        self.factor = KEY

    def lr_scale(self, step):
        return super().lr_scale(step) * self.factor
"""


def write(path: Path, content: Any) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(content if isinstance(content, str) else yaml.safe_dump(content))
    return path


def spec(folder: Path, conf: dict[str, Any], **top: Any) -> Path:
    return write(folder / "conf.yml", {"job_name": "job", "mode": "simulate", "job_conf": CONF | conf, **top})


def train(config: dict[str, Any], run_dir: Path) -> list[float]:
    (run_dir / "ps").mkdir(parents=True)
    write(run_dir / "config.yaml", dump(config))
    process = Process(config, run_dir, 0)
    with process.recorder:
        process.run()
    return [entry["loss"] for entry in load_perf(run_dir / "ps" / "training_perf")["perf"].values()]


@pytest.mark.parametrize("version", ["0.3.0"])
def test_the_reserved_names_are_those_of_the_release(version: str) -> None:
    groups = {name.split()[1].partition("/")[0] for name in released(version, "choice")}
    sections = {name.removeprefix("key spec.") for name in released(version, "key") if name.startswith("key spec.")}
    assert VALUES | groups == RESERVED_KEYS
    assert sections - {"environment", "requirements", "data"} == RESERVED_SECTIONS
    inner = {name.removeprefix("key ") for name in released(version, "key")
             if name.startswith(("key auth.", "key environment.", "key limits.", "key on_failure."))}
    assert sections | inner == RELEASED_SETTINGS
    assert {"metrics", "evaluate"} <= set(ADDED)


@pytest.mark.parametrize("key", ADDED)
def test_a_folder_named_after_a_newer_key_only_organizes_files(key: str, tmp_path: Path) -> None:
    write(tmp_path / key / "often.yml", {"job_conf": {"eval_interval": 3}})
    write(tmp_path / key / "rarely.yml", {"job_conf": {"eval_interval": 7}})
    for defaults, arguments, interval in [
        ([{key: "often"}], [], 3), ([f"{key}/often"], [], 3), ([{key: ["often", "rarely"]}], [], 7),
        ([{key: "often"}], [f"{key}=rarely"], 7), ([], [f"+{key}=rarely"], 7),
        ([{key: "often"}], [f"~{key}"], DEFAULTS["eval_interval"]),
    ]:
        conf = with_defaults(compose(load(spec(tmp_path, {}, defaults=defaults), arguments=arguments))["conf"])
        assert (conf["eval_interval"], conf[key]) == (interval, DEFAULTS[key])


def test_a_newer_key_can_still_be_set_beside_such_a_folder(tmp_path: Path) -> None:
    write(tmp_path / "evaluate" / "mine.yml", "# @package job_conf.evaluate\n_target_: mine.score\n")
    write(tmp_path / "train_step" / "__init__.py", "")
    for defaults, argument in [([], "evaluate={_target_:mine.score}"), ([{"evaluate": "mine"}], "seed=1")]:
        conf = load(spec(tmp_path, {}, defaults=defaults), arguments=[argument, "train_step=lightning"]).job_conf
        assert (conf["evaluate"], conf["train_step"]) == ({"_target_": "mine.score"}, "lightning")


@pytest.mark.parametrize("key", ADDED)
def test_a_users_group_keeps_the_name_of_a_newer_key(key: str, tmp_path: Path, monkeypatch: Any) -> None:
    monkeypatch.setattr(sys, "path", list(sys.path))
    module = f"damped_by_{key}"
    write(tmp_path / f"{module}.py", ALGORITHM.replace("KEY", key))
    write(tmp_path / "groups/algorithm/damped.yaml", {
        "defaults": ["parameter_server", "_self_"], "_target_": f"{module}.Damped",
        "_uses_": ["aggregator", "pre_aggregator", key]})
    write(tmp_path / "groups" / key / "half.yaml", {"_target_": f"{module}.factor", "_default_": True, "value": 0.5})

    def losses(name: str, conf: dict[str, Any]) -> list[float]:
        [config] = kuiper.check(spec(tmp_path, conf, allow=[module]))
        assert name == "plain" or config["conf"][key]["_name_"] == "half"
        assert config["conf"]["engine"] == config["conf"]["model"]["_engine_"]
        return train(config, tmp_path / "runs" / name)

    plain = losses("plain", {"optimizer.lr": 0.125})
    assert losses("default", {"algorithm": "damped", "optimizer.lr": 0.25}) == plain
    assert losses("chosen", {"algorithm": "damped", "optimizer.lr": 0.5, key: {"half": {"value": 0.25}}}) == plain
    axes = kuiper.load(*(tmp_path / "runs" / name for name in ("default", "chosen"))).axes
    assert axes == {f"{key}.value": ["0.5", "0.25"], "optimizer.lr": ["0.25", "0.5"]}


@pytest.mark.parametrize("version", ["0.3.0"])
def test_a_released_run_and_a_new_one_differ_only_in_what_the_user_changed(home: Path) -> None:
    [old] = kuiper.load("finished")
    config = compose(load(home / "specs/finished.yml", ["seed=5"]))
    train(config, home / "new")
    assert [list(cell) for cell in cells([old.config, config])] == [["seed"], ["seed"]]
    [curve] = load_curves([old.folder / "ps/training_perf", home / "new/ps/training_perf"])
    assert len(curve.runs) == 2


@pytest.mark.parametrize("version", ["0.3.0"])
@pytest.mark.parametrize("name", ["finished", "table", "personalised", "pytorch"])
def test_a_released_run_is_reused_when_other_code_is_accepted(name: str, home: Path) -> None:
    ledger.register(home / "logs")
    [job] = ledger.find(name)
    [(one, config)] = jobs = composed(load(home / f"specs/{name}.yml"))
    stored = yaml.safe_load((job.run_dir / "config.yaml").read_text())["conf"]
    # The release hashed the path of the home folder, which has moved.
    record = json.loads(job.paths.job.read_text()) | {"spec_hash": spec_hash(one, {**config, "conf": stored})}
    job.paths.job.write_text(json.dumps(record | {"final": {"state": "SUCCEEDED", "reason": ""}}))

    [accepted], [strict] = search(jobs, accept_code=True), search(jobs)
    assert (accepted.need, accepted.job.run_id) == (Need.DONE, job.run_id)
    assert (strict.need, strict.keys) == (Need.AGAIN, []) and strict.files
    [changed] = search(composed(load(home / f"specs/{name}.yml", ["batch_size=4"])), accept_code=True)
    assert (changed.need, changed.keys) == (Need.AGAIN, ["batch_size"])
