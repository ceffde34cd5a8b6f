"""A job that succeeds without some of its nodes keeps the checkpoint from which `resume` can repair it."""

import pytest

from kuiper.record.checkpoints import CheckpointManager
from kuiper.record.metrics import MetricsLog
from tests.support.jobs import events
from tests.support.simulating import simulate

CONF = {"algorithm": "parameter_server", "num_workers": 2, "steps": 4, "eval_interval": 2, "batch_size": 4, "model": "softmax",
        "engine": "sequential", "dataset": {"synthetic": {"samples": 16, "test_samples": 8}}}


@pytest.mark.parametrize("is_degraded", [True, False])
@pytest.mark.quick
def test_only_a_degraded_success_keeps_its_default_checkpoints(is_degraded, tmp_path, monkeypatch):
    write = MetricsLog.event

    def write_and_report_loss(log, event, **values):
        """A simulation cannot lose a process, so record the loss as the mesh does."""
        write(log, event, **values)
        if event == "step" and values["step"] == 3:
            write(log, "gone", rank=1, nodes=[1], reason="closed its connection")

    checkpoints = CheckpointManager(simulate(tmp_path, CONF, pause_at=2) / "ps" / "checkpoint")
    assert 2 in checkpoints.undamaged()
    if is_degraded:
        monkeypatch.setattr(MetricsLog, "event", write_and_report_loss)
    simulate(tmp_path, CONF, resume=True)
    assert events(tmp_path, "end")[-1]["step"] == 4
    assert (2 in checkpoints.undamaged()) == is_degraded
