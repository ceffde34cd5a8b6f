"""One declaration of a spec key drives its validation, attribute, stored form, reference entry and identity."""

import json
import math
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from kuiper.cluster.prepare.compose import spec_hash
from kuiper.compat.keys import ALWAYS_STORED, OUTSIDE_SETTINGS, with_defaults
from kuiper.config.compose import compose, dump
from kuiper.config.load import load
from kuiper.spec import schema
from kuiper.spec.job_conf import DEFAULTS

ROOT = Path(__file__).parents[3]
SPEC = {"job_name": "job", "ps_ip": "node1", "worker_ips": ["node2:2"], "job_conf": {
    "algorithm": "parameter_server", "num_workers": 4, "model": "softmax", "dataset": "digits", "steps": 3}}
OPTIONS = ["niceness=0", "niceness=5", "niceness=20", "warm_up=60", "warm_up=2m", "warm_up=soon", "owner=me", "note=hello",
           "limits.memory=1GB", "algorithm=d_psgd", "algorithm=d_psgd warm_up=2m"]
PROBE = """
import json, sys
from docs.generate import pages
from kuiper.cluster.prepare.compose import spec_hash
from kuiper.identity.configuration import differing
from kuiper.compat.keys import with_defaults
from kuiper.config.compose import compose, dump
from kuiper.config.load import load
from kuiper.identity.configuration import configuration_key
from kuiper.spec.schema import InvalidSpec

found, plain = {"reference": pages()["spec.md"]}, compose(load(sys.argv[1]))
for option in ["", *sys.argv[2:]]:
    try:
        spec = load(sys.argv[1], option.split())
        config = compose(spec)
    except InvalidSpec as error:
        found[option] = str(error)
        continue
    found[option] = {
        "values": [spec.niceness, with_defaults(config["conf"])["warm_up"], spec.limits.memory], "yaml": dump(config),
        "hash": spec_hash(spec, config), "key": configuration_key(config), "differing": differing(plain, config)}
print(json.dumps(found))
"""
ALGORITHM = """
from kuiper.algorithms.synchronous import ParameterServer

class Mine(ParameterServer):
    def __init__(self, job, **base):
        super().__init__(job, **base)
        print("warm_up is", job.warm_up)
"""


def declare_in(path: Path, after: str, *lines: str) -> None:
    text, count = re.subn(rf"^    {after}: .*(\)|None)\n", lambda found: found[0] + "".join(f"    {line}\n" for line in lines),
                          path.read_text(), flags=re.M)
    assert count == 1
    path.write_text(text)


