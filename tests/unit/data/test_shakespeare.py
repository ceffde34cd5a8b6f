"""The Shakespeare dataset: its split by speaker, and its samples."""

from pathlib import Path

from kuiper.data.datasets.shakespeare import shakespeare, write_by_speaker

TEXT = "".join(f"First Citizen:\nline {n}\nand more\n\nROMEO:\nay {n}\n\n\n" for n in range(6)) + "Ghost:\nboo\n\nROMEO:\n\n"


def test_the_last_fifth_of_each_frequent_speaker_is_held_out(tmp_path: Path) -> None:
    write_by_speaker(TEXT, tmp_path / "shakespeare")
    written = {f"{path.parent.name}/{path.name}": path.read_text() for path in tmp_path.rglob("*.txt")}
    assert written.keys() == {f"{part}/{name}.txt" for part in ("train", "test") for name in ("first_citizen", "romeo")}
    assert written["train/romeo.txt"] == "ay 0\n\nay 1\n\nay 2\n\nay 3\n\nay 4\n"
    assert written["test/first_citizen.txt"] == "line 5\nand more\n"
    data = shakespeare(1, str(tmp_path), length=4)
    assert set(data.train_clients.tolist()) == {0, 1}
    assert data.train_x[0, 1:].tolist() == data.train_y[0, :-1].tolist()
