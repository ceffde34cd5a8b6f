"""Checkpoint files: damage anywhere is seen, nothing is believed, and which of them stay."""

import hashlib
import json
import shutil
import struct
from pathlib import Path

import pytest
import torch

from kuiper.boundary.state import DTYPES
from kuiper.errors import RecordError
from kuiper.record.checkpoint import save
from kuiper.record.checkpoints import KEPT, CheckpointManager
from tests.support.resuming import load_checkpoint

VALUES = {"serve": {"nodes": [4], "times": [0.1 + 0.2], "record": {"loss": float("inf")}}}
TENSORS = {
    "theta": torch.tensor([[1.5, -0.0], [float("nan"), 3e-45]]), "step": torch.tensor(7),
    "mask": torch.tensor([True, False, True]), "half": torch.ones(3, dtype=torch.bfloat16),
    "none": torch.empty(0, 9),
}


def bits(tensor: torch.Tensor) -> bytes:
    return tensor.contiguous().reshape(-1).view(torch.uint8).numpy().tobytes()


def crafted(path: Path, header: bytes, tensors: bytes = b"", length: int | None = None) -> Path:
    """A file whose checksum is right, whatever it holds."""
    body = struct.pack("<Q", len(header) if length is None else length) + header + tensors
    path.write_bytes(b"kuiper\x02\x01" + hashlib.sha256(body).digest() + body)
    return path


def test_what_is_saved_comes_back_bit_for_bit(tmp_path: Path) -> None:
    path = tmp_path / "5.checkpoint"
    save(path, VALUES, TENSORS)
    values, tensors = load_checkpoint(path)
    assert values == VALUES and list(tensors) == list(TENSORS)
    for name, tensor in TENSORS.items():
        assert (tensors[name].dtype, tensors[name].shape) == (tensor.dtype, tensor.shape)
        assert bits(tensors[name]) == bits(tensor)


def test_every_dtype_of_a_state_comes_back(tmp_path: Path) -> None:
    tensors = {name: torch.arange(3).to(dtype) for name, dtype in DTYPES.items()}
    save(tmp_path / "5.checkpoint", {}, tensors)
    loaded = load_checkpoint(tmp_path / "5.checkpoint")[1]
    assert {"int8", "int16", "complex64"} <= loaded.keys()
    assert [(each.dtype, bits(each)) for each in loaded.values()] == [(each.dtype, bits(each)) for each in tensors.values()]


def test_a_dtype_that_could_not_be_read_is_refused_when_it_is_saved(tmp_path: Path) -> None:
    with pytest.raises(RecordError, match="signs.*float8_e5m2fnuz"):
        save(tmp_path / "5.checkpoint", {}, {"signs": torch.zeros(3, dtype=torch.float8_e5m2fnuz)})
    assert not list(tmp_path.iterdir())


def test_damage_at_any_byte_and_a_cut_anywhere_are_seen(tmp_path: Path) -> None:
    path = tmp_path / "5.checkpoint"
    save(path, VALUES, TENSORS)
    whole = path.read_bytes()
    for place in range(len(whole)):
        path.write_bytes(whole[:place] + bytes([whole[place] ^ 0x10]) + whole[place + 1 :])
        with pytest.raises(RecordError):
            load_checkpoint(path)
        path.write_bytes(whole[:place])
        with pytest.raises(RecordError):
            load_checkpoint(path)
    path.write_bytes(whole + b"\0")
    with pytest.raises(RecordError):
        load_checkpoint(path)


@pytest.mark.parametrize("listed", [
    [["x", "float32", [2**61]]], [["x", "float32", [-1]]], [["x", "float32", [2**40, 2**40]]],
    [["x", "float32", [1.0]]], [["x", "float32", [True]]], [["x", "float32", 1]], [["x", "object", [1]]],
    [["x", ["float32"], [1]]], [["x", "float32", []]], [["x", "float32", [3]]],
    [["x", "float32", [0, 2**70]]],
    [["x"]], [7], 7, None, {},
])  # fmt: skip
def test_a_header_is_not_believed(listed: object, tmp_path: Path) -> None:
    header = json.dumps({"values": {}, "tensors": listed}).encode()
    with pytest.raises(RecordError, match="is no checkpoint"):
        load_checkpoint(crafted(tmp_path / "x", header, bytes(8)))


@pytest.mark.parametrize("header", [
    b"", b"[]", b"{}", b"7", b"\xff", b"[" * 100_000, b'{"values": 7, "tensors": []}',
])  # fmt: skip
@pytest.mark.parametrize("length", [None, 0, 2**63, 2**64 - 1])
def test_nor_is_its_length(header: bytes, length: int | None, tmp_path: Path) -> None:
    with pytest.raises(RecordError):
        load_checkpoint(crafted(tmp_path / "x", header, b"", length))


def test_a_write_that_fails_leaves_the_earlier_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "5.checkpoint"
    save(path, VALUES, TENSORS)

    def full(*_: object) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr("os.fsync", full)
    with pytest.raises(RecordError, match="No space left"):
        save(path, {}, {})
    assert load_checkpoint(path)[0] == VALUES and [each.name for each in tmp_path.iterdir()] == [path.name]
    with pytest.raises(RecordError):
        load_checkpoint(tmp_path / "missing")


def manager(folder: Path, said: list[str] | None = None) -> CheckpointManager:
    made = CheckpointManager(folder / "checkpoint", 2, (said if said is not None else []).append, "round")
    made.roles = frozenset({"serve", "work"})
    return made


