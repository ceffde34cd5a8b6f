"""Pretrained models train as in a plain loop, and their results score the same in transformers, peft and timm."""

import json
import shutil
import struct
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from PIL import Image
from safetensors.torch import load_file
from torch.nn.functional import cross_entropy

from kuiper.analysis.saved_model import load
from kuiper.errors import RecordError, SpecError
from kuiper.record import Recorder
from tests.pretrained.jobs import CLASSES, ROWS, WORDS, builder, image_folder, text_table, write_spec
from tests.support.jobs import events
from tests.support.pretrained import LABELS, PAIRS, TEXTS, model
from tests.support.simulating import simulate

LORA = {"lora": {"r": 2, "alpha": 4}}


def exported(hf: Any, peft: Any, auto_class: Any, run_dir: Path) -> Any:
    """Load a result with the libraries alone, as docs/pretrained.md shows."""
    folder = run_dir / "ps" / "pretrained"
    if (folder / "config.json").exists():
        return auto_class.from_pretrained(folder)
    name = peft.PeftConfig.from_pretrained(folder).base_model_name_or_path
    config = hf.AutoConfig.from_pretrained(folder / "base_config.json")
    base = auto_class.from_pretrained(name, config=config, ignore_mismatched_sizes=True)
    return peft.PeftModel.from_pretrained(base, folder)


def recorded_loss(run_dir: Path) -> Any:
    return pytest.approx(events(run_dir, "evaluation")[-1]["loss"], rel=1e-5)


@pytest.mark.parametrize("name, options", [
    ("bert", {}), ("bert", LORA), ("bert", {"freeze": ["bert"]}), ("bert", {"weights": False}),
    ("bert", {**LORA, "freeze": ["*.lora_A"]}), ("bert", {"lora": {"targets": "all-linear"}}),
    ("bert", {"lora": {"targets": ["dense", "word_embeddings"]}}), ("gpt2", {}), ("gpt2", LORA),
])
def test_a_text_classifier_scores_the_same_without_kuiper(hf, peft, models, tmp_path, name, options) -> None:
    run_dir = simulate(spec=write_spec(tmp_path, model=model(models / name, **options), dataset=text_table(tmp_path, text_pair="other")))
    tokenizer = hf.AutoTokenizer.from_pretrained(run_dir / "ps" / "pretrained")
    for trained in (exported(hf, peft, hf.AutoModelForSequenceClassification, run_dir), load(run_dir)):
        alone = [trained(**tokenizer(*pair, return_tensors="pt")).logits for pair in zip(TEXTS, PAIRS, strict=True)]
        assert cross_entropy(torch.cat(alone), LABELS).item() == recorded_loss(run_dir)
        assert list(trained.config.id2label.values()) == CLASSES


@pytest.mark.parametrize("options", [{}, LORA, {"pooling": "mean"}])
def test_a_failed_job_exports_the_model_of_its_last_evaluation(hf, peft, models, tmp_path, monkeypatch, options) -> None:
    record = Recorder.step
    monkeypatch.setattr(Recorder, "step", lambda self, step, **values: 1 / (step - 4) and record(self, step, **values))
    with pytest.raises((ExceptionGroup, ZeroDivisionError)):
        simulate(spec=write_spec(tmp_path, model=model(models / "bert", **options), dataset=text_table(tmp_path), steps=6, eval_interval=2))
    [folder] = tmp_path.rglob("ps/pretrained")
    batch = hf.AutoTokenizer.from_pretrained(folder)(TEXTS, padding=True, return_tensors="pt")
    output = load(folder.parent)(**batch)
    assert cross_entropy(getattr(output, "logits", output), LABELS).item() == recorded_loss(folder.parents[1])


@pytest.mark.parametrize("name, options", [("bert", LORA), ("bert", {"freeze": ["backbone"]}), ("gpt2", {})])
def test_mean_pooling_scores_the_same_without_kuiper(hf, peft, models, tmp_path, name, options) -> None:
    job = {"model": model(models / name, pooling="mean", **options), "dataset": text_table(tmp_path)}
    run_dir = simulate(spec=write_spec(tmp_path, **job))
    tokenizer = hf.AutoTokenizer.from_pretrained(run_dir / "ps/pretrained")
    backbone, head = exported(hf, peft, hf.AutoModel, run_dir), load_file(run_dir / "ps/pretrained/classifier.safetensors")
    means = torch.cat([backbone(**tokenizer(text, return_tensors="pt")).last_hidden_state.mean(1) for text in TEXTS])
    for logits in (means @ head["weight"].T + head["bias"], load(run_dir)(**tokenizer(TEXTS, padding=True, return_tensors="pt"))):
        assert cross_entropy(logits, LABELS).item() == recorded_loss(run_dir)
    assert events(simulate(spec=write_spec(tmp_path, init_from=str(run_dir), **job)), "evaluation")[0]["loss"] == recorded_loss(run_dir)


