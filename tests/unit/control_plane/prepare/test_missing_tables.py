"""The error for a missing table names the file that is missing."""

import pytest

from kuiper.cluster.prepare.preflight import preflight
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.spec.schema import InvalidSpec


@pytest.mark.parametrize(("present", "error"), [
    ("a.csv", "dataset.test is 'b.csv'"), ("b.csv", "dataset.train is 'a.csv'"), ("c.csv", "dataset.root is empty"),
])
def test_a_table_beside_the_spec_is_not_reported_as_missing(present, error, tmp_path, monkeypatch):
    monkeypatch.setenv("KUIPER_DATA", str(tmp_path / "data"))
    (tmp_path / present).write_text("x,label\n1,0\n2,1\n")
    (tmp_path / "conf.yml").write_text(
        f"job_name: job\nmode: simulate\nlog_path: {tmp_path}/logs\n"
        "job_conf: {algorithm: all_reduce, num_workers: 2, steps: 1, model: mlp,\n"
        "  dataset: {table: {train: a.csv, test: b.csv}}}\n"
    )
    spec = load(tmp_path / "conf.yml")
    with pytest.raises(InvalidSpec, match=error):
        preflight(spec, compose(spec))
