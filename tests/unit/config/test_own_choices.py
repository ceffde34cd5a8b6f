"""A user's group file keeps working when kuiper gains a choice of the same name."""

from pathlib import Path

import pytest

from kuiper import registry
from kuiper.config.compose import compose, problems
from kuiper.config.load import load
from tests.support.jobs import write_spec

CONF = {"algorithm": "ditto", "num_workers": 10, "rounds": 1, "dataset": "digits", "model": "mlp"}


def test_a_file_beside_the_spec_takes_precedence_over_a_newer_built_in_choice(tmp_path: Path) -> None:
    path, own = write_spec(tmp_path, "job", CONF | {"client_holdout": 0.5}, 0), tmp_path / "groups/algorithm/ditto.yaml"
    own.parent.mkdir(parents=True)

    def algorithm() -> dict:
        return compose(load(path, simulate=True), True)["conf"]["algorithm"]

    assert algorithm()["_target_"] == registry.table("algorithm")["ditto"]["_target_"]
    own.write_text("defaults: [fedavg, _self_]\nlocal_steps: 7\n")
    assert (algorithm()["_target_"], algorithm()["local_steps"]) == (registry.table("algorithm")["fedavg"]["_target_"], 7)
    assert "_personal_" not in algorithm()


def test_a_file_cannot_replace_the_choice_of_jobs_that_name_none(tmp_path: Path) -> None:
    (tmp_path / "groups/aggregator").mkdir(parents=True)
    (tmp_path / "groups/aggregator/average.yaml").write_text("defaults: [median, _self_]\n")
    [problem] = problems(load(write_spec(tmp_path, "job", CONF | {"algorithm": "fedavg"}, 0), simulate=True), True)
    assert problem.location.endswith("average.yaml") and "'average'" in problem.message


@pytest.mark.parametrize("arguments, written, passed", [
    ("alpha", "", {"alpha"}), ("alpha, min_samples=1, scale=1", "scale: 2", {"alpha", "min_samples", "scale"}),
    ("**others", "", set(registry.target_parameters(registry.table("partition")["dirichlet"])))])
def test_an_own_target_gets_the_inherited_parameters_that_it_takes(arguments, written, passed, tmp_path: Path) -> None:
    (tmp_path / "groups/partition").mkdir(parents=True)
    (tmp_path / "groups/partition/mine.yaml").write_text(f"defaults: [dirichlet, _self_]\n_target_: mine.split\n{written}")
    (tmp_path / "mine.py").write_text(f"def split(labels, nodes, rng, {arguments}): ...")
    path = write_spec(tmp_path, "job", CONF | {"algorithm": "fedavg", "partition": "mine"}, 0, allow=["mine"])
    assert set(registry.target_parameters(compose(load(path, simulate=True), True)["conf"]["partition"])) == passed
