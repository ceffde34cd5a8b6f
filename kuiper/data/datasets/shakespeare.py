"""Tiny Shakespeare (Karpathy 2015, char-rnn), regrouped into one text per speaker. The plays are public domain."""

import re
from collections import defaultdict
from pathlib import Path

from kuiper.data.dataset import Dataset
from kuiper.data.datasets.user_texts import user_texts
from kuiper.files.user_paths import data_folder
from kuiper.models.pretrained.preprocessor import Preprocessor

URL = (
    "https://raw.githubusercontent.com/karpathy/char-rnn/6f9487a6fe5b420b7ca9afb0d7c078e37c1d1b4e/data/tinyshakespeare"
)
MD5 = "6fb458f1232090904fb40fe944165e91"
SOME_FILES = ("train/romeo.txt", "test/romeo.txt")


def shakespeare(
    seed: int,
    root: str | None = None,
    length: int = 64,
    words: int = 10_000,
    *,
    preprocessor: Preprocessor | None = None,
) -> Dataset:
    """Next-token prediction on the files in `root/shakespeare`; see `user_texts`. Each speaker is a client."""
    return user_texts(
        seed, str(data_folder(root) / "shakespeare"), "next", length=length, words=words, preprocessor=preprocessor
    )


def write_by_speaker(text: str, folder: Path) -> None:
    """Write the speeches of each speaker who has at least five: the last fifth to test/, and the others to train/."""
    speeches = defaultdict(list)
    for paragraph in re.split(r"\n{2,}", text.strip()):
        name, _, speech = paragraph.partition("\n")
        if name.endswith(":") and speech:
            speeches[re.sub(r"\W+", "_", name[:-1].lower())].append(speech)
    for part in ("train", "test"):
        (folder / part).mkdir(parents=True)
    for name, all_of_them in speeches.items():
        if held_out := len(all_of_them) // 5:
            for part, some in (("train", all_of_them[:-held_out]), ("test", all_of_them[-held_out:])):
                (folder / part / f"{name}.txt").write_text("\n\n".join(some) + "\n", "ascii")