@pytest.mark.parametrize("name, options", [
    ("vit", {}), ("vit", {"lora": {"targets": "all-linear"}}), ("timm", {}), ("timm", {"freeze": ["*", "!*.fc"]}),
    ("timm", {"lora": {"targets": ["conv2"]}}),
])
def test_an_image_classifier_scores_the_same_without_kuiper(hf, peft, models, tmp_path, name, options) -> None:
    images, labels = image_folder(tmp_path), torch.arange(12) // 4
    dataset = {"image_folder": {"root": str(tmp_path)}}
    run_dir = simulate(spec=write_spec(tmp_path, model=model(models / name, **options), dataset=dataset))
    pixels = hf.AutoImageProcessor.from_pretrained(models / name)(images, return_tensors="pt")["pixel_values"]
    for trained in (exported(hf, peft, hf.AutoModelForImageClassification, run_dir), load(run_dir)):
        assert cross_entropy(trained(pixels).logits, labels).item() == recorded_loss(run_dir)
    if name == "timm" and "lora" not in options:
        import timm

        trained = timm.create_model(f"local-dir:{run_dir}/ps/pretrained", pretrained=True).eval()
        assert cross_entropy(trained(pixels), labels).item() == recorded_loss(run_dir)
        before = load_file(models / name / "model.safetensors")
        changed = {key for key, value in trained.state_dict().items() if not torch.equal(value, before[key])}
        assert (changed == {"fc.weight", "fc.bias"}) == ("freeze" in options)


@pytest.mark.parametrize("options", [{}, LORA, {"freeze": ["lm_head"]}])
def test_a_causal_model_has_the_loss_of_transformers(hf, peft, models, tmp_path, options) -> None:
    run_dir = simulate(spec=write_spec(tmp_path, model=model(models / "gpt2", **options), dataset=text_table(tmp_path), task="language"))
    ended = [f"{text} <end>" for text in TEXTS]
    batch = hf.AutoTokenizer.from_pretrained(run_dir / "ps" / "pretrained")(ended, padding=True, return_tensors="pt")
    labels = batch.input_ids.masked_fill(batch.attention_mask == 0, -100)
    for trained in (exported(hf, peft, hf.AutoModelForCausalLM, run_dir), load(run_dir)):
        assert trained(**batch, labels=labels).loss.item() == recorded_loss(run_dir)
        assert trained.lm_head.weight is trained.transformer.wte.weight


@pytest.mark.parametrize("name", ["mnist", "cifar10"])
def test_built_in_images_reach_the_processor_unchanged(hf, models, tmp_path, name) -> None:
    pixels = np.random.default_rng(0).integers(0, 256, (32, 32, 3), np.uint8)
    if name == "mnist":
        image, raw = Image.fromarray(pixels[:28, :28, 0]), tmp_path / "MNIST" / "raw"
        raw.mkdir(parents=True)
        for part in ("train", "t10k"):
            (raw / f"{part}-images-idx3-ubyte").write_bytes(struct.pack(">4i", 0x803, 1, 28, 28) + image.tobytes())
            (raw / f"{part}-labels-idx1-ubyte").write_bytes(struct.pack(">2iB", 0x801, 1, 7))
    else:
        Image.fromarray(pixels).save(tmp_path / "one.jpg")
        image, content = Image.open(tmp_path / "one.jpg"), np.fromfile(tmp_path / "one.jpg", np.uint8)
        arrays = {"jpeg": content, "offset": [0, len(content)], "label": [7]}
        (tmp_path / "CIFAR10").mkdir()
        np.savez(tmp_path / "CIFAR10" / "cifar10_jpeg.npz",
                 **{f"{part}_{key}": value for part in ("train", "test") for key, value in arrays.items()})
    data = builder(tmp_path, model=model(models / "vit"), dataset={name: {"root": str(tmp_path)}}).dataset()
    expected = hf.AutoImageProcessor.from_pretrained(models / "vit")(image.convert("RGB"), return_tensors="pt")
    assert torch.equal(data.example[0], expected.pixel_values) and data.example[1].tolist() == [7]


