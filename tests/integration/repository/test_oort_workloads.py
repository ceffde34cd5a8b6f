"""The specs of evals/configs have Oort's settings, and train on generated data in the layouts of the real data."""

import pickle
from pathlib import Path

import pytest

import kuiper
from kuiper.data.make import CLIENTS, make
from tests.support.jobs import manager

LAYOUTS = {"openimage": ("openimage", "open_images"), "speech": ("google_speech",) * 2, "stackoverflow": ("user_texts", "stackoverflow")}
# From training/evals/configs/*/conf.yml and training/argParser.py of Oort 05a3aa1: the selector, the batch size, the
# learning rate with its minimum and its rounds per decay, and the model's seconds in the clock factor.
OORT = {
    "openimage": ({"pacer_delta": 10, "round_threshold": 10, "cut_off_util": 0.7, "exploration_min": 0.2}, 30, 0.04, 1e-4, 5, 0.0644),
    "speech": ({"pacer_delta": 30, "round_threshold": 30, "cut_off_util": 0.4, "exploration_min": 0.2}, 15, 0.04, 1e-4, 15, 0.135),
    "stackoverflow": ({"pacer_delta": 0.3, "round_threshold": 10, "cut_off_util": 0.7, "exploration_min": 0.4}, 30, 4e-5, 2e-5, 5, 0.335),
}


def project(name: str, folder: Path) -> Path:
    """Copy a spec with `init`, and point it at generated data, whose clients are few and small."""
    spec, data = folder / "mine.yml", folder / LAYOUTS[name][1]
    make(LAYOUTS[name][0], data)
    if name == "openimage":
        (data / "clients.pickle").rename(data / "clientDataMap")
    elif name == "speech":
        speakers = {path.name: int(path.name.split("_")[1].removeprefix("speaker")) for path in data.glob("train/*.wav")}
        (data / "clientDataMap").write_bytes(pickle.dumps(speakers))
        (data / "_background_noise_").mkdir()
        (data / "_background_noise_" / "hum.wav").write_bytes((data / "train" / min(speakers)).read_bytes())
    (folder / "data/device_info").mkdir(parents=True)
    (folder / "data/device_info/client_profile.pkl").write_bytes(pickle.dumps({1: [153.0, 2209.61], 2: [60.0, 9000.0], 3: [400.0, 800.0]}))
    assert manager("init", str(spec), "--from", name).returncode == 0
    text = spec.read_text().replace("~/Oort/FLPerf", str(folder))
    spec.write_text(text.replace("total_worker: 100", "total_worker: 2").replace("filter_less: 32", "filter_less: 16"))
    return spec


@pytest.mark.parametrize("name", OORT)
def test_a_workload_has_oorts_settings(name: str, tmp_path: Path) -> None:
    confs = [config["conf"] for config in kuiper.check(project(name, tmp_path))]
    assert [conf["selector"]["_name_"] for conf in confs] == ["random"] * 5 + ["oort"] * 5
    conf, (selector, *numbers) = confs[-1], OORT[name]
    assert selector.items() <= conf["selector"].items() and conf | {"selector": confs[4]["selector"]} == confs[4]
    rate, schedule, seconds = conf["optimizer"]["lr"], conf["schedule"], conf["devices"]["clock_factor"] / 2.5 * 0.0554
    assert [conf["batch_size"], rate, rate * schedule["floor"], schedule["every"], seconds] == pytest.approx(numbers, rel=1e-3)
    assert (conf["num_workers"], conf["algorithm"]["overcommit"], conf["algorithm"]["local_steps"]) == (CLIENTS, 1.3, 20)


@pytest.mark.parametrize("name", OORT)
def test_a_workload_trains(name: str, tmp_path: Path) -> None:
    options = ["seed=1", "rounds=2", "algorithm.local_steps=1", "batch_size=2"]
    options += ["buffers=reestimate"] * (name == "speech")  # Two tiny batches leave running statistics almost blank.
    options += ["model={transformer: {width: 16, layers: 1, heads: 2}}"] * (name == "stackoverflow")  # ALBERT needs an extra.
    done = manager("submit", str(project(name, tmp_path)), *(word for each in options for word in ("-o", each)), "--follow", timeout=300)
    assert done.returncode == 0, done.stdout + done.stderr
    runs = kuiper.load("mine")
    assert [(run.rounds, run.clock[-1] > 0, run.diverged) for run in runs] == [((0, 2), True, None)] * 2
    assert runs.score.name == {"openimage": "top_5", "speech": "top_1", "stackoverflow": "perplexity"}[name]
