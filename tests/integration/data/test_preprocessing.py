"""A saved model comes with its preprocessing, which predictions and `init_from` use."""

import json
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
import torch

import kuiper
from kuiper.analysis.saved_model import load, load_preprocessing
from kuiper.errors import NewerFormat, RecordError, SpecError
from tests.pretrained.frames import expected_inputs, random_frames
from tests.pretrained.jobs import JOB, ROWS, builder, image_folder, text_table, write_spec
from tests.support.jobs import events
from tests.support.simulating import simulate

FAST = {"optimizer": {"adam": {"lr": 0.2}}, "steps": 30}


def files(folder: Path, train: pd.DataFrame, test: pd.DataFrame, **options: Any) -> dict[str, Any]:
    folder.mkdir(exist_ok=True)
    train.to_parquet(folder / "train.parquet")
    test.to_parquet(folder / "test.parquet")
    return {"table": {"train": "train.parquet", "test": "test.parquet", "root": str(folder), **options}}


def saved(run_dir: Path) -> dict[str, Any]:
    return json.loads((run_dir / "ps" / "preprocessing.json").read_text())


@pytest.mark.parametrize("seed", [1, 2, 3, 4, 6, 7])
def test_raw_rows_and_a_continued_job_get_the_inputs_of_the_first_training_set(tmp_path, seed) -> None:
    train, test, options = random_frames(seed)
    run_dir = simulate(spec=write_spec(tmp_path, model="softmax", dataset=files(tmp_path, train, test, **options)))
    expected, prepare = expected_inputs(train, test, options), load_preprocessing(run_dir)
    raw = test.drop(columns="label")
    raw.to_csv(tmp_path / "raw.csv")
    for rows in (raw, raw.to_dict("records"), tmp_path / "raw.csv"):
        np.testing.assert_allclose(prepare(rows), expected, atol=1e-5)
    rare = test[test["label"] == max(test["label"])]  # one class, another column order and other statistics
    data = builder(tmp_path, model="softmax", dataset=files(tmp_path / "new", rare, test), init_from=str(run_dir)).dataset()
    np.testing.assert_allclose(data.test_x, expected, atol=1e-5)
    assert list(data.names) == prepare.classes
    assert data.test_y.tolist() == [sorted(train["label"].unique()).index(one) for one in test["label"]]


