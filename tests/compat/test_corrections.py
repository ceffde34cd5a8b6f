"""Stored runs that were right keep their results. Those that a correction affects say so wherever they are used."""

import pytest

from kuiper._base.versions import release
from kuiper.api.in_process.replay import replay
from kuiper.cluster.prepare import run_files
from kuiper.cluster.restart.fork import fork
from kuiper.cluster.restart.resume import resume
from kuiper.cluster.runs import ledger
from kuiper.errors import SpecError
from kuiper.results import corrections
from kuiper.results.caveats import caveats_in
from kuiper.results.corrections import (
    CURRENT_RULES,
    POSSIBLY_WRONG,
    TABLE,
    StoredRun,
    rules_of_fork,
)
from tests.compat.make_runs import CORRECTED
from tests.support import fork_server
from tests.support.releases import may_round_differently

stored_by_0_9 = pytest.mark.parametrize("version", ["0.9.0"])


def test_new_runs_have_every_correction():
    assert max(release(row.release) for row in TABLE) <= release(CURRENT_RULES)
    assert release("0.10.0") > release("0.9.0")


@stored_by_0_9
@pytest.mark.parametrize("name", ["fresh", "equal_steps", "ignored_by_task", "normalize", "peer_validation", "own_loader"])
def test_a_run_that_was_right_is_repeated(name, home):
    result = replay(f"case_{name}", 0)
    if result.difference and may_round_differently(result.caveats):
        assert all(each["difference"] < 1e-5 for each in result.largest.values())
    else:
        assert result.difference is None and len(result.equal) >= 3


@stored_by_0_9
@pytest.mark.parametrize("name", ["stale", "unequal_steps", "sent_statistics"])
def test_the_replay_of_an_affected_run_names_the_correction(name, home):
    result = replay(f"case_{name}", 0)
    assert result.difference and any("0.11.0 corrected" in caveat for caveat in result.caveats)


@pytest.mark.parametrize("version, name, expected", [
    ("0.4.0", "finished", "0.4.0"), ("0.9.0", "personalised", "0.9.0"), ("0.11.0", "finished", CURRENT_RULES)])
def test_a_fork_lacks_only_the_corrections_that_its_parent_needs_or_keeps(name, expected, home):
    [run_dir] = (home / "logs" / name).iterdir()
    assert rules_of_fork(StoredRun(run_dir)) == expected


@stored_by_0_9
def test_resume_and_fork_pass_on_a_possible_fault(home, command, monkeypatch):
    [run_dir] = (home / "logs/federated").iterdir()
    monkeypatch.setattr("sys.executable", str(fork_server.python()))
    monkeypatch.setattr(run_files, "WARM", None)  # Its jobs are forked from a warm process already.
    said = []

    def progress(line, host=None):
        said.append(line)

    [child] = fork(ledger.find("federated"), ["job_name=child"], progress=progress)
    command("wait child")
    assert sum("kuiper 0.9.0" in line for line in said) == 1 and POSSIBLY_WRONG in caveats_in(child.run_dir)
    resume(ledger.find("federated"), progress)
    command("wait federated")
    assert sum("kuiper 0.9.0" in line for line in said) == 2 and POSSIBLY_WRONG in caveats_in(run_dir)


@pytest.mark.parametrize("version", ["0.11.0"])
def test_of_the_runs_of_0_11_only_the_affected_have_faults(home):
    faults = {path.parts[-3]: corrections.faults_of(StoredRun(path.parent)) for path in home.glob("logs/*/*/config.yaml")}
    shares_a_module = "personal_samples"  # It imports the file that has unlabelled data, so it is possibly affected.
    stale_buffers = "asynchronous_attributes", "asynchronous_messages", "case_stale"
    assert {name for name, found in faults.items() if found} == {*CORRECTED, *stale_buffers, "default_scored_samples", shares_a_module}
    ledger.register(home / "logs")
    with pytest.raises(SpecError, match="0.12.0 corrected the samples on which peers are scored"):
        fork(ledger.find("default_scored_samples"))


@pytest.mark.parametrize(("rules", "line", "is_affected"), [
    ("0.11.0", "Epoch 1: 100%|##| 4/4 [00:00<00:00, 9it/s, val_acc=0.6]", True),
    ("0.11.0", "best val_acc=0.6", False),
    ("0.12.0", "Epoch 1: 100%|##| 4/4 [00:00<00:00, 9it/s, val_acc=0.6]", False),
])
def test_a_script_whose_progress_bar_counted_as_first_shown_is_recognised(tmp_path, rules, line, is_affected):
    (tmp_path / "ps").mkdir()
    (tmp_path / "ps/caveats.json").write_text(f'{{"caveats": {{"doubtful scores": "top_1 has two values in round 2, and 50 counts: {line}"}}}}')
    faults = corrections.faults_of(StoredRun(tmp_path, {"job": {"rules": rules}, "conf": {}}))
    assert sum("progress bar" in fault.sentence for fault in faults) == is_affected


@pytest.mark.parametrize(("rules", "q", "is_affected"), [("0.11.0", 0.1, True), ("0.11.0", 0.0, False), ("0.12.0", 0.1, False)])
def test_a_run_of_qfedavg_with_the_mean_local_loss_is_recognised(tmp_path, rules, q, is_affected):
    algorithm = {"_target_": "kuiper.algorithms.federated.QFedAvg", "q": q}
    faults = corrections.faults_of(StoredRun(tmp_path, {"job": {"rules": rules}, "conf": {"algorithm": algorithm}}))
    assert [fault.is_certain and "qfedavg" in fault.sentence for fault in faults] == [True] * is_affected


@pytest.mark.parametrize(("rules", "line", "is_affected"), [
    ("0.12.0", "beta = self.current_epoch / 5", True), ("0.12.0", "beta = 1", False), ("0.13.0", "beta = self.global_step", False),
    ("0.12.0", "def on_after_batch_transfer(self, batch, index): ...", True), ("0.12.0", "def backward(ctx, gradient): ...", False),
])
def test_a_lightning_module_that_needs_a_trainer_is_recognised(tmp_path, rules, line, is_affected):
    (tmp_path / ".code/abc/spec").mkdir(parents=True)
    (tmp_path / ".code/abc/spec/lit.py").write_text(line)
    (run_dir := tmp_path / "job/run").mkdir(parents=True)
    (run_dir / "code.json").write_text('{"digest": "abc"}')
    faults = corrections.faults_of(StoredRun(run_dir, {"job": {"rules": rules}, "conf": {"train_step": "lightning"}}))
    assert sum("current_epoch" in fault.sentence for fault in faults) == is_affected


@pytest.mark.parametrize(("parts", "task", "is_affected"), [(2, "language", True), (1, "language", False), (2, "regression", False)])
def test_accumulation_over_tokens_is_recognised(tmp_path, parts, task, is_affected):
    conf = {"grad_accumulation": parts, "task": {"_name_": task}}
    faults = corrections.faults_of(StoredRun(tmp_path, {"job": {"rules": "0.12.0"}, "conf": conf}))
    assert sum("accumulated" in fault.sentence for fault in faults) == is_affected


@pytest.mark.parametrize("tracks", [True, False])
def test_a_model_that_normalizes_by_the_batch_is_recognised(tmp_path, tracks):
    conf = {"model": {"_target_": "mine.Net", "track_running_stats": tracks}}
    faults = corrections.faults_of(StoredRun(tmp_path, {"job": {"rules": "0.12.0"}, "conf": conf}))
    assert sum("samples of others" in fault.sentence for fault in faults) == (not tracks)
