"""A run of 0.11.0 keeps the defaults that it ran with, and is kept apart from jobs under today's."""

import zipfile
from dataclasses import replace

import pytest

import kuiper
from kuiper.api.in_process.replay import replay
from kuiper.artifact import rerun
from kuiper.cluster.prepare.compose import composed, spec_hash
from kuiper.cluster.restart.stored_spec import whole_spec
from kuiper.cluster.runs import ledger
from kuiper.cluster.study.finding import Need
from kuiper.cluster.study.reuse import search
from kuiper.config.compose import attempt
from kuiper.config.load import load
from kuiper.identity.configuration import configuration_key, differing
from tests.compat.make_runs import DEFAULTS
from tests.compat.stored import RELEASES, VERSIONS, expected
from tests.support.releases import may_round_differently

OLD_VALUES = {
    "finished": ["engine=batched"],
    "default_overcommit": ["algorithm.overcommit=1.3"],
    "default_fednova_work": ["algorithm.local_epochs=1.0"],
    "default_local_only": ["algorithm.clients_per_round=10"],
    "default_other_algorithm": ["study.methods.FedProx.algorithm={fedprox: {clients_per_round: 4, local_steps: 20, overcommit: 1.3}}"],
    "default_split": ["partition=iid"],
    "default_own_samples": ["own_samples=false"],
    "default_buffers": ["buffers=reestimate"],
    "default_selector": ["selector=random"],
    "default_gossip_f": ["f=2"],
    "default_centered_clipping": ["aggregator.tau=10.0"],
    "default_clip_noise": ["aggregator.c=3.0", "aggregator.sigma=0.002"],
    "default_rfa": ["aggregator.nu=0.1"],
    "default_clip": ["pre_aggregator=[{clip: {c: 2.0}}]"],
    "default_bucketing": ["pre_aggregator=[{bucketing: {s: null}}]"],
    "default_sign_majority": ["aggregator.magnitude=1"],
    "default_alie": ["attack.z=null"],
    "default_min_max": ["attack.direction=std"],
    "default_min_sum": ["attack.direction=std"],
    "default_local_dp": ["local_dp.randomness=seed"],
    "default_central_dp": ["central_dp.randomness=seed"],
}
"""The overrides that restore what each stored run had. The other runs leave out a key for which `check` now asks."""
KEPT = [name for name in DEFAULTS if name != "default_scored_samples"]
"""That run's config.yaml is the same under the new rule, so test_corrections.py has it."""
of_0_11 = pytest.mark.parametrize("version", ["0.11.0"])


def stored_run(name, home):
    ledger.register(home / "logs")
    job = next(job for job in ledger.find(name) if not job.job_name.endswith("FedAvg"))
    return job, ledger.config_of(job)


@of_0_11
@pytest.mark.parametrize("name", KEPT)
def test_the_replay_is_equal(name, home):
    result = replay(stored_run(name, home)[0], 0)
    assert not any("corrected" in caveat for caveat in result.caveats)
    if result.difference and may_round_differently(result.caveats):
        assert all(each["difference"] < 1e-5 for each in result.largest.values())
    else:
        assert result.difference is None and result.equal


@of_0_11
@pytest.mark.parametrize("name", KEPT)
def test_a_fork_changes_nothing(name, home):
    job, stored = stored_run(name, home)
    [(_, forked)] = composed(whole_spec(job, stored))
    assert differing(stored, forked) == []


@of_0_11
@pytest.mark.parametrize("name", OLD_VALUES)
def test_the_run_is_reused_only_with_the_old_value(name, home):
    job, stored = stored_run(name, home)

    def finding(overrides):
        spec = replace(load(home / f"specs/{name}.yml", overrides), counts_operations=False)  # test_work_rule.py has that change.
        [(one, config)] = [pair for pair in composed(spec) if pair[0].job_name == job.job_name]
        job.spec_hash = spec_hash(one, config | {"conf": stored["conf"]})  # The stored one covers another home folder.
        job.save()
        return search([(one, config)], accept_code=True)[0], configuration_key(config) == configuration_key(stored)

    found, is_averaged = finding([] if name == "finished" else [f"engine={stored['conf']['engine']}"])
    assert found.need is Need.AGAIN and "the default of" in found.because and not is_averaged
    found, is_averaged = finding([*OLD_VALUES[name], f"engine={stored['conf']['engine']}"])
    assert (found.need, found.job.run_id, is_averaged) == (Need.DONE, job.run_id, True), found.because


@pytest.mark.parametrize("version", VERSIONS[VERSIONS.index("0.4.0") :])
def test_a_stored_spec_with_an_old_spelling_gives_its_configuration(home):
    job, stored = stored_run("byzantine", home)  # Its momentum is a parameter of the algorithm.
    [(_, forked)] = composed(whole_spec(job, stored))
    assert set(differing(stored, forked)) <= {"pool"} and forked["conf"]["worker_momentum"]["beta"] == 0.9


@of_0_11
def test_a_fork_with_an_old_spelling_and_an_old_default_continues_the_curve(version, command):
    command("fork byzantine -o job_name=child")
    command("wait child")
    assert list(kuiper.load("child")[0].loss) == pytest.approx(expected(version)["evaluations"]["byzantine"]["loss"], rel=1e-5)


@pytest.mark.parametrize("version", VERSIONS[VERSIONS.index("0.7.0") :])
def test_the_retry_of_an_artifact_has_the_stored_settings(version, tmp_path, monkeypatch):
    with zipfile.ZipFile(RELEASES / version / "artifact.zip") as archive:
        archive.extractall(tmp_path)
    monkeypatch.chdir(next(tmp_path.rglob("kuiper-artifact.json")).parent)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    submitted = []
    monkeypatch.setattr(rerun, "submit", lambda spec, *others: submitted.extend(spec.each()) or [])
    jobs = ledger.find("published")
    rerun.retry(jobs, ["pausing", "plain", "own_training", "own_rounds"], lambda line: None)
    stored = {job.job_name: ledger.config_of(job) for job in jobs}
    assert {spec.job_name: differing(stored[spec.job_name], {"conf": attempt(spec, True)[0]}) for spec in submitted} == {name: [] for name in stored}
