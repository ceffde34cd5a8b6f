"""Every `_target_` that a run of any release can name still loads, and means the same configuration as today's."""

import copy

import pytest

from kuiper import registry
from kuiper.cluster.prepare.compose import composed, spec_hash
from kuiper.cluster.runs import ledger
from kuiper.cluster.study.finding import Need
from kuiper.cluster.study.reuse import search
from kuiper.compat.keys import comparable
from kuiper.compat.targets import current_target
from kuiper.config.compose import dump
from kuiper.config.instantiate import factory
from kuiper.config.load import load
from kuiper.identity.configuration import configuration_key
from tests.compat.stored import RELEASES

TARGETS = (RELEASES / "targets.txt").read_text().split()
CHOICES = [(group.name, choice) for group in sorted(registry.GROUPS.iterdir()) for choice in registry.table(group.name).values()]


def choices_of(target):
    """Return today's built-in choices with that target, as a run of its release has stored them."""
    return [(group, today, today | {"_target_": target}) for group, today in CHOICES if today.get("_target_") == current_target(target)]


def test_every_stored_target_loads():
    assert len(TARGETS) >= 248
    for target in TARGETS:
        assert callable(factory({"_target_": target}, ["torch."]).func), target


def test_a_stored_choice_equals_todays():
    for target in TARGETS:
        assert choices_of(target) or target.startswith("kuiper.recipes."), target  # A recipe's functions are stored as inline objects.
        for group, today, stored in choices_of(target):
            assert comparable({group: stored}) == comparable({group: today}), target


@pytest.mark.parametrize("version", ["0.11.0"])
def test_a_run_with_a_moved_target_is_grouped_and_reused(home, monkeypatch):
    """Only the configuration matters here, so one finished run stands for a run with each target."""
    monkeypatch.delenv("KUIPER_DATA", raising=False)  # That run has no record of the files of other datasets.
    ledger.register(home / "logs")
    [job], [(spec, config)] = ledger.find("default_alie"), composed(load(home / "specs/finished.yml"))
    moved = [target for target in TARGETS if current_target(target) != target]
    assert len(moved) >= 31
    for target in moved:
        group, today, stored = choices_of(target)[0]
        new, old = copy.deepcopy(config), copy.deepcopy(config)
        new["conf"][group], old["conf"][group] = today, stored
        old["job"] |= {"run_id": job.run_id, "job_name": job.job_name}
        job.paths.config.write_text(dump(old))
        job.spec_hash = spec_hash(spec, old)
        job.save()
        assert configuration_key(old) == configuration_key(new), target
        [found] = search([(spec, new)], accept_code=True)
        assert (found.need, found.job.run_id) == (Need.DONE, job.run_id), target
