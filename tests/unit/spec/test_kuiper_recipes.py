"""Files of Oort and FedScale get the model, optimizer and preprocessing that those programs fix in their code."""

import json
import wave
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
import yaml
from PIL import Image

from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.data.audio_augment import WaveformAugmenter
from kuiper.data.augment import augment
from kuiper.data.datasets.speech import RATE, google_speech
from kuiper.data.datasets.user_texts import user_texts
from kuiper.data.make import make
from kuiper.errors import SpecError
from kuiper.models._torchvision import import_torchvision
from kuiper.spec import kuiper_recipes
from tests.support.building import PartBuilder

OORT, FEDSCALE = {"epochs": 2, "total_worker": 2}, {"rounds": 2, "num_participants": 2}
NLP = {"task": "nlp", "data_set": "blog", "model": "albert-base-v2", "learning_rate": 4e-5}


@pytest.fixture
def translate(tmp_path: Path) -> Any:
    """Return the configuration of a file's first job, and what `check` says about the file."""

    def call(job_conf: dict[str, Any], *options: str, **top: Any) -> tuple[dict[str, Any], str]:
        keys = {"job_name": "theirs", "data_dir": str(tmp_path / "data"), "model": "resnet18", **job_conf}
        (tmp_path / "conf.yml").write_text(yaml.safe_dump({**top, "job_conf": [{k: v} for k, v in keys.items()]}))
        spec = load(tmp_path / "conf.yml", options, simulate=True)
        return compose(spec.each()[0], simulate=True), "\n".join(spec.notes)

    return call


@pytest.fixture
def texts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(kuiper_recipes, "find_spec", lambda name: True)  # whether or not the extra is installed
    make("user_texts", tmp_path / "data")
    return tmp_path / "data"


@pytest.mark.parametrize(("program", "data_set", "mode", "size"), [
    (OORT, "openImg", "RGB", 96), (FEDSCALE, "openImg", "RGB", 256), (OORT, "femnist", "L", 28),
    (FEDSCALE, "femnist", "RGB", 32),
])
def test_images_equal_those_of_their_torchvision_transforms(
    program: dict[str, Any], data_set: str, mode: str, size: int, translate: Any, tmp_path: Path
) -> None:
    root, rng = tmp_path / "data", np.random.default_rng(0)
    (root / "client_data_mapping").mkdir(parents=True)
    for part in ("train", "test"):
        (root / part).mkdir()
        for label in (0, 1):
            Image.fromarray(rng.integers(0, 256, (50, 120, 3), np.uint8)).convert(mode).save(root / part / f"{label}.png")
        rows = "".join(f"0,{part}/{label}.png,{label},{label}\n" for label in (0, 1))
        (root / "client_data_mapping" / f"{part}.csv").write_text(f"client_id,sample_path,label_name,label_id\n{rows}")
    data = PartBuilder(translate({**program, "data_set": data_set})[0]).samples()
    T = import_torchvision().transforms
    moments = ((0.4914, 0.4822, 0.4465), (0.2023, 0.1994, 0.2010)) if data_set == "openImg" else (0.1307, 0.3081)
    reference = T.Compose([T.Resize((size, size)), T.ToTensor(), T.Normalize(*moments)])
    torch.testing.assert_close(data.train.take(np.array([1]))[0][0], reference(Image.open(root / "train" / "1.png")))
    assert data.augment == ("random_flip",)


def test_cifar_gets_every_zero_padded_crop_and_flip(translate: Any) -> None:
    config, notes = translate({**OORT, "data_set": "cifar10"})
    dataset, image = config["conf"]["dataset"], torch.rand(1, 32, 32)
    padded = np.pad(image.numpy(), ((0, 0), (4, 4), (4, 4)))
    crops = {padded[:, y : y + 32, x : x + 32][..., ::way].tobytes() for y in range(9) for x in range(9) for way in (1, -1)}
    assert {one.tobytes() for one in augment(image.expand(3000, 1, 32, 32), dataset["augment"], 1, 0, 1).numpy()} == crops
    assert dataset["normalize"] == {"mean": 0, "std": 1} and "differs from Kuiper: test images are not augmented" in notes


