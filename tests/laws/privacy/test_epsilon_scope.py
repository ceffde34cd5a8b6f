"""Where epsilon is shown, so is what it does not cover."""

from pathlib import Path

import pytest

from kuiper.analysis.loading import load
from kuiper.analysis.tables import table
from kuiper.record.privacy import epsilon_note
from tests.reference.simulation import Simulation
from tests.support.curves import load_curves


@pytest.mark.quick
def test_record_and_plot_state_the_scope(tmp_path: Path) -> None:
    conf = {"algorithm": {"fedavg": {"clients_per_round": 3, "local_steps": 1}}, "rounds": 1, "local_dp": "gaussian"}
    [line] = Simulation(tmp_path, conf).events("step")
    [curve] = load_curves([tmp_path], measure="epsilon")
    assert curve.values == (line["epsilon"],)
    for text in (line["epsilon_covers"], curve.measured, epsilon_note(curve.config)):
        assert all(words in text for words in ("updates only", "losses", "sample counts", "utilities"))
    assert "seed" in line["epsilon_covers"] and "seed" in epsilon_note(curve.config)


def test_plots_and_tables_state_the_scope_of_central_privacy(tmp_path: Path) -> None:
    fedavg = {"clients_per_round": 3, "local_steps": 1, "overcommit": 1, "weighting": "uniform"}
    Simulation(tmp_path, {"algorithm": {"fedavg": fedavg}, "rounds": 1, "central_dp": {"gaussian": {"noise": 1}}})
    [curve] = load_curves([tmp_path], measure="epsilon")
    for text in (curve.measured, table(load(tmp_path), value="epsilon").score.label):
        assert "server's models only" in text and "updates" not in text