def test_a_submitted_job_continues_a_text_model_on_other_texts(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    first = simulate(spec=write_spec(tmp_path, model="bag_of_words", dataset=text_table(tmp_path), **FAST))
    rows = pd.DataFrame(ROWS)
    other = rows[rows["label"] != "blue"].assign(text=lambda frame: frame["text"] + " new words")
    conf = JOB | {"model": "bag_of_words", "init_from": str(first), "steps": 1,
                  "dataset": files(tmp_path / "new", other, rows, text="text", length=12)}
    runs = kuiper.simulate({"job_name": "more", "log_path": str(tmp_path / "logs"), "job_conf": conf})
    assert runs[0].values[0] == events(first, "evaluation")[-1]["top_1"] == 100
    prepare = runs.preprocessing()
    outputs = runs.model()(prepare({"text": ["Red one", "BLUE one two", "green one"]}))
    assert [prepare.classes[at] for at in outputs.argmax(1)] == ["red", "blue", "green"]


def test_continuing_on_the_same_table_is_bitwise_identical_and_conflicts_are_refused(tmp_path, caplog) -> None:
    rows = pd.DataFrame({"age": np.arange(30, 70) / 7, "x": np.arange(40) % 3, "label": ["young"] * 20 + ["old"] * 20})
    job = {"model": "softmax", "dataset": files(tmp_path, rows, rows)}
    run_dir = simulate(spec=write_spec(tmp_path, **job, **FAST))
    assert saved(run_dir)["features"] == ["age", "x"]
    np.testing.assert_allclose([saved(run_dir)[key] for key in ("mean", "std")],
                               [rows[["age", "x"]].mean(), rows[["age", "x"]].std(ddof=0)])
    right = load(run_dir)(load_preprocessing(run_dir)(rows)).argmax(1).numpy() == (rows["label"] == "young")
    assert 100 * right.mean() == pytest.approx(events(run_dir, "evaluation")[-1]["top_1"]) and right.mean() > 0.8

    def continued(*overrides: str) -> Any:
        return builder(tmp_path, *overrides, **job, init_from=str(run_dir)).dataset()

    assert torch.equal(continued("dataset.features=[x,age]").train_x, builder(tmp_path, **job).dataset().train_x)
    for override, message in [("dataset.features=[age]", "trained on the features"), ("dataset.categorical=[x]", "trained on"),
                              ("dataset.classes=[young,old]", "orders them differently")]:
        with pytest.raises(SpecError, match=f"init_from: .*{message}"):
            continued(override)
    assert "differs" not in caplog.text
    assert continued("dataset.classes=[young,old,new]").classes == 3 and "training set in its classes" in caplog.text
    file = run_dir / "ps" / "preprocessing.json"
    for content, error in (('{"format": 2}', NewerFormat), ('{"mean": [1]}', SpecError), ("[", SpecError)):
        file.write_text(content)
        with pytest.raises(error, match="preprocessing.json"):
            continued()
    file.unlink()  # as in a run of release 0.3.0
    assert continued().shape == (2,) and "no preprocessing was saved" in caplog.text
    with pytest.raises(RecordError, match="has no preprocessing.json"):
        load_preprocessing(run_dir)


def test_arrays_keep_their_scaling(tmp_path) -> None:
    x, y = np.random.default_rng(0).normal(5, 3, (20, 2)), np.arange(20) % 2
    np.savez(tmp_path / "a.npz", x_train=x, y_train=y, x_test=x, y_test=y)
    np.savez(tmp_path / "b.npz", x_train=x + 1, y_train=y, x_test=x, y_test=y)
    run_dir = simulate(spec=write_spec(tmp_path, model="softmax", dataset={"npz": {"path": str(tmp_path / "a.npz")}}))
    data = builder(tmp_path, model="softmax", dataset={"npz": {"path": str(tmp_path / "b.npz")}}, init_from=str(run_dir)).dataset()
    np.testing.assert_allclose(data.test_x, (x - x.mean(0)) / x.std(0), atol=1e-6)


def test_images_keep_their_scaling(tmp_path) -> None:
    image_folder(tmp_path)
    job = {"model": "softmax", "dataset": {"image_folder": {"root": str(tmp_path), "size": 4}}}
    run_dir, before = simulate(spec=write_spec(tmp_path, **job)), builder(tmp_path, **job).dataset().test_x
    pixels = 255 * builder(tmp_path, "dataset.normalize={mean: 0, std: 1}", **job).dataset().train_x
    np.testing.assert_allclose(saved(run_dir)["mean"], pixels.mean((0, 2, 3)), rtol=1e-5)
    next(tmp_path.glob("train/red/*")).unlink()
    torch.testing.assert_close(builder(tmp_path, **job, init_from=str(run_dir)).dataset().test_x, before)


@pytest.mark.parametrize("storage", ["memory", "mmap"])
def test_user_texts_keep_their_vocabulary(tmp_path, monkeypatch, storage) -> None:
    monkeypatch.setenv("KUIPER_CACHE", str(tmp_path / "cache"))
    for name, text in {"a/train": "a a a b b c " * 3, "a/test": "a b c", "b/train": "c c c d b a " * 3, "b/test": "a b c d"}.items():
        (tmp_path / name).mkdir(parents=True)
        (tmp_path / name / "user").write_text(text)
    first, second = ({"model": "bigram", "dataset": {"user_texts": {
        "root": str(tmp_path / name), "predict": "next", "length": 4, "storage": storage}}} for name in "ab")
    run_dir = simulate(spec=write_spec(tmp_path, **first))
    own, continued = (builder(tmp_path, **second, init_from=one).dataset() for one in (None, str(run_dir)))
    assert [data.test.take(np.arange(1))[0].tolist() for data in (own, continued)] == [[[4, 5, 3, 6]], [[3, 4, 5, 1]]]