def user_texts(folder: Path, text: str, **options: Any) -> dict[str, Any]:
    for part in ("train", "test"):
        (folder / part).mkdir()
        for user in ("ann", "bob"):
            (folder / part / user).write_text(text)
    return {"user_texts": {"root": str(folder), "length": 9, **options}}


@pytest.mark.parametrize("options", [{}, LORA, {"weights": False}])
def test_a_masked_model_gets_its_own_special_tokens(hf, peft, models, tmp_path, options) -> None:
    dataset = user_texts(tmp_path, " ".join(WORDS * 100), masked=0.5)
    job = {"model": model(models / "bert", **options), "dataset": dataset, "partition": "natural"}
    data, tokenizer = builder(tmp_path, **job).dataset(), hf.AutoTokenizer.from_pretrained(models / "bert")
    rows = np.arange(len(data.test))
    inputs, labels = data.test.take(rows, key=1)
    hidden = labels != -100
    original = torch.where(hidden, labels, inputs["input_ids"])
    assert tokenizer.decode(original[0]) == "[CLS] red green blue one two three four [SEP]"
    assert tokenizer.decode(original[-1]) == "[CLS] three four five a [SEP] [PAD] [PAD] [PAD]"
    assert inputs["attention_mask"][-1].tolist() == [1] * 6 + [0] * 3
    assert set(tokenizer.convert_ids_to_tokens(labels[hidden].tolist())) == set(WORDS)
    assert hidden.sum() / 1800 == pytest.approx(0.5, abs=0.04)
    assert (inputs["input_ids"][hidden] == tokenizer.mask_token_id).float().mean() == pytest.approx(0.8, abs=0.04)
    assert not torch.equal(data.train.take(rows, key=1)[1], data.train.take(rows, key=2)[1])
    run_dir = simulate(spec=write_spec(tmp_path, eval_batch_size=50, **job))
    for trained in (exported(hf, peft, hf.AutoModelForMaskedLM, run_dir), load(run_dir)):
        assert trained(**inputs, labels=labels).loss.item() == recorded_loss(run_dir)


def test_lora_follows_a_peft_loop_and_only_the_adapter_travels(hf, peft, models, tmp_path) -> None:
    job = {"model": model(models / "bert", **LORA), "dataset": text_table(tmp_path), "num_workers": 1, "batch_size": 24}
    start = simulate(spec=write_spec(tmp_path, **job, optimizer={"sgd": {"lr": 0.0}}))
    base = hf.AutoModelForSequenceClassification.from_pretrained(models / "bert", num_labels=3)
    plain = peft.get_peft_model(base, peft.LoraConfig(task_type="SEQ_CLS", r=2, lora_alpha=4, modules_to_save=["pooler.dense"]))
    peft.set_peft_model_state_dict(plain, load_file(start / "ps/pretrained/adapter_model.safetensors"))
    trainable = {name: one for name, one in plain.named_parameters() if one.requires_grad}
    optimizer = torch.optim.SGD(trainable.values(), lr=0.1, weight_decay=0.1)
    batch = hf.AutoTokenizer.from_pretrained(models / "bert")(TEXTS, padding=True, return_tensors="pt")
    for _ in range(10):
        optimizer.zero_grad()
        plain(**batch, labels=LABELS).loss.backward()
        optimizer.step()
    half = simulate(spec=write_spec(tmp_path, **job, steps=5))
    run_dir = simulate(spec=write_spec(tmp_path, **job, steps=5, init_from=str(half)))
    torch.testing.assert_close(load_file(run_dir / "ps/model.safetensors"), trainable, atol=1e-5, rtol=0)
    values = sum(one.numel() for one in trainable.values())
    assert 4 * values <= events(run_dir, "step")[-1]["bytes_in"] <= 4 * values + 200


