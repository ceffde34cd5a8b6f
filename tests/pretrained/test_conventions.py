"""A job follows the checkpoint's class order, padding side and end-of-text token."""

import json
import logging
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import tokenizers
import torch
from torch.nn.functional import cross_entropy

from kuiper.attacks.triggers import word_trigger
from kuiper.errors import SpecError
from tests.pretrained.jobs import CLASSES, ROWS, builder, image_folder, text_table, write_spec
from tests.support.jobs import events
from tests.support.simulating import simulate

HEAD = ["RED", "BLUE", "GREEN"]
TEXTS, LABELS = [row["text"] for row in ROWS], [row["label"] for row in ROWS]
LETTERS = ["<eos>", "<bos>", *"abcdefghijklmnopqrstuvwxyz ", "\n"]
OWN_DATA = """
def texts(rows, labels, preprocessor):
    samples = [{**preprocessor.tokenizer(row), "labels": label} for row, label in zip(rows, labels)]
    return samples, samples
"""


def classifier(hf: Any, models: Path, folder: Path, kind: str, names: list[str] = HEAD) -> dict[str, Any]:
    """Save a random text classifier with named classes. The tokenizers of xlnet and gpt2 pad on the left."""
    torch.manual_seed(0)
    tokenizer = hf.AutoTokenizer.from_pretrained(models / "bert", padding_side="right" if kind == "bert" else "left")
    if kind == "xlnet":
        config = hf.XLNetConfig(vocab_size=len(tokenizer), d_model=16, n_layer=1, n_head=2, d_inner=16, initializer_range=0.3)
    else:
        config = hf.AutoConfig.from_pretrained(models / kind, dtype="float32")
    config.id2label = dict(enumerate(names))
    hf.AutoModelForSequenceClassification.from_config(config).save_pretrained(folder / kind)
    tokenizer.save_pretrained(folder / kind)
    return {"name": str(folder / kind)}


def loss_alone(hf: Any, name: str) -> Any:
    """Return the loss that transformers gives the checkpoint, one text at a time and with its own class numbers."""
    model, tokenizer = hf.AutoModelForSequenceClassification.from_pretrained(name), hf.AutoTokenizer.from_pretrained(name)
    logits = torch.cat([model(**tokenizer(text, return_tensors="pt")).logits for text in TEXTS])
    return pytest.approx(cross_entropy(logits, torch.tensor([HEAD.index(one.upper()) for one in LABELS])).item(), rel=1e-5)


@pytest.mark.parametrize("source", ["table", "class_label", "own"])
@pytest.mark.parametrize("kind", ["bert", "xlnet", "gpt2"])
def test_a_job_starts_at_the_loss_of_the_checkpoint(hf, models, tmp_path, monkeypatch, caplog, kind, source) -> None:
    model, dataset = classifier(hf, models, tmp_path, kind), text_table(tmp_path)
    if source == "class_label":
        import datasets

        rows = datasets.Dataset.from_list(ROWS).class_encode_column("label")
        datasets.DatasetDict(train=rows, test=rows).save_to_disk(tmp_path / "saved")
        dataset = {"huggingface": {"name": str(tmp_path / "saved"), "text": "text", "length": 12}}
    elif source == "own":
        (tmp_path / "own_padded_texts.py").write_text(OWN_DATA)
        monkeypatch.syspath_prepend(tmp_path)
        dataset = {"_target_": "own_padded_texts.texts", "rows": TEXTS, "labels": [HEAD.index(one.upper()) for one in LABELS]}
    run_dir = simulate(spec=write_spec(tmp_path, model={"pretrained": model}, dataset=dataset, steps=1, allow=["own_padded_texts"]))
    assert events(run_dir, "evaluation")[0]["loss"] == loss_alone(hf, model["name"])
    assert "keeps its head" not in caplog.text
    saved = hf.AutoTokenizer.from_pretrained(run_dir / "ps" / "pretrained")
    assert saved.padding_side == hf.AutoTokenizer.from_pretrained(model["name"]).padding_side


@pytest.mark.parametrize("head, options, classes, order, warning", [
    (HEAD, {"pooling": "mean"}, [], CLASSES, None),
    (HEAD, {"weights": False}, [], CLASSES, None),
    ([*HEAD, "PINK"], {}, [], CLASSES, None),
    (["LABEL_0", "LABEL_1", "LABEL_2"], {}, [], CLASSES, None),
    (HEAD, {}, CLASSES, CLASSES, "the order ['red', 'blue', 'green']"),
    (["rot", "blau", "grün"], {}, [], CLASSES, "['rot', 'blau', 'grün'] stand for the dataset's ['blue', 'green', 'red']"),
    (["rot", "blau", "grün"], {}, ["red", "blue", "green"], ["red", "blue", "green"], None),
])
def test_an_order_that_is_not_the_heads(hf, models, tmp_path, caplog, head, options, classes, order, warning) -> None:
    model = classifier(hf, models, tmp_path, "bert", head) | options
    with caplog.at_level(logging.WARNING):
        data = builder(tmp_path, model={"pretrained": model}, dataset=text_table(tmp_path, classes=classes)).samples()
    assert list(data.names) == order
    assert warning in caplog.text if warning else "keeps its head" not in caplog.text