@pytest.fixture(scope="module")
def spec_file(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("spec") / "conf.yml"
    path.write_text(json.dumps(SPEC))
    return path


@pytest.fixture(scope="module")
def copy(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A copy of kuiper that has the two keys of CONTRIBUTING.md and three more, one line each."""
    copy = tmp_path_factory.mktemp("copy")
    for name in ("kuiper", "docs"):
        shutil.copytree(ROOT / name, copy / name, ignore=shutil.ignore_patterns("*.nb?", "*.png"))
    top_level, value = re.findall(r"\w+: \w+ = declare\(.*", (ROOT / "CONTRIBUTING.md").read_text())
    job, job_conf = copy / "kuiper/spec/job.py", copy / "kuiper/spec/job_conf.py"
    declare_in(job, "limits", top_level, 'owner: str | None = declare("contact", identity=False)')
    declare_in(job, "duration", 'memory: str | None = declare("memory limit")')
    declare_in(job_conf, "threads", value, 'note: str | None = declare("free text", identity=False)')
    return copy


@pytest.fixture(scope="module")
def edited(spec_file: Path, copy: Path) -> dict[str, Any]:
    """The results of PROBE in that copy."""
    done = subprocess.run([sys.executable, "-c", PROBE, str(spec_file), *OPTIONS], cwd=copy, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return dict(json.loads(done.stdout))


def test_a_new_key_is_a_typed_attribute(edited: dict[str, Any]) -> None:
    assert [edited[option]["values"] for option in ("", "niceness=5", "warm_up=2m", "limits.memory=1GB")] == [
        [0, 60, None], [5, 60, None], [0, 120, None], [0, 60, "1GB"]]


def test_a_new_key_is_validated(edited: dict[str, Any]) -> None:
    assert "niceness is 20, and must be a whole number from 0 to 19\n  -> niceness: scheduling" in edited["niceness=20"]
    assert "job_conf.warm_up is 'soon', and must be a time of at least 0" in edited["warm_up=soon"]


def test_a_new_key_is_refused_by_the_families_that_do_not_use_it(edited):
    assert edited["algorithm=d_psgd"]["values"] == [0, 60, None]
    refusal = edited["algorithm=d_psgd warm_up=2m"]
    assert "job_conf.warm_up" in refusal and "d_psgd" in refusal and "synchronous" in refusal


def test_a_new_key_reaches_an_algorithm(copy, tmp_path):
    attribute, argument = re.findall(r"`(warm_up[:=][^`]+)`", (ROOT / "CONTRIBUTING.md").read_text())
    declare_in(copy / "kuiper/algorithms/parts.py", "peer_code", attribute)
    assembly = copy / "kuiper/runtime/build/job.py"
    assembly.write_text(assembly.read_text().replace("return JobParts(", f"return JobParts({argument},"))
    (tmp_path / "mine.py").write_text(ALGORITHM)
    (tmp_path / "groups/algorithm").mkdir(parents=True)
    (tmp_path / "groups/algorithm/mine.yaml").write_text("defaults: [parameter_server, _self_]\n_target_: mine.Mine\n")
    conf = SPEC["job_conf"] | {"algorithm": "mine", "warm_up": "2m", "dataset": "iris", "steps": 1}
    (tmp_path / "conf.yml").write_text(json.dumps({"job_name": "job", "mode": "simulate", "allow": ["mine"], "job_conf": conf}))
    command = [sys.executable, "-c", "from kuiper.cli import main; main()", "run", "conf.yml"]
    done = subprocess.run(command, cwd=tmp_path, env=os.environ | {"PYTHONPATH": str(copy)}, capture_output=True, text=True)
    assert done.returncode == 0 and "warm_up is 120.0" in done.stdout + done.stderr, done.stderr


def test_a_new_key_is_in_the_reference(edited: dict[str, Any]) -> None:
    assert "| `niceness` | scheduling priority of the processes | a whole number from 0 to 19 | `0` |" in edited["reference"]
    assert re.search(r"\| `warm_up` \| time to wait .* \| `1m` \|", edited["reference"])
    assert "| `owner` † | contact | text, or empty | `null` |" in edited["reference"]


@pytest.mark.parametrize("option", ["", "niceness=0", "warm_up=60"])
def test_a_new_key_at_its_default_changes_neither_config_nor_hash(option: str, edited: dict[str, Any], spec_file: Path) -> None:
    spec = load(spec_file)
    config = compose(spec)
    assert (edited[option]["yaml"], edited[option]["hash"]) == (dump(config), spec_hash(spec, config))


@pytest.mark.parametrize(("option", "stored", "counts"), [
    ("niceness=5", "niceness: 5", True), ("warm_up=2m", "warm_up: 120.0", True), ("limits.memory=1GB", "limits.memory: 1GB", True),
    ("owner=me", "owner: me", False), ("note=hello", "note: hello", False)])
def test_a_changed_key_is_stored_and_counts_unless_it_opts_out(option: str, stored: str, counts: bool, edited: dict[str, Any]) -> None:
    plain, changed = edited[""], edited[option]
    assert f" {stored}\n" in changed["yaml"]
    assert (changed["hash"] != plain["hash"], changed["key"] != plain["key"]) == (counts, counts)
    assert (option.partition("=")[0] in changed["differing"]) == counts


CHANGES = {
    "job_name": "other", "ps_ip": "node3", "worker_ips": "[node3:2]", "exp_path": "/x", "log_path": "/x", "auth.ssh_user": "me",
    "auth.ssh_private_key": "/key", "setup_commands": "[ls]", "environment.torch": "cpu", "environment.download": "host",
    "environment.torch_index": "file:///x", "requirements": "[einops]", "data": "[/x]", "secrets": "[TOKEN]",
    "ignore": "[outputs]",
    "limits.duration": "1h", "limits.grace": "1", "on_failure.tolerate": "1", "on_failure.retry": "1", "allow": "[mine]",
    "mode": "simulate", "job_conf": json.dumps(SPEC["job_conf"] | {"seed": 2}),
}


@pytest.mark.parametrize("name", sorted(OUTSIDE_SETTINGS & schema.SETTINGS.keys() - {"launcher", "study"}))
def test_the_hash_covers_a_released_key_exactly_if_its_declaration_says_so(name: str, spec_file: Path) -> None:
    specs = load(spec_file), load(spec_file, [f"{name}={CHANGES[name]}"])
    assert (len({spec_hash(spec, compose(spec)) for spec in specs}) == 2) == schema.SETTINGS[name].identity


def test_every_key_has_a_description_and_a_valid_default() -> None:
    for name, key in (schema.SETTINGS | schema.VALUES).items():
        assert key.doc, name
        assert key.default is None or not schema.check(key, key.default)[1], name
    assert all(key.default is not None or key.null or key.required for key in schema.VALUES.values())
    assert ALWAYS_STORED - {*schema.GROUPS} <= schema.VALUES.keys()


@pytest.mark.parametrize("name", schema.VALUES)
def test_a_value_of_the_wrong_type_is_reported_under_its_key(name: str, spec_file: Path) -> None:
    with pytest.raises(schema.InvalidSpec) as error:
        compose(load(spec_file, [f"{name}=-1.5"]))
    assert any(problem.key.startswith(f"job_conf.{name}") for problem in error.value.problems)


def test_an_old_configuration_gets_typed_defaults_and_keeps_its_behaviour() -> None:
    conf = with_defaults({"seed": 7})
    assert conf.keys() == DEFAULTS.keys()
    assert (conf["seed"], conf["scored_clients"], conf["silence"], DEFAULTS["client_state_memory"]) == (7, 200, 30.0, 2e9)
    assert (conf["unused_parameters"], conf["client_state_memory"], conf["self_check"]) == ("zero", math.inf, False)


def test_the_runtime_has_no_second_default() -> None:
    second_default = re.compile(rf"""conf(?:"\])?\.get\("(?:{'|'.join(schema.VALUES)})",""")
    assert [path.name for path in (ROOT / "kuiper/runtime").rglob("*.py") if second_default.search(path.read_text())] == []