@pytest.mark.parametrize("job", [
    {"algorithm": {"fedavg": {"clients_per_round": 2, "local_steps": 2}}, "steps": None, "rounds": 3, "scores": ["nodes"]},
    {"algorithm": "d_psgd", "aggregator": None, "validation": 0.25, "precision": "bfloat16"},
    {"aggregator": "median", "attack": "label_flip", "num_byzantine": 1, "save_model": "best", "eval_interval": 1},
    {"algorithm": {"diloco": {"local_steps": 4, "fragments": 2, "delay": 1}}, "steps": 5, "compressor": "power_sgd"},
], ids=["federated", "gossip", "byzantine", "diloco"])
def test_every_family_saves_the_adapter_that_it_scored_and_resumes(hf, models, tmp_path, job) -> None:
    job = job | {"model": model(models / "bert", lora={"dropout": 0.2}), "dataset": text_table(tmp_path),
                 "num_workers": 3, "checkpoint_interval": 2}
    run_dir = simulate(spec=write_spec(tmp_path, **job))
    batch = hf.AutoTokenizer.from_pretrained(models / "bert")(TEXTS, padding=True, return_tensors="pt")
    scores = json.loads((run_dir / "ps/model.json").read_text())["scores"]
    assert load(run_dir)(**batch, labels=LABELS).loss.item() == pytest.approx(scores["loss"], rel=1e-5)
    adapter = run_dir / "ps/pretrained/adapter_model.safetensors"
    whole = adapter.read_bytes()
    simulate(run_dir, spec=write_spec(tmp_path, **job), resume=True)
    assert adapter.read_bytes() == whole


OWN_DATA = """
from torchvision.datasets import ImageFolder

def images(root, preprocess):
    return ImageFolder(f"{root}/train", preprocess), ImageFolder(f"{root}/test", preprocess)

def texts(rows, labels, preprocessor):
    samples = [{**preprocessor.tokenizer(row), "labels": label} for row, label in zip(rows, labels)]
    return samples, samples
"""


@pytest.mark.parametrize("name", ["vit", "bert", "gpt2"])
def test_a_users_dataset_gets_the_preprocessing(models, tmp_path, monkeypatch, name) -> None:
    (tmp_path / "own_raw_data.py").write_text(OWN_DATA)
    monkeypatch.syspath_prepend(tmp_path)
    image_folder(tmp_path)
    own, built_in = {"_target_": "own_raw_data.texts", "rows": TEXTS, "labels": LABELS.tolist()}, text_table(tmp_path)
    if name == "vit":
        own, built_in = {"_target_": "own_raw_data.images", "root": str(tmp_path)}, {"image_folder": {"root": str(tmp_path)}}
    first, second = (simulate(spec=write_spec(tmp_path, model=model(models / name), dataset=each, allow=["own_raw_data"]))
                     for each in (own, built_in))
    assert events(first, "evaluation")[-1]["loss"] == recorded_loss(second)


def test_hosts_with_their_own_texts_agree_on_the_form_of_samples(models, tmp_path) -> None:
    forms = []
    for rows in (ROWS, ROWS[3:]):
        made = builder(tmp_path, model=model(models / "bert"), dataset=text_table(tmp_path))
        (tmp_path / "rows.jsonl").write_text("\n".join(map(json.dumps, rows)))
        forms.append(((data := made.data()).dataset.shape, data.form))
    assert forms[0][0] != forms[1][0] and forms[0][1] == forms[1][1]


def test_regression_has_one_output(hf, peft, models, tmp_path) -> None:
    dataset = text_table(tmp_path)
    Path(dataset["table"]["train"]).write_text("\n".join(json.dumps({"text": t, "label": len(t) / 10}) for t in TEXTS))
    run_dir = simulate(spec=write_spec(tmp_path, model=model(models / "bert", **LORA), dataset=dataset, task="regression"))
    batch = hf.AutoTokenizer.from_pretrained(models / "bert")(TEXTS, padding=True, return_tensors="pt")
    trained = exported(hf, peft, hf.AutoModelForSequenceClassification, run_dir)
    assert trained(**batch, labels=torch.tensor([len(t) / 10 for t in TEXTS])).loss.item() == recorded_loss(run_dir)


@pytest.mark.parametrize("name, options, table, task, message", [
    ("bert", {"freeze": ["encoder"]}, {}, None, "'encoder' matches no parameter"),
    ("bert", {"freeze": ["*"]}, {}, None, "leaves nothing to train"),
    ("bert", {"lora": {"targets": ["query", "valeu"]}}, {}, None, "'valeu' matches no layer"),
    ("bert", {"config": {"dropout": 0}}, {}, None, "has no setting 'dropout'"),
    ("bert", {"config": {"num_hidden_layers": 2}}, {}, None, "no fitting weights for 16 parameters"),
    ("bert", {}, {"length": 17}, None, "takes 3 to 16 tokens"),
    ("bert", {}, {}, "language", "predicts masked tokens, and the dataset's targets are next"),
    ("gpt2", {}, {"predict": "masked"}, "language", "has no mask token"),
    ("vit", {}, {}, None, "takes images, and the dataset has texts"),
    ("absent", {}, {}, None, "there is no .*absent/config.json"),
])
def test_what_does_not_fit_the_model_is_refused(models, tmp_path, name, options, table, task, message) -> None:
    with pytest.raises(SpecError, match=message):
        simulate(spec=write_spec(tmp_path, model=model(models / name, **options), dataset=text_table(tmp_path, **table),
                                 task=task or "classification"))


