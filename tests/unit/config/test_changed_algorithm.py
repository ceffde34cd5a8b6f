"""After a change of the algorithm, one error has all the options that make a spec valid."""

import re
import shlex
from pathlib import Path

import pytest

from kuiper import registry
from kuiper.cli.check import check
from kuiper.cli.init import init
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.spec.schema import InvalidSpec
from tests.support.pages import blocks

ROBUST = """\
job_name: demo
ps_ip: node1
worker_ips: [node2:1, node3:1]
recover: true
allow: [mine]
job_conf:
  train_step: {_target_: mine.noisy_step}
  task: classification
  algorithm: parameter_server
  aggregator: multi_krum
  attack: {ipm: {eps: 10}}
  num_workers: 10
  num_byzantine: 3
  dataset: digits
  model: {mlp: {hidden: [64]}}
  optimizer: {sgd: {lr: 0.05, momentum: 0.9}}
  steps: 300
"""


@pytest.fixture
def readme(tmp_path: Path) -> Path:
    for _, text in blocks("README.md"):
        if text.startswith(("# mine.py\n", "# conf.yml\n", "# mine.yml\n")):
            (tmp_path / text.split()[1]).write_text(text)
    return tmp_path / "mine.yml"


@pytest.fixture
def robust(readme: Path) -> Path:
    """A parameter server under attack, with the README's training step."""
    (path := readme.with_name("robust.yml")).write_text(ROBUST)
    return path


@pytest.fixture
def with_server_step(readme: Path) -> Path:
    """The README's job, with a server step in place of its aggregator."""
    code, text = readme.with_name("mine.py"), readme.read_text()
    code.write_text(code.read_text() + "\ndef server(model, clients): ...\n")
    readme.write_text(text.replace("aggregator: {_target_: mine.nearest}", "server_update: {_target_: mine.server}"))
    assert readme.read_text() != text
    return readme


def pasted(path: Path, algorithm: str) -> list[str]:
    """Return the overrides of the first error's last line, and check that they are enough."""
    chosen = [f"algorithm={algorithm}"]
    try:
        compose(load(path, chosen))
    except InvalidSpec as error:
        said, _, options = str(error).splitlines()[-1].partition(": ")
        assert said == "These options solve all of these problems", error
        chosen += shlex.split(options)[1::2]
        compose(load(path, chosen))
    return chosen[1:]


@pytest.mark.parametrize("algorithm", registry.table("algorithm"))
def test_one_error_is_enough(algorithm: str, robust: Path, tmp_path: Path) -> None:
    pasted(robust, algorithm)
    init(tmp_path / "first.yml", 2)
    pasted(tmp_path / "first.yml", algorithm)


@pytest.mark.parametrize("algorithm", registry.table("algorithm"))
def test_one_error_is_enough_with_a_server_step(algorithm: str, with_server_step: Path) -> None:
    pasted(with_server_step, algorithm)


def test_every_function_that_the_algorithm_cannot_call_is_listed(readme: Path, with_server_step: Path) -> None:
    code = readme.with_name("mine.py")
    code.write_text(code.read_text() + "\ndef message(model): ...\n\ndef update(model, batches, optimizer): ...\n")
    functions = "server_message: {_target_: mine.message}\n  local_update: {_target_: mine.update}"
    readme.write_text(readme.read_text().replace("train_step: {_target_: mine.noisy_step}", functions))
    assert {"server_update=null", "server_message=null", "local_update=null"} <= set(pasted(readme, "all_reduce"))


def test_the_algorithms_that_the_readme_offers_need_no_other_change(readme: Path) -> None:
    [offered] = re.findall(r"algorithm: .*# or (.*), \.\.\.", readme.with_name("conf.yml").read_text())
    assert not any(pasted(readme, algorithm) for algorithm in offered.split(", "))


def test_only_what_must_change_is_changed(robust: Path) -> None:
    assert pasted(robust, "fedavg") == ["steps=null", "rounds=300"]
    assert pasted(robust, "all_reduce") == ["aggregator=null", "attack.knowledge=own"]


def test_the_error_also_lists_an_option_that_the_file_would_cancel(robust: Path) -> None:
    robust.write_text(f"{ROBUST}  algorithm.local_epochs: 2\n")
    chosen = ["algorithm={fedavg: {local_steps: 2}}"]
    with pytest.raises(InvalidSpec, match="all of these problems: -o steps=null -o rounds=300 -o algorithm.local_epochs=null$"):
        compose(load(robust, chosen))
    assert check(robust, [*chosen, "steps=null", "rounds=300", "algorithm.local_epochs=null"], simulate=True) == 0


def test_a_null_attack_is_no_attack(robust: Path) -> None:
    assert compose(load(robust, ["attack=null"]))["conf"] == compose(load(robust, ["attack=none"]))["conf"]


@pytest.mark.parametrize(("options", "is_said"), [([], False), (["algorithm.overcommit=1.3"], True), (["algorithm.overcommit=1.3", "num_workers=10"], False)])
def test_check_says_when_fedavg_selects_more_than_its_cohort(
        options: list[str], is_said: bool, robust: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert check(robust, ["algorithm=fedavg", "steps=null", "rounds=3", "num_workers=50", "f=3", *options], simulate=True) == 0
    assert ("13 per round, and the first 10" in capsys.readouterr().out) is is_said
