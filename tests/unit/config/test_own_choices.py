"""A user's group file keeps working when kuiper gains a choice of the same name."""

from __future__ import annotations

import json
from pathlib import Path

from kuiper.config.reserved import RESERVED

from kuiper import registry
from kuiper.config.compose import compose, problems
from kuiper.config.load import load
from tests.compat.stored import RELEASES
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
    own.rename(own.with_stem("fedavg"))
    assert "has the name of kuiper's own" in problems(load(path, simulate=True), True)[0].message


def test_only_names_that_a_release_refused_are_reserved() -> None:
    released = {key for key in json.loads((RELEASES / "0.2.0/surface.json").read_text()) if key.startswith("choice ")}
    assert {f"choice {group}/{name}" for group, names in RESERVED.items() for name in names.split()} == released
