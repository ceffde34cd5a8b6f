"""Values that must be taken as the user wrote them: Slurm's times and options, and lists in `study.exclude`."""

from datetime import timedelta
from typing import Any

import pytest

from kuiper.cluster.launchers.slurm import script
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.spec.job import Spec
from kuiper.spec.schema import InvalidSpec

CONF = {"algorithm": "parameter_server", "num_workers": 2, "dataset": "iris", "model": "mlp", "steps": 2}


def on_slurm(*overrides: str, **options: Any) -> Spec:
    return load({"job_name": "x", "launcher": {"slurm": options}, "job_conf": CONF}, overrides)


@pytest.mark.parametrize(("text", "meant"), [
    ("48:00:00", timedelta(hours=48)), ("2-00:00:00", timedelta(2)), ("90:30", timedelta(minutes=90.5)),
    ("1-12", timedelta(1.5)), ("1-02:30", timedelta(1, hours=2.5)), ("4h", timedelta(hours=4)),
])
def test_slurm_times(text: str, meant: timedelta) -> None:
    spec = on_slurm(f"launcher.slurm.time={text}")
    assert spec.launcher["slurm"]["time"] == meant.total_seconds() and not spec.notes


def test_a_bare_time_means_seconds_with_a_warning() -> None:
    spec = on_slurm(time=240)
    [note] = spec.notes
    assert spec.launcher["slurm"]["time"] == 240 and "240 seconds" in note and "240 minutes" in note
    for wrong, said in ((60, "write 60m"), ("1:2:3:4", "1:2:3:4")):
        with pytest.raises(InvalidSpec, match=said):
            on_slurm(time=wrong)


@pytest.mark.parametrize(("entry", "line"), [
    ("--comment=my run #1", '--comment="my run #1"'),
    ("--comment it's Bob's", '''--comment="it's Bob's"'''),
    ("--comment='my run #1'", '--comment="my run #1"'),
    (r"--comment=my\ run", '--comment="my run"'),
    (r'--comment=a "b" c\d --hold', r'--comment="a \"b\" c\\d" --hold'),
    ("--exclude n[0-3] -N 2  # these don't work", "--exclude n[0-3] -N 2"),
    ("--mail-user=o'hara@example.org", '''--mail-user="o'hara@example.org"'''),
])
def test_sbatch_values_stay_whole(entry: str, line: str) -> None:
    lines = script(compose(on_slurm(extra=[entry], account="lab#2")), "python", "agent", ["/run/ps"]).splitlines()
    assert lines[-2] == f"#SBATCH {line}" and '#SBATCH --account="lab#2"' in lines


@pytest.mark.parametrize(("excluded", "left"), [([8, 8], [[], [8]]), ([], [[8], [8, 8]]), ([[8], [8, 8]], [[]])])
def test_exclude_matches_a_list_or_any_of_its_items(excluded: list[Any], left: list[Any]) -> None:
    study = {"grid": {"model.hidden": [[], [8], [8, 8]]}, "exclude": [{"model.hidden": excluded}]}
    spec = load({"job_name": "x", "mode": "simulate", "study": study, "job_conf": CONF})
    assert [one.cell.settings["model.hidden"] for one in spec.each()] == left