def test_the_users_own_settings_win(translate: Any) -> None:
    cifar = {**OORT, "data_set": "cifar10"}
    assert translate({**cifar, "dataset.augment": []})[0]["conf"]["dataset"]["augment"] == []
    for config, _ in (translate(cifar, "dataset=mnist"), translate(cifar, study={"grid": {"dataset": ["mnist"]}})):
        assert (config["conf"]["dataset"]["augment"], config["conf"]["dataset"]["normalize"]) == ([], None)


@pytest.mark.parametrize(("name", "low", "high"), [("amplitude", 0.7, 1.1), ("speed", 0.8, 1.2), ("noise", 0.55, 1)])
def test_half_of_the_waveforms_change_within_their_range(name: str, low: float, high: float) -> None:
    """A ramp shows each change as a factor of its slope."""
    change = WaveformAugmenter([name], np.full((1, 100), 50.0) if name == "noise" else None)
    rng = np.random.default_rng(0)
    clips = np.stack([change(np.arange(100.0), rng) for _ in range(2000)])
    factors = ((clips[:, 10] - clips[:, 0]) / 10) ** (-1 if name == "speed" else 1)
    assert (factors == 1).mean() == pytest.approx(0.5, abs=0.04)
    assert np.quantile(factors[factors != 1], [0, 0.5, 1]) == pytest.approx([low, (low + high) / 2, high], abs=0.02)
    assert clips[:, 0] == pytest.approx(50 * (1 - factors) * (name == "noise"), abs=1e-3)


def test_speech_is_augmented_in_training_only_and_by_key(translate: Any, tmp_path: Path) -> None:
    make("google_speech", root := tmp_path / "data")
    speech = {**OORT, "data_set": "google_speech", "task": "speech"}
    assert "no noise is added" in translate(speech)[1]
    with pytest.raises(SpecError, match="background_noise needs at least one second"):
        google_speech(1, str(root), ["background_noise"])
    (root / "_background_noise_").mkdir()
    with wave.open(str(root / "_background_noise_" / "white.wav"), "w") as file:
        file.setparams((1, 2, RATE, 0, "NONE", ""))
        file.writeframes(np.random.default_rng(0).bytes(5 * RATE))
    data, plain = PartBuilder(translate(speech)[0]).samples(), google_speech(1, str(root), normalize={"mean": 0, "std": 1})
    index = np.arange(8)
    first, again, other = (data.train.take(index, key)[0] for key in (1, 1, 2))
    assert torch.equal(first, again) and not torch.equal(first, other)
    assert first.max() == 0 and first.mean() > plain.train_x[index].mean() + 1  # decibels; noise fills the silence
    torch.testing.assert_close(data.test.take(index)[0], plain.test_x[index], atol=1e-3, rtol=0)


@pytest.mark.parametrize(("program", "optimizer", "decay"), [(OORT, "AdamW", 5e-4), (FEDSCALE, "Adam", 0.0)])
def test_albert_is_the_real_architecture_with_their_optimizer(
    program: dict[str, Any], optimizer: str, decay: float, translate: Any, texts: Path
) -> None:
    (texts / "albert-base-v2-config.json").write_text(json.dumps({"num_hidden_layers": 2, "gap_size": 0}))
    config, notes = translate({**program, **NLP, "data_mapfile": ".", "adam_epsilon": 1e-6})
    conf = config["conf"]
    assert [conf["model"][key] for key in ("_name_", "name", "weights", "config")] == [
        "pretrained", "albert-base-v2", False, {"num_hidden_layers": 2}]
    assert [conf["optimizer"][key] for key in ("_target_", "lr", "weight_decay", "eps")] == [
        f"torch.optim.{optimizer}", 4e-5, decay, 1e-6]
    assert conf["optimizer"]["param_groups"] == [{"params": ["*bias", "*LayerNorm.weight"], "weight_decay": 0}]
    assert (conf["partition"]["_name_"], conf["num_workers"]) == ("natural", len(list((texts / "train").iterdir())))
    assert "warning" not in notes and "every client takes part" in notes
    (texts / "albert-base-v2-config.json").write_text("[")
    with pytest.raises(SpecError, match="is not a JSON object"):
        translate({**program, **NLP})


