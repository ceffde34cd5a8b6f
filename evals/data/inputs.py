"""Generate the inputs of the memory benchmark. Existing ones are kept."""

import os
from pathlib import Path

import numpy as np
from PIL import Image

PICTURES, CLASSES, TEST_FILES = 500, 10, 100
FOLDER_SIZES = (1_000, 10_000, 100_000)
ROWS, CLIENTS, TAGS = 1_300_000, 14_477, 596
NORMALIZE = {"mean": [0.485, 0.456, 0.406], "std": [0.229, 0.224, 0.225]}


def prepare(folder: Path) -> None:
    """Write image folders of hard links to 500 JPEGs of 320 x 240 pixels, and a listing of OpenImage's size."""
    if (folder / "complete").exists():
        return
    rng, listed = np.random.default_rng(0), folder / "listed"
    for part in ("train", "test", "client_data_mapping"):
        (listed / part).mkdir(parents=True)
    names = [f"train/{number:016x}__picture.jpg" for number in range(PICTURES)]
    for name in names:
        smooth = Image.fromarray(rng.integers(0, 226, (12, 16, 3), np.uint8)).resize((320, 240), Image.BILINEAR)
        Image.fromarray(smooth + rng.integers(0, 30, (240, 320, 1), np.uint8)).save(listed / name, quality=85)
    for size in FOLDER_SIZES:
        for part, count in (("train", size), ("test", TEST_FILES)):
            for number in range(count):
                link = folder / str(size) / part / f"class{number % CLASSES}" / f"{number}.jpg"
                if number < CLASSES:
                    link.parent.mkdir(parents=True)
                os.link(listed / names[number % PICTURES], link)
    shares = rng.lognormal(0, 1, CLIENTS)
    clients = np.repeat(np.arange(CLIENTS), 1 + rng.multinomial(ROWS - CLIENTS, shares / shares.sum()))
    for part, owners in (("train", clients), ("test", clients[::1000])):
        with (listed / "client_data_mapping" / f"{part}.csv").open("w") as file:
            file.write("client_id,sample_path,label_name,label_id\n")
            file.writelines(
                f"{client},{names[row % PICTURES]},tag{row % TAGS},{row % TAGS}\n" for row, client in enumerate(owners)
            )
    (folder / "complete").touch()
