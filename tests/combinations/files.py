"""Small files for the choices that read some: datasets in their published layouts, traces and a graph."""

import io
import json
import wave
from pathlib import Path

import numpy as np
from PIL import Image

from tests.combinations.own import CLIENTS

SIZES = {"train": 96, "test": 32}
SHIPPED = {"digits": 1765, "iris": 120}
"""The training samples of the datasets that come with scikit-learn."""
WORKERS, CLASSES = CLIENTS, 3
MOST_WORKERS = 15


def write_files(root: Path) -> None:
    """Write every file that `features.py` names below a folder. Sample i has client i % 6 and class i // 6 % 3."""
    rng = np.random.default_rng(0)

    def path(name):
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        return root / name

    def lines(name, *rows):
        path(name).write_text("".join(f"{row}\n" for row in rows))

    def images(count, side):
        pixels = rng.integers(0, 160, (count, side, side), np.uint8)
        for index in range(count):
            pixels[index, index // CLIENTS % CLASSES :: CLASSES] += 90
        return pixels

    def words(index, count):
        return " ".join(f"w{word}" for word in rng.integers(0, 5, count) + 2 * (index // CLIENTS % CLASSES))

    arrays, cifar = {"npz": {}, "npz_regression": {}, "npz_tags": {}}, {}
    for part, count in SIZES.items():
        every = range(count)
        y, x = np.arange(count) // CLIENTS % CLASSES, images(count, 16)
        for name, targets in zip(arrays, (y, x[:, :2].mean(2) / 100, np.eye(CLASSES)[y])):
            arrays[name] |= {f"x_{part}": x, f"y_{part}": targets}
        for i in every:
            Image.fromarray(x[i]).save(path(f"images/{part}/{y[i]}/{i}.png"))
            with wave.open(str(path(f"speech/{part}/word{y[i]}_speaker{i % CLIENTS}_nohash_{i}.wav")), "wb") as clip:
                clip.setparams((1, 2, 16_000, 0, "NONE", ""))
                clip.writeframes((9000 * np.sin(np.arange(16_000) * (y[i] + 1) / 9) + rng.normal(0, 900, 16_000)).astype("<i2").tobytes())
        lines(f"images/client_data_mapping/{part}.csv", "client_id,sample_path,label_name,label_id",
              *(f"{i % CLIENTS},{part}/{y[i]}/{i}.png,class{y[i]},{y[i]}" for i in every))
        digits = images(count, 28)
        for name in ("MNIST", "FashionMNIST"):
            for kind, values in (("images-idx3", x), ("labels-idx1", y.astype(np.uint8))):
                header = bytes([0, 0, 8, values.ndim]) + np.array(values.shape, ">i4").tobytes()
                path(f"{name}/raw/{part.replace('test', 't10k')}-{kind}-ubyte").write_bytes(header + values.tobytes())
        jpegs = [_jpeg(image) for image in images(count, 32)]
        cifar |= {f"{part}_jpeg": np.frombuffer(b"".join(jpegs), np.uint8), f"{part}_label": y,
                  f"{part}_offset": np.cumsum([0, *map(len, jpegs)])}
        users = {f"user{c}": {"x": (digits[c::CLIENTS].reshape(-1, 784) / 256).tolist(), "y": y[c::CLIENTS].tolist()} for c in range(CLIENTS)}
        path(f"leaf/{part}/all.json").write_text(json.dumps({"user_data": users}))
        lines(f"{part}.csv", "a,b,text,client,classification,binary,regression,tagging",
              *(f"{rng.normal(y[i]):.3f},{rng.normal():.3f},{words(i, 6)},c{i % CLIENTS},{y[i]},{y[i] % 2},{y[i] / 2},{y[i] % 2}" for i in every))
        for client in range(CLIENTS):
            lines(f"shakespeare/{part}/{client}.txt", words(client, count // CLIENTS * 8 - 3))
        _write_posts(path(f"stackoverflow_{part}.h5"), [(f"tag{y[i]}", words(i, 5), words(i, 1)) for i in every])
    for name, content in arrays.items():
        np.savez(path(f"{name}.npz"), **content)
    np.savez(path("CIFAR10/cifar10_jpeg.npz"), **cifar)
    lines("devices.csv", "computation,communication", *(f"{300 if i == 4 else 1 + i % 4},{10**6 + 10**5 * i}" for i in range(CLIENTS)))
    lines("availability.csv", "client,active,inactive,finish_time", *(f"{i},{0.03 * (i == 2)},900,1000" for i in range(CLIENTS)))
    # A map names the samples in their dataset's order, because a copy without names is matched by row.
    named = {"speech": "speech/train/*", "images": "images/train/*/*"}
    samples = {name: [file.name for file in sorted(root.glob(pattern))] for name, pattern in named.items()}
    samples |= {count: range(count) for count in (SIZES["train"], *SHIPPED.values())}
    for nodes in range(WORKERS - 1, MOST_WORKERS + 1):
        for name, ids in samples.items():
            lines(f"clients_{name}_{nodes}.csv", "client_id,sample_path", *(f"{i // 2 % nodes},{each}" for i, each in enumerate(ids)))
        lines(f"graph_{nodes}.txt", *(f"{node} {(node + hop) % nodes}" for node in range(nodes) for hop in (1, 2)))
    path("initial.safetensors").touch()  # for `check`; each run gets weights that fit its model


def _jpeg(pixels):
    Image.fromarray(pixels).convert("RGB").save(buffer := io.BytesIO(), "JPEG")
    return buffer.getvalue()


def _write_posts(path, posts):
    import h5py

    with h5py.File(path, "w") as file:
        for client in range(CLIENTS):
            for name, column in zip(("tags", "tokens", "title"), zip(*posts[client::CLIENTS])):
                file[f"examples/{client}/{name}"] = [text.encode() for text in column]
