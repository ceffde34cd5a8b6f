"""`python -m kuiper.data.make LAYOUT FOLDER`: small data sets in the layouts that kuiper reads, each with a job.

They show what files of one's own must look like. Their classes are easy to tell apart: the job learns in seconds.
"""

import argparse
import csv
import importlib
import json
import pickle
import sys
import wave
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import yaml
from PIL import Image

from kuiper import random
from kuiper.data.datasets.leaf import LETTERS
from kuiper.data.datasets.speech import RATE
from kuiper.errors import KuiperError, SpecError, UsageError

CLIENTS = 6
_SAMPLES = {"train": 20, "test": 5}  # of each client
_WORDS = {
    "food": ("bread", "butter", "salt", "oven", "soup", "pan", "taste", "dinner"),
    "music": ("song", "chord", "piano", "tune", "band", "drum", "concert", "voice"),
    "code": ("python", "error", "class", "loop", "type", "import", "test", "list"),
}
_COLOURS = {"apple": (200, 40, 40), "leaf": (40, 180, 60), "sea": (40, 60, 200)}
_LEAF_MODELS = {
    "femnist": "simple_cnn",
    "shakespeare": {"lstm": {"width": 64, "layers": 1}},
    "sent140": "bag_of_words",
    "synthetic": "softmax",
}
Draws = np.random.Generator
Job = dict[str, Any]
"""Keys of job_conf that train on a layout."""


def openimage(folder: Path, draws: Draws) -> Job:
    """Write ID__TAG.jpg below train and test, classTags, and clients.pickle, {ID: client}."""
    clients = {}
    for part, client, number in _each():
        tag = str(draws.choice(list(_COLOURS)))
        identity = f"{part[:2]}{client:02}{number:04}"
        _picture(_COLOURS[tag], draws, 40).save(_file(folder / part / f"{identity}__{tag}.jpg"))
        clients[identity] = client
    (folder / "classTags").write_text("\n".join(_COLOURS) + "\n")
    (folder / "clients.pickle").write_bytes(pickle.dumps(clients, protocol=2))
    return {
        "dataset": {"openimage": {"root": str(folder), "size": 32}},
        "partition": {"client_map": {"path": str(folder / "clients.pickle")}},
        "model": "simple_cnn",
    }


def femnist(folder: Path, draws: Draws) -> Job:
    """Write images below train and test, and client_data_mapping/{train,test}.csv that list them."""
    rows: dict[str, list[list[Any]]] = {"train": [], "test": []}
    for part, client, number in _each():
        label = int(draws.integers(3))
        name = f"{part}/writer_{client}_{number}.png"
        _picture((40 + 80 * label,) * 3, draws, 28).convert("L").save(_file(folder / name))
        rows[part].append([f"writer_{client}", name, "abc"[label], label])
    for part, listed in rows.items():
        with _file(folder / "client_data_mapping" / f"{part}.csv").open("w", newline="") as stream:
            csv.writer(stream).writerows([["client_id", "sample_path", "label_name", "label_id"], *listed])
    return {"dataset": {"femnist": {"root": str(folder)}}, "partition": "natural", "model": "simple_cnn"}


def google_speech(folder: Path, draws: Draws) -> Job:
    """Write WORD_SPEAKER_nohash_K.wav below train and test: one second at 16 kHz, 16 bits."""
    pitches = {"yes": 300, "no": 900, "stop": 2700}
    time = np.arange(RATE) / RATE
    for part, client, number in _each():
        word = str(draws.choice(list(pitches)))
        tone = np.sin(2 * np.pi * pitches[word] * draws.uniform(0.9, 1.1) * time) * (time < draws.uniform(0.4, 1))
        samples = 8000 * tone + draws.normal(0, 200, RATE)
        with wave.open(str(_file(folder / part / f"{word}_speaker{client}_nohash_{number}.wav")), "wb") as stream:
            stream.setparams((1, 2, RATE, RATE, "NONE", "not compressed"))
            stream.writeframes(samples.astype("<i2").tobytes())
    return {
        "dataset": {"google_speech": {"root": str(folder)}},
        "partition": "natural",
        "model": "simple_cnn",
    }


def user_texts(folder: Path, draws: Draws) -> Job:
    """Write one text file for each user below train and test."""
    for part, client, _ in _each(once=True):
        text = " ".join(_sentence(list(_WORDS)[client % 3], draws) for _ in range(_SAMPLES[part]))
        _file(folder / part / f"user_{client}.txt").write_text(text)
    return {
        "dataset": {"user_texts": {"root": str(folder), "predict": "next", "length": 16}},
        "partition": "natural",
        "model": {"transformer": {"width": 32, "layers": 1, "heads": 2}},
    }


