"""The figure of labels per node, in reports and from `check --labels`."""

import json
from pathlib import Path
from typing import Any

import matplotlib.image
import numpy as np
import pytest
import yaml
from typer.testing import CliRunner

from kuiper.analysis.loading import load as load_runs
from kuiper.analysis.report.content import compose as report_of
from kuiper.analysis.report.document import Grid
from kuiper.analysis.report.page import page
from kuiper.analysis.style import Width
from kuiper.cli.app import app
from kuiper.config.compose import compose, dump
from kuiper.config.load import load
from kuiper.errors import RecordError
from kuiper.record.labels import read_labels
from kuiper.runtime.process import Process

HOSTILE = "<b>$x^$"
COUNTS = [[4, 0, 1], [0, 9, 1]]
"""Samples of two clients in the classes HOSTILE, cat and dog."""


def spec(folder: Path, **conf: Any) -> Path:
    rows = [f"{row},{name},{client}" for client, counts in enumerate(COUNTS)
            for name, count in zip((HOSTILE, "cat", "dog"), counts) for row in range(count)]
    (table := folder / "rows.csv").write_text("\n".join(["x,label,who", *rows]))
    conf = {"algorithm": "parameter_server", "num_workers": 2, "model": "softmax", "steps": 1, "partition": "natural",
            "dataset": {"table": {"train": str(table), "test": str(table), "client": "who"}}, **conf}
    (folder / "job.yml").write_text(yaml.safe_dump({"job_name": "job", "mode": "simulate", "job_conf": conf}))
    return folder / "job.yml"


def run(run_dir: Path, **conf: Any) -> Path:
    (run_dir / "ps").mkdir(parents=True)
    config = compose(load(spec(run_dir.parent, **conf)))
    (run_dir / "config.yaml").write_text(dump(config))
    process = Process(config, run_dir, 0)
    with process.recorder:
        process.run()
    return run_dir


def figures(*run_dirs: Path) -> list[Any]:
    sections = report_of(load_runs(*run_dirs), "job").sections
    return [part for section in sections if section.title == "Set-up" for part in section.parts if not isinstance(part, Grid)]


def test_areas_are_the_counts_of_each_client(tmp_path: Path) -> None:
    run_dir = run(tmp_path / "run")
    [picture] = figures(run_dir)
    [axes] = picture.draw(Width.PAGE).axes
    drawn = np.zeros((2, 3))
    for corners in axes.patches[0].get_path().to_polygons():
        node, label = np.rint(corners[:4].mean(0)).astype(int)
        drawn[node, label] = np.ptp(corners, axis=0).prod()
    assert drawn * 9 / drawn.max() == pytest.approx(np.array(COUNTS))
    assert [text.get_text() for text in axes.get_yticklabels()] == [HOSTILE, "cat", "dog"]
    text = page(report_of(load_runs(run_dir), "job"))
    assert "largest area: 9 samples" in text and "&lt;b&gt;$x^$" in text and HOSTILE not in text

    (run_dir / "ps" / "labels.json").write_text("[")
    with pytest.raises(RecordError, match="labels.json"):
        figures(run_dir)
    (run_dir / "ps" / "labels.json").unlink()  # as in the runs of earlier releases
    assert figures(run_dir) == []


def test_a_report_has_one_figure_per_partition(tmp_path: Path) -> None:
    confs = [{"seed": 1}, {"seed": 2}, {"batch_size": 2}, {"partition": "dirichlet"}]
    assert len(figures(*(run(tmp_path / str(at), **conf) for at, conf in enumerate(confs)))) == 2


def test_large_jobs_are_sampled_and_numbers_have_no_figure(tmp_path: Path) -> None:
    dataset = {"synthetic": {"samples": 600, "test_samples": 20, "features": 2, "classes": 3}}
    run_dir = run(tmp_path / "large", dataset=dataset, num_workers=200, partition="iid")
    labels = read_labels(run_dir / "ps" / "labels.json")
    assert [sum(row) for row in labels["counts"]] == [3] * 50 and labels["nodes"][::49] == [0, 199]
    assert figures(run_dir)[0].draw(Width.COLUMN).axes[0].get_xlabel() == "50 of 200 nodes"
    assert figures(run(tmp_path / "numbers", dataset="synthetic_regression", partition="iid")) == []


def test_check_draws_it_on_request(tmp_path: Path) -> None:
    path, output = str(spec(tmp_path)), tmp_path / "labels.png"
    refused = CliRunner().invoke(app, ["check", path, "--labels", str(tmp_path / "labels.txt")])
    assert refused.exit_code and ".png" in refused.output
    done = CliRunner().invoke(app, ["check", path, "--labels", str(output), "--json"])
    assert done.exit_code == 0 and json.loads(done.stdout)["built"]["samples"] == 15
    pixels = matplotlib.image.imread(output)
    assert (np.abs(pixels[..., :3] - np.array([0, 0x72, 0xB2]) / 255).max(2) < 0.01).mean() > 0.1