def give(kept: CheckpointManager, role: str, step: int) -> None:
    due = kept.due(role, step)
    if due is not None:
        kept.give(role, due, {"of": role}, {"x": torch.full((2,), float(step))})


def test_a_checkpoint_waits_for_every_role_and_the_last_ones_stay(tmp_path: Path) -> None:
    kept = manager(tmp_path)
    give(kept, "serve", 2)
    assert kept.undamaged() == []
    for step in range(1, 12):
        give(kept, "serve", step)
        give(kept, "work", step)
    assert kept.undamaged() == [10, 8, 6] and len(kept.undamaged()) == KEPT
    assert kept.due("work", 13) == 12 and kept.due("work", 11) is None and kept.due("other", 12) is None


def test_resume_takes_the_newest_undamaged_one_and_forgets_later_ones(tmp_path: Path) -> None:
    said: list[str] = []
    kept = manager(tmp_path)
    for step in (2, 4, 6):
        give(kept, "serve", step)
        give(kept, "work", step)
    path = tmp_path / "checkpoint" / "6.checkpoint"
    path.write_bytes(path.read_bytes()[:-3])
    (tmp_path / "checkpoint" / "notes.checkpoint").write_text("not ours")
    again = manager(tmp_path, said)
    assert again.undamaged() == [4, 2] and len(said) == 1 and "of round 6:" in said[0] and "checksum" in said[0]
    again.resume(4)
    assert again.step == 4 and not path.exists()
    values, tensors = again.stored("work")
    assert values == {"of": "work"} and tensors["x"].read().tolist() == [4.0, 4.0]
    assert again.due("serve", 4) is None and again.due("serve", 6) == 6

    behind = manager(tmp_path, said)
    behind.resume(7)  # a process that was gone when the others kept step 7
    assert behind.step == 7 and behind.stored("work")[1]["x"].read().tolist() == [4.0, 4.0] and "of round 4" in said[-1]
    fresh = manager(tmp_path)
    fresh.resume(0)
    assert fresh.stored("serve") is None and fresh.undamaged() == []


def evaluate_and_keep(kept: CheckpointManager, perf: list[dict], steps: range, score: float = 0.1) -> None:
    for step in steps:
        perf.append({"round": step, "loss": score + 0.2})
        kept.give("serve", step, {"record": {"perf": list(perf), "wall": 1.5}}, {})


def serving(folder: Path, said: list[str] | None = None) -> CheckpointManager:
    kept = manager(folder, said)
    kept.roles = frozenset({"serve"})
    return kept


def test_each_evaluation_is_stored_once(tmp_path: Path) -> None:
    kept, perf, folder = serving(tmp_path), [], tmp_path / "checkpoint"
    evaluate_and_keep(kept, perf, range(1, 4))
    early = (folder / "3.checkpoint").stat().st_size
    evaluate_and_keep(kept, perf, range(4, 31))
    assert (folder / "30.checkpoint").stat().st_size < early + 10  # more digits
    assert [json.loads(line) for line in (folder / "evaluations.jsonl").read_text().splitlines()] == perf


def test_a_copy_of_the_folder_resumes_with_the_evaluations_up_to_its_step(tmp_path: Path) -> None:
    kept, perf = serving(tmp_path), []
    evaluate_and_keep(kept, perf, range(1, 3))
    perf[-1] = {"round": 2, "loss": float("inf")}  # evaluated again
    evaluate_and_keep(kept, perf, range(3, 6))
    shutil.copytree(tmp_path / "checkpoint", tmp_path / "copy" / "checkpoint")
    again = serving(tmp_path / "copy")
    record = again.resume(3)["serve"]["record"]
    assert record == {"perf": perf[:3], "wall": 1.5}
    evaluate_and_keep(again, record["perf"], range(4, 6), score=0.8)
    expected = [*perf[:3], {"round": 4, "loss": 1.0}, {"round": 5, "loss": 1.0}]
    assert serving(tmp_path / "copy").resume(5)["serve"]["record"]["perf"] == expected


def test_damaged_evaluations_spoil_only_the_checkpoints_that_need_them(tmp_path: Path) -> None:
    said: list[str] = []
    evaluate_and_keep(serving(tmp_path), [], range(1, 4))
    path = tmp_path / "checkpoint" / "evaluations.jsonl"
    path.write_text(path.read_text().replace('"round": 3', '"round": 7'))
    assert serving(tmp_path, said).undamaged() == [2, 1] and "evaluations.jsonl is damaged" in said[0]
    path.unlink()
    assert serving(tmp_path).undamaged() == []


def test_a_checkpoint_of_format_1_holds_its_evaluations(tmp_path: Path) -> None:
    old = [{"round": 0, "loss": 2.0}, {"round": 2, "loss": 1.0}]
    (tmp_path / "checkpoint").mkdir()
    header = json.dumps({"values": {"serve": {"record": {"perf": old}}}, "tensors": []}).encode()
    crafted(tmp_path / "checkpoint" / "2.checkpoint", header)
    kept = serving(tmp_path)
    perf = kept.resume(2)["serve"]["record"]["perf"]
    assert perf == old
    evaluate_and_keep(kept, perf, range(4, 5), score=0.3)
    assert serving(tmp_path).resume(4)["serve"]["record"]["perf"] == [*old, {"round": 4, "loss": 0.5}]