def test_image_folders_in_another_order_are_warned_of(hf, models, tmp_path, caplog) -> None:
    config = hf.AutoConfig.from_pretrained(models / "vit", num_labels=3, id2label=dict(enumerate(HEAD)))
    hf.ViTForImageClassification(config).save_pretrained(tmp_path / "vit")
    hf.AutoImageProcessor.from_pretrained(models / "vit").save_pretrained(tmp_path / "vit")
    image_folder(tmp_path / "images")
    dataset = {"image_folder": {"root": str(tmp_path / "images")}}
    builder(tmp_path, model={"pretrained": {"name": str(tmp_path / "vit")}}, dataset=dataset).samples()
    assert "the order ['red', 'blue', 'green']" in caplog.text


def test_a_word_trigger_keeps_padding_on_the_left(hf, models, tmp_path) -> None:
    model = {"pretrained": classifier(hf, models, tmp_path, "xlnet")}
    data = builder(tmp_path, model=model, dataset=text_table(tmp_path)).samples()
    texts = ["red one two", "blue", "green one"]
    expected = hf.AutoTokenizer.from_pretrained(tmp_path / "xlnet")(["five red one two", "five blue", "green one"], padding=True)
    triggered = word_trigger("five", data)(data.encode(texts), 2)
    assert {key: value.tolist() for key, value in triggered.items()} == dict(expected)


def test_xlnet_is_no_causal_model(hf, models, tmp_path) -> None:
    model = {"pretrained": classifier(hf, models, tmp_path, "xlnet")}
    with pytest.raises(SpecError, match="not a language model that kuiper can train"):
        simulate(spec=write_spec(tmp_path, model=model, dataset=text_table(tmp_path), task="language"))


def spelling(hf: Any, folder: Path, letters: list[str], template: str | None = None) -> dict[str, Any]:
    """Save a causal model's configuration, with a tokenizer of single letters that pads on the left."""
    backend = tokenizers.Tokenizer(tokenizers.models.BPE({letter: at for at, letter in enumerate(letters)}, []))
    if template:
        special = [("<eos>", 0), ("<bos>", 1)]
        backend.post_processor = tokenizers.processors.TemplateProcessing(template, f"{template} {template.replace('$A', '$B')}", special)
    hf.PreTrainedTokenizerFast(tokenizer_object=backend, eos_token="<eos>", padding_side="left").save_pretrained(folder / "lm")
    hf.LlamaConfig(vocab_size=len(letters)).save_pretrained(folder / "lm")
    return {"pretrained": {"name": str(folder / "lm")}}


def spelled(data: Any) -> list[str]:
    """Return each sample as its first input token followed by its targets."""
    inputs, targets = data.train.take(np.arange(len(data.train)))
    rows = torch.cat([inputs["input_ids"][:, :1], targets], 1).tolist()
    return ["".join(LETTERS[token] for token in row if token != -100) for row in rows]


@pytest.mark.parametrize("letters, template, options, expected", [
    (LETTERS, None, {}, ["a pet<eos>", "hi<eos>"]),
    (LETTERS, None, {"length": 4}, ["a pe", "hi<eos>"]),
    (LETTERS, None, {"text_pair": "answer"}, ["a pet\ncat<eos>", "hi\nho<eos>"]),
    (LETTERS[:-1], None, {"text_pair": "answer"}, ["a pet cat<eos>", "hi ho<eos>"]),
    (LETTERS, "$A <eos>", {}, ["a pet<eos>", "hi<eos>"]),
    (LETTERS, "<bos> $A", {"text_pair": "answer"}, ["<bos>a pet<bos>cat<eos>", "<bos>hi<bos>ho<eos>"]),
])
def test_a_causal_model_learns_where_a_row_ends(hf, tmp_path, letters, template, options, expected) -> None:
    path = tmp_path / "rows.jsonl"
    path.write_text("\n".join(json.dumps({"text": text, "answer": answer}) for text, answer in (("a pet", "cat"), ("hi", "ho"))))
    dataset = {"table": {"train": str(path), "test": str(path), "text": "text", **options}}
    data = builder(tmp_path, model=spelling(hf, tmp_path, letters, template), dataset=dataset, task="language").samples()
    assert spelled(data) == expected


@pytest.mark.parametrize("template, expected", [(None, ["abcd", "ef<eos>"]), ("$A <eos>", ["abc<eos>", "def<eos>"])])
def test_a_causal_model_learns_where_a_file_ends(hf, tmp_path, template, expected) -> None:
    for part in ("train", "test"):
        (tmp_path / part).mkdir()
        (tmp_path / part / "ann").write_text("abcdef")
    dataset = {"user_texts": {"root": str(tmp_path), "length": 4, "predict": "next"}}
    assert spelled(builder(tmp_path, model=spelling(hf, tmp_path, LETTERS, template), dataset=dataset).samples()) == expected