def test_a_folder_without_a_tokenizer_is_refused(models, tmp_path) -> None:
    shutil.copytree(models / "bert", tmp_path / "bare", ignore=shutil.ignore_patterns("tokenizer*", "vocab*"))
    with pytest.raises(SpecError, match="[Tt]okenizer"):
        simulate(spec=write_spec(tmp_path, model=model(tmp_path / "bare"), dataset=text_table(tmp_path)))


def test_a_whole_model_loads_without_its_base_and_damage_is_named(models, tmp_path) -> None:
    base = shutil.copytree(models / "bert", tmp_path / "base")
    whole, adapter = (simulate(spec=write_spec(tmp_path, model=model(base, **one), dataset=text_table(tmp_path))) for one in ({}, LORA))
    (adapter / "ps/pretrained/adapter_model.safetensors").write_bytes(b"half")
    with pytest.raises(RecordError, match="pretrained cannot be used"):
        load(adapter)
    shutil.rmtree(base)
    assert torch.equal(load(whole).classifier.weight, load_file(whole / "ps/model.safetensors")["classifier.weight"])


def test_code_that_comes_with_a_model_runs_only_when_trusted(hf, models, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(hf.dynamic_module_utils, "HF_MODULES_CACHE", str(tmp_path / "modules"))
    folder, ran = shutil.copytree(models / "bert", tmp_path / "custom"), tmp_path / "ran"
    (folder / "own.py").write_text(
        f"import transformers\nopen({str(ran)!r}, 'w').close()\n"
        "class Config(transformers.BertConfig):\n    model_type = 'own'\n"
        "class Model(transformers.BertForSequenceClassification):\n    config_class = Config\n")
    own = {"model_type": "own", "auto_map": {"AutoConfig": "own.Config", "AutoModelForSequenceClassification": "own.Model"}}
    (folder / "config.json").write_text(json.dumps(json.loads((folder / "config.json").read_text()) | own))
    with pytest.raises(SpecError, match="set `trust_remote_code: true`"):
        simulate(spec=write_spec(tmp_path, model=model(folder), dataset=text_table(tmp_path)))
    assert not ran.exists()
    run_dir = simulate(spec=write_spec(tmp_path, model=model(folder, trust_remote_code=True), dataset=text_table(tmp_path)))
    assert ran.exists()
    with pytest.raises(SpecError, match="transformers_modules"):
        load(run_dir)
    assert type(load(run_dir, ["transformers_modules."])).__name__ == "Model"


def test_albert_without_weights_is_the_published_architecture(hf, tmp_path) -> None:
    """Downloads the configuration and the tokenizer."""
    made = builder(tmp_path, model=model("albert/albert-base-v2", weights=False),
                   dataset=user_texts(tmp_path, "Hello world"))
    data = made.dataset()
    inputs, labels = data.test.take(np.arange(1))
    expected = hf.AutoTokenizer.from_pretrained("albert/albert-base-v2")("Hello world", padding="max_length", max_length=9)
    assert torch.where(labels == -100, inputs["input_ids"], labels).tolist() == [expected.input_ids]
    module = made.module(data.shape, data.classes, {"per_token": True})
    assert isinstance(module, hf.AlbertForMaskedLM) and module.num_parameters() == 11_221_680


def test_a_timm_model_of_the_hub_gives_timms_logits(tmp_path) -> None:
    """Downloads 47 MB."""
    made = builder(tmp_path, model=model("timm/resnet18.a1_in1k"), dataset={"image_folder": {"root": str(tmp_path)}})
    image = image_folder(tmp_path)[0]
    pixels, _ = made.dataset().test.take(np.arange(1))
    import timm

    reference = timm.create_model("resnet18.a1_in1k", pretrained=True).eval()
    transform = timm.data.create_transform(**timm.data.resolve_model_data_config(reference))
    torch.testing.assert_close(made.module((), 1000, {}).eval()(pixels).logits, reference(transform(image)[None]))