def stackoverflow_tags(folder: Path, draws: Draws) -> Job:
    """Write stackoverflow_{train,test}.h5 with examples/CLIENT/{tags,tokens,title}."""
    try:
        library = importlib.import_module("h5py")
    except ImportError as error:
        raise SpecError("this layout is HDF5, and the library h5py is not installed", "pip install h5py") from error
    for part in _SAMPLES:
        with library.File(_file(folder / f"stackoverflow_{part}.h5"), "w") as content:
            for client in range(CLIENTS):
                tags = [str(draws.choice(list(_WORDS))) for _ in range(_SAMPLES[part])]
                columns = {
                    "tags": [f"{tag}|{'long' if len(tag) > 4 else 'short'}" for tag in tags],
                    "tokens": [_sentence(tag, draws) for tag in tags],
                    "title": [_sentence(tag, draws) for tag in tags],
                }
                for name, texts in columns.items():
                    content[f"examples/user_{client}/{name}"] = [text.encode() for text in texts]
    return {"dataset": {"stackoverflow_tags": {"root": str(folder)}}, "partition": "natural", "model": "bag_of_words"}


def leaf(name: str) -> Callable[[Path, Draws], Job]:
    """Return the function that writes LEAF's JSON files of one of its data sets."""

    def write(folder: Path, draws: Draws) -> Job:
        for part, samples in _SAMPLES.items():
            users = {f"user_{client}": [_leaf_sample(name, draws) for _ in range(samples)] for client in range(CLIENTS)}
            content = {
                "users": list(users),
                "num_samples": [samples] * CLIENTS,
                "user_data": {
                    user: {"x": [x for x, _ in each], "y": [y for _, y in each]} for user, each in users.items()
                },
            }
            _file(folder / part / "all_data.json").write_text(json.dumps(content))
        dataset = {"leaf": {"root": str(folder), "name": name}}
        return {"dataset": dataset, "partition": "natural", "model": _LEAF_MODELS[name]}

    return write


def _leaf_sample(name: str, draws: Draws) -> tuple[Any, Any]:
    """Return x and y as LEAF writes them."""
    label = int(draws.integers(2))
    if name == "femnist":
        return np.clip(draws.normal(0.2 + 0.6 * label, 0.1, 784), 0, 1).round(3).tolist(), label
    if name == "synthetic":
        return draws.normal(2 * label - 1, 1, 60).round(3).tolist(), label
    if name == "sent140":
        return ["1", "Mon Apr 06", "NO_QUERY", "user", _sentence(list(_WORDS)[label], draws)], label
    start = int(draws.integers(27, 32))
    return LETTERS[start : start + 19] * 2, LETTERS[start]


LAYOUTS: dict[str, Callable[[Path, Draws], Job]] = {
    "openimage": openimage,
    "femnist": femnist,
    "google_speech": google_speech,
    "user_texts": user_texts,
    "stackoverflow_tags": stackoverflow_tags,
    **{f"leaf_{name}": leaf(name) for name in ("femnist", "shakespeare", "sent140", "synthetic")},
}


def make(layout: str, folder: Path) -> Path:
    """Write a small data set, and a job that trains on it.

    Args:
        layout: a name of `LAYOUTS`.
        folder: to write to; made where it is not there.

    Returns:
        the path of the job's spec, `conf.yml` in that folder.

    Raises:
        UsageError: the folder has files already.
        SpecError: the layout needs a library that is not installed.
    """
    folder = folder.absolute()
    if folder.exists() and any(folder.iterdir()):
        raise UsageError(f"{folder} has files already", "name a new folder")
    folder.mkdir(parents=True, exist_ok=True)
    job = LAYOUTS[layout](folder, random.numpy_generator(1, layout))
    job |= {
        "algorithm": {"fedavg": {"clients_per_round": 3, "local_steps": 5}},
        "num_workers": CLIENTS,
        "rounds": 20,
        "batch_size": 10,
    }
    job |= {"optimizer": {"adam": {"lr": 0.01}}, "eval_interval": 5}
    spec = {"job_name": layout.replace("_", "-"), "mode": "simulate", "job_conf": job}
    (folder / "conf.yml").write_text(yaml.safe_dump(spec, sort_keys=False))
    return folder / "conf.yml"


def _each(once: bool = False) -> Iterator[tuple[str, int, int]]:
    """Iterate over sets, clients and the numbers of their samples."""
    for part, samples in _SAMPLES.items():
        for client in range(CLIENTS):
            for number in range(1 if once else samples):
                yield part, client, number


def _file(path: Path) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    return path


def _picture(colour: Sequence[int], draws: Draws, size: int) -> Image.Image:
    pixels = np.asarray(colour) + draws.normal(0, 20, (size, size, 3))
    return Image.fromarray(pixels.clip(0, 255).astype(np.uint8))


def _sentence(topic: str, draws: Draws) -> str:
    """Return words of a topic in an order that can be learnt: each is followed by one of two."""
    words = _WORDS[topic]
    steps = np.cumsum(draws.integers(1, 3, 8)) + draws.integers(len(words))
    return " ".join(words[step % len(words)] for step in steps) + " ."


def main(arguments: Sequence[str] | None = None) -> int:
    """Write a layout, and say how to train on it."""
    parser = argparse.ArgumentParser(prog="python -m kuiper.data.make", description=__doc__)
    parser.add_argument("layout", choices=LAYOUTS)
    parser.add_argument("folder", type=Path)
    asked = parser.parse_args(arguments)
    try:
        spec = make(asked.layout, asked.folder)
    except KuiperError as error:
        print(error, file=sys.stderr)
        return error.exit_code
    print(f"train on it with: kuiper submit {spec}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
