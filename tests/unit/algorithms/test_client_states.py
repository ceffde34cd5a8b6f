"""The store of client state: against a dense table, and within its memory limit."""

import gc
from contextlib import closing
from pathlib import Path

import numpy as np
import pytest
import torch
from safetensors.torch import load_file

from kuiper.algorithms.client_states import ClientStates
from kuiper.errors import RecordError
from kuiper.learner import saved
from kuiper.record import checkpoint
from kuiper.record.state_store import StateStore
from tests.support.resuming import load_checkpoint

FRESH = {"model": torch.arange(6.0).view(1, 2, 3), "step": torch.zeros(1, dtype=torch.int64), "none": torch.empty(1, 0),
         "half": torch.ones(1, 5, dtype=torch.bfloat16)}


@pytest.mark.parametrize("limit", [0, 100, 1e9])
def test_the_store_equals_a_dense_table(limit: float, tmp_path: Path) -> None:
    rng, everyone, used = np.random.default_rng(0), np.arange(30), set()
    dense = {name: each.repeat_interleave(30, 0) for name, each in FRESH.items()}
    with closing(store := StateStore(tmp_path, limit)):
        states = ClientStates(FRESH, store)
        for _ in range(12):
            nodes, names = rng.choice(20, 3, replace=False), rng.choice(list(FRESH), 2, replace=False).tolist()
            own = states.of(nodes, names)
            torch.testing.assert_close(own, {name: dense[name][nodes] for name in names})
            for name, each in own.items():
                dense[name][nodes] = each.add_(torch.randint(9, each.shape))
            states.keep(nodes, own)
            own[names[0]].zero_()  # the store has its own copy
            used |= set(nodes.tolist())
        torch.testing.assert_close(states.of(everyone), dense)
        trained = states.trained(everyone)
        assert trained.tolist() == sorted(used)
        rows = states.rows(trained)
        with store.saving([version for each in rows.values() for version in each.versions]):
            checkpoint.save(tmp_path / "1.checkpoint", {}, rows)
    torch.testing.assert_close(load_checkpoint(tmp_path / "1.checkpoint")[1], {name: each[trained] for name, each in dense.items()})
    assert {path.suffix for path in tmp_path.iterdir()} == {".checkpoint", ".state"}


def test_only_as_many_clients_as_fit_stay_in_memory(tmp_path: Path) -> None:
    with closing(store := StateStore(tmp_path, 3.5 * 4 * 1237)):
        states = ClientStates({"x": torch.zeros(1, 1237)}, store)
        states.keep(np.arange(10), {"x": torch.ones(10, 1237)})
        alive = [each for each in gc.get_objects() if type(each) is torch.Tensor and each.shape == (1237,)]
        assert sum(bool(each.all()) for each in alive) == 3


def test_a_disk_that_cannot_be_written_is_reported(tmp_path: Path) -> None:
    with pytest.raises(RecordError, match="cannot write the state of clients"):
        fresh = {"x": torch.zeros(1, 100_000)}
        ClientStates(fresh, StateStore(tmp_path / "missing" / "checkpoint", 0)).keep(np.arange(1), fresh)


def test_private_tensors_are_split_over_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(saved, "PRIVATE_FILE_BYTES", 80)
    saved.ModelWriter(tmp_path).write_private({f"{client}/w": torch.ones(10)} for client in range(5))
    assert {path.name: sorted(load_file(path)) for path in tmp_path.iterdir()} == {
        "private.safetensors": ["0/w", "1/w"], "private-2.safetensors": ["2/w", "3/w"], "private-3.safetensors": ["4/w"]}