def test_the_stand_in_comes_with_a_warning(translate: Any, texts: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    config, notes = translate({**OORT, **NLP}, "model.layers=2")
    assert config["conf"]["model"]["layers"] == 2 and "another tokenizer: model.layers is set" in notes
    monkeypatch.setattr(kuiper_recipes, "find_spec", lambda name: None)
    config, notes = translate({**OORT, **NLP})
    assert [config["conf"]["model"][key] for key in ("_name_", "shared", "width")] == ["transformer", True, 768]
    assert config["conf"]["optimizer"]["_name_"] == "adamw" and "all parameters decay" in notes
    assert "warning: albert-base-v2 is replaced" in notes and ".[pretrained]" in notes


def test_keys_of_the_published_files_are_accepted(translate: Any, tmp_path: Path) -> None:
    (tmp_path / "map.csv").write_text("client_id,sample_path,label_name,label_id\n1,a,x,0\n2,b,x,0\n3,c,x,0\n")
    keys = {"data_set": "femnist", "data_map_file": str(tmp_path / "map.csv"), "filter_less": 0, "malicious_factor": 4}
    conf = translate({**FEDSCALE, **keys}, ps_port=12345)[0]["conf"]
    assert (conf["num_workers"], conf["num_byzantine"]) == (3, 0)


@pytest.mark.parametrize(("exp_path", "name", "entry"), [
    ("examples/heterofl", "aggregator_entry", "customized_aggregator.py"),
    ("examples/auxo", "aggregator_entry", "aggregator.py"),
    ("fedscale/cloud", "executor_entry", "../../examples/dry_run/customized_executor.py"),
    ("fedscale/cloud", "executor_entry", "execution/my_executor.py"),
])
def test_a_custom_script_does_not_pass_as_fedavg(exp_path: str, name: str, entry: str, translate: Any) -> None:
    with pytest.raises(SpecError, match=f"(?s){name} is .*cannot run a custom FedScale script"):
        translate(FEDSCALE, exp_path=f"~/FedScale/{exp_path}", **{name: entry})


def test_fedscales_own_scripts_choose_their_algorithms(translate: Any) -> None:
    config, notes = translate(FEDSCALE, aggregator_entry="aggregation/async_aggregator.py",
                              executor_entry="../../examples/differential_privacy/customized_executor.py")
    assert [config["conf"]["algorithm"][key] for key in ("_name_", "concurrency", "max_staleness")] == ["fedbuff", 10, 5]
    assert [config["conf"]["local_dp"][key] for key in ("noise", "clip")] == [0.1, 3.0] and "warning" not in notes
    assert "warning: clients clip" in translate({**FEDSCALE, "noise_factor": 1}, executor_entry="execution/executor.py")[1]
    assert "warning: executor_entry is outside" in translate(FEDSCALE, exp_path="~/mine", executor_entry="executor.py")[1]


def test_fedscales_map_of_texts_counts_whole_blocks(translate: Any, texts: Path, tmp_path: Path) -> None:
    (tmp_path / "map.csv").write_text("client_id,sample_path,label_name,label_id\n0,0,x,0\n0,1,x,0\n1,2,x,0\n")
    config, _ = translate({**FEDSCALE, **NLP, "data_map_file": str(tmp_path / "map.csv"), "filter_less": 0})
    assert config["conf"]["dataset"]["drop_last"]
    for name, words in (("train/a", 11), ("train/b", 4), ("test/c", 7)):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text("word " * words)
    data = user_texts(1, str(tmp_path), masked=0.9, length=4, drop_last=True)
    assert (data.train_clients.tolist(), len(data.test)) == ([0, 0, 1], 1)


def test_one_client_per_process_is_the_default_of_oort_and_not_of_fedscale(translate: Any) -> None:
    def note(job_conf: dict[str, Any], processes: int) -> str:
        config, notes = translate(job_conf, ps_ip="node1", worker_ips=[f"node2:[{processes}]"])
        assert config["conf"]["algorithm"]["clients_per_round"] == processes
        [line] = [line for line in notes.splitlines() if "clients_per_round" in line]
        return line

    assert "not set, so as in Kuiper" in note({"epochs": 2}, 3)
    assert "differs from FedScale: clients_per_round is 3, one per worker process; there it is 4" in note({"rounds": 2}, 3)
    assert "not set, so as in FedScale" in note({"rounds": 2}, 4)
