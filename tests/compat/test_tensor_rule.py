"""A released run that may have sent frozen tensors is kept apart from newer runs. test_stored_objects.py forks and replays one."""

import shutil
from dataclasses import replace
from pathlib import Path

import pytest

import kuiper
from kuiper.analysis.groups import by_configuration
from kuiper.cluster.prepare.compose import composed, spec_hash
from kuiper.cluster.runs import ledger
from kuiper.cluster.study.finding import Need
from kuiper.cluster.study.reuse import search
from kuiper.config.compose import dump
from kuiper.config.load import load

OLD_VALUES = {"frozen_to_device": ["buffers=reestimate"], "train_step": [], "batchnorm_train_step": ["buffers=reestimate", "algorithm.overcommit=1.3"]}
"""The defaults that each stored run had, so that only the rule sets it apart."""


@pytest.mark.parametrize("version", ["0.8.0"])
@pytest.mark.parametrize("name, is_affected", [("frozen_to_device", True), ("train_step", False), ("batchnorm_train_step", False)])
def test_an_affected_run_is_neither_reused_nor_averaged(name: str, is_affected: bool, home: Path) -> None:
    ledger.register(home / "logs")
    with_old_clock = replace(load(home / "specs" / f"{name}.yml", OLD_VALUES[name]), counts_operations=False)
    [job], [(spec, config)] = ledger.find(name), composed(with_old_clock, simulate=True)
    job.spec_hash = spec_hash(spec, config)  # The stored one is that of another home folder.
    job.final = {"state": "SUCCEEDED", "reason": ""}
    job.save()
    [found] = search([(spec, config)], accept_code=True)
    assert (found.need, found.wrong) == (Need.AGAIN if is_affected else Need.DONE, is_affected)
    assert ("frozen" in found.because) == is_affected and "BatchNorm" not in found.because

    newer = shutil.copytree(job.run_dir, home / "newer", ignore=shutil.ignore_patterns("job.json"))
    config["conf"]["seed"] = 2
    (newer / "config.yaml").write_text(dump(config))
    assert len(by_configuration([*kuiper.load(job.run_dir), *kuiper.load(newer)])) == 1 + is_affected
