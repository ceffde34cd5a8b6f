"""A released run whose virtual clock charged its own step by an earlier rule is kept apart from today's runs."""

from pathlib import Path

import pytest

from kuiper.cluster.prepare.compose import composed, spec_hash
from kuiper.cluster.restart.stored_spec import whole_spec
from kuiper.cluster.runs import ledger
from kuiper.cluster.study.finding import Need
from kuiper.cluster.study.reuse import search
from kuiper.config.load import load
from kuiper.identity.configuration import configuration_key

OWN_STEPS = ["local_update", "train_step"]


@pytest.mark.parametrize("version", ["0.12.0"])
@pytest.mark.parametrize("name", OWN_STEPS)
def test_a_run_with_its_own_step_is_neither_reused_nor_averaged(name: str, home: Path) -> None:
    ledger.register(home / "logs")
    [job], [(spec, config)] = ledger.find(name), composed(load(home / "specs" / f"{name}.yml"), simulate=True)
    stored = ledger.config_of(job)
    as_released = {key: stored["job"][key] if key == "work_rule" else value for key, value in config["job"].items() if key in stored["job"]}
    job.spec_hash = spec_hash(spec, config | {"job": as_released})  # The stored one is that of another home folder.
    job.final = {"state": "SUCCEEDED", "reason": ""}
    job.save()
    [found] = search([(spec, config)], accept_code=True)
    assert found.need is Need.AGAIN and "virtual clock" in found.because
    assert configuration_key(stored) != configuration_key(config)


@pytest.mark.parametrize("version", ["0.12.0"])
@pytest.mark.parametrize("name", OWN_STEPS)
def test_a_fork_keeps_the_rule_of_its_parent(name: str, home: Path) -> None:
    ledger.register(home / "logs")
    [job] = ledger.find(name)
    stored = ledger.config_of(job)
    [(_, forked)] = composed(whole_spec(job, stored))
    assert forked["job"].get("work_rule") == stored["job"].get("work_rule") != "counted"
