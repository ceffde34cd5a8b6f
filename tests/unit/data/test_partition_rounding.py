"""Shares of a class are rounded without bias, and `rounding: up` repeats the partitions of earlier releases."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest
import yaml

from kuiper.analysis.cells import cells
from kuiper.compat.configs import upgraded_config
from kuiper.compat.keys import comparable
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.data import partition
from tests.support.building import PartBuilder

NAMES = ("dirichlet", "class_ratios", "long_tail")
RELEASED = {
    "dirichlet": [[4, 9, 15], [0, 1, 2], [3, 5, 12, 14, 16, 17], [6, 7, 8, 10, 11, 13]],
    "class_ratios": [[0, 2, 4, 6, 7, 12, 14], [1, 9, 10, 13, 17], [5, 15], [3, 8, 11, 16]],
    "long_tail": [[2, 3, 5, 7, 11, 15], [0, 4, 10], [1, 12, 13, 16, 17], [6, 8, 9, 14]],
}
"""Printed by release 0.3.0, for three classes of six samples, four nodes and `default_rng(1)`."""


@pytest.mark.parametrize("name", NAMES)
def test_rounding_up_is_the_released_partition(name: str) -> None:
    parts = getattr(partition, name)(np.repeat(np.arange(3), 6), 4, np.random.default_rng(1), rounding="up")
    assert [part.tolist() for part in parts] == RELEASED[name]


@pytest.mark.parametrize("name", NAMES)
def test_no_place_among_the_nodes_is_favoured(name: str) -> None:
    """By symmetry, each of 10 nodes expects a tenth of the samples. Rounding to the nearest would starve both ends."""
    labels, split = np.repeat(np.arange(100), 3), getattr(partition, name)
    sizes = np.array([list(map(len, split(labels, 10, np.random.default_rng(seed)))) for seed in range(60)])
    assert sizes.mean(0) == pytest.approx([30] * 10, abs=2.5)  # a size has a deviation of about 5


def test_node_0_holds_as_few_classes_as_the_others() -> None:
    labels = np.repeat(np.arange(100), 500)
    held = [len(set(labels[part])) for part in partition.dirichlet(labels, 100, np.random.default_rng(1), alpha=0.01)]
    assert min(held[1:]) <= held[0] <= max(held[1:]) < 20


def config(folder: Path, choice: Any, **top: Any) -> dict[str, Any]:
    conf = {"algorithm": "parameter_server", "num_workers": 8, "model": "softmax", "steps": 1, "partition": choice,
            "dataset": {"synthetic": {"samples": 200, "test_samples": 20, "features": 2}}}
    (folder / "job.yml").write_text(yaml.safe_dump({"job_name": "job", "mode": "simulate", "job_conf": conf, **top}))
    return compose(load(folder / "job.yml"))


def shards(resolved: dict[str, Any]) -> list[list[int]]:
    builder = PartBuilder(resolved)
    return [part.tolist() for part in builder.shards(builder.dataset())]


@pytest.mark.parametrize("name", NAMES)
def test_a_stored_configuration_without_the_option_rounds_up(name: str, tmp_path: Path) -> None:
    new, pinned, stored = (config(tmp_path, one) for one in (name, {name: {"rounding": "up"}}, name))
    del stored["conf"]["partition"]["rounding"]
    assert shards(stored) == shards(upgraded_config(stored)) == shards(pinned) != shards(new)
    assert comparable(stored["conf"]) == comparable(pinned["conf"]) != comparable(new["conf"])
    first, second = cells([stored, new])
    assert first != second


def test_a_users_group_file_gets_the_correction_and_keeps_its_own_function(tmp_path: Path, monkeypatch: Any) -> None:
    (groups := tmp_path / "groups" / "partition").mkdir(parents=True)
    (groups / "copied.yaml").write_text("_target_: kuiper.data.partition.dirichlet\nalpha: 0.5\n")
    assert shards(config(tmp_path, "copied")) == shards(config(tmp_path, "dirichlet"))

    (groups / "derived.yaml").write_text("defaults: [dirichlet, _self_]\n_target_: in_turns.split\n")
    (tmp_path / "in_turns.py").write_text(
        "import numpy as np\ndef split(labels, nodes, rng, *, alpha, min_samples):\n"
        "    return [np.arange(node, len(labels), nodes) for node in range(nodes)]\n")
    monkeypatch.syspath_prepend(tmp_path)
    assert shards(config(tmp_path, "derived", allow=["in_turns"]))[3] == list(range(3, 200, 8))
