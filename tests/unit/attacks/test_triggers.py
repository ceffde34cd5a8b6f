"""Triggers give the samples that the dataset would give for a painted image, or for a longer text."""

import json

import numpy as np
import pytest
import torch
from PIL import Image

from kuiper.attacks.backdoor import backdoor
from kuiper.attacks.triggers import word_trigger
from kuiper.data.datasets.image_folder import image_folder
from kuiper.data.datasets.leaf import leaf
from kuiper.errors import SpecError
from tests.pretrained.jobs import ROWS, builder, text_table


@pytest.mark.parametrize("storage", ["memory", "files"])
@pytest.mark.parametrize("normalize", [None, {"mean": [0.1, 0.5, 0.9], "std": [0.2, 0.3, 0.4]}])
def test_white_is_normalized_like_any_pixel(tmp_path, monkeypatch, storage, normalize):
    monkeypatch.setenv("KUIPER_CACHE", str(tmp_path / "cache"))
    pixels = np.random.default_rng(0).integers(0, 256, (8, 16, 16, 3), np.uint8)
    painted = pixels.copy()
    painted[:5, 1:3, 4:7] = painted[:5, 15, 0] = 255
    for part, images in (("train", pixels), ("test", painted)):
        for index, image in enumerate(images):
            (tmp_path / part / str(index // 4)).mkdir(parents=True, exist_ok=True)
            Image.fromarray(image).save(tmp_path / part / str(index // 4) / f"{index}.png")
    data = image_folder(0, str(tmp_path), size=16, normalize=normalize, storage=storage)
    clean, expected = (part.take(np.arange(8))[0] for part in (data.train, data.test))
    trigger = backdoor(data, np.array([0]), patches=[[1, 4, 2, 3], [15, 0, 1, 1]]).trigger
    assert torch.equal(trigger(clean, 5), expected)
    assert torch.equal(clean, data.train.take(np.arange(8))[0])


def texts_of_table(folder, texts, length):
    folder.mkdir()
    dataset = text_table(folder, length=length)
    (folder / "test.jsonl").write_text("\n".join(json.dumps({"text": text, "label": "red"}) for text in texts))
    dataset["table"]["test"] = str(folder / "test.jsonl")
    return builder(folder, dataset=dataset, model="bag_of_words").dataset()


def texts_of_tweets(folder, texts, length):
    for part, own in (("train", [row["text"] for row in ROWS]), ("test", texts)):
        (folder / part).mkdir(parents=True)
        samples = {"x": [["", "", "", "", text] for text in own], "y": [0] * len(own)}
        (folder / part / "all.json").write_text(json.dumps({"user_data": {"ann": samples}}))
    return leaf(0, str(folder), "sent140", length)


@pytest.mark.parametrize("load", [texts_of_table, texts_of_tweets])
@pytest.mark.parametrize("length", [4, 9])
def test_words_come_before_the_text(tmp_path, load, length):
    texts = [row["text"] for row in ROWS[:6]]
    data = load(tmp_path / "clean", texts, length)
    changed = load(tmp_path / "changed", [f"five two {text}" for text in texts[:4]] + texts[4:], length)
    clean, expected = (each.test.take(np.arange(6))[0] for each in (data, changed))
    assert torch.equal(word_trigger("five two", data)(clean, 4), expected)


def test_each_attacker_has_one_word_of_a_distributed_trigger(tmp_path):
    data = texts_of_table(tmp_path / "data", ["red", "five red", "two red", "five two red"], 6)
    clean, first, second, both = data.test.take(np.arange(4))[0].split(1)
    plan = backdoor(data, np.array([3, 5, 8]), words="five two", distributed=True)
    assert torch.equal(torch.cat([plan.triggers[node](clean, 1) for node in (3, 5, 8)]), torch.cat([first, second, first]))
    assert torch.equal(plan.trigger(clean, 1), both)


@pytest.mark.parametrize(("parameters", "message"), [
    ({"words": "five zebra"}, "vocabulary of the dataset does not have 'five zebra'"),
    ({"words": "one two three four"}, "leaves no room for a text in 4 tokens"),
    ({}, "attack.patches: needs images"),
])
def test_a_trigger_that_does_not_fit_the_texts_is_refused(tmp_path, parameters, message):
    with pytest.raises(SpecError, match=message):
        backdoor(texts_of_table(tmp_path / "data", ["red"], 4), np.array([0]), **parameters)
