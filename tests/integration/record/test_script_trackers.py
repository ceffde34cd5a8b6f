"""The scores of a script in wandb and TensorBoard. Each evaluation gets more scores after its primary metric."""

import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.scored_scripts import LR, SOURCE, accuracy, submit
from tests.support.trackers import event_files
from tests.wandb_server import WandbServer, log_in, serve  # noqa: F401 - the fixture `server`

# The script goes on only when the record has the evaluation, which is therefore written twice.
WAITING = SOURCE.replace("""        print(f"loss""", """        import glob
        while not any(f'"step": {r}, ' in line and "top_1" in line and '"evaluation"' in line
                      for path in glob.glob(a.out) for line in open(path)):
            time.sleep(0.01)
        print(f"loss""")
EXPECTED = {
    "test/top_1": [(r, accuracy(0.2, 1, r)) for r in (2, 4, 6)],
    "test/loss": [(r, 1 / r) for r in (2, 4, 6)],
    "train/loss": [(r, 6 / r + 0.2) for r in range(1, 8)],
    "validation/top_1": [(1, 20), *((r, 71 + r) for r in range(2, 8))],
    "test/reward": [(r, 0.2 * r) for r in range(1, 8)],
}


def run(tracker: object) -> Path:
    flags = {"rounds": 7, "out": f"{Path.cwd()}/logs/s/*/*/ps/metrics.jsonl"}
    submit("s", {"grid": {LR: [0.2]}}, source=WAITING, flags=flags, tracker=tracker)
    [folder] = Path("logs/s").absolute().glob("*/*/ps")
    assert (folder / "metrics.jsonl").read_text().count('"evaluation"') >= 6
    return folder


def assert_curves(points: Callable[[str], list[tuple[int, float]]]) -> None:
    for name, expected in EXPECTED.items():
        assert points(name) == [(step, pytest.approx(value)) for step, value in expected], name


@pytest.mark.parametrize("mode", ["offline", "online", "forward"])
def test_wandb_gets_every_score_once(mode: str, server: WandbServer) -> None:
    log_in(server)
    folder = run({"wandb": {"mode": mode}})
    offline = [*map(str, folder.glob("wandb/offline-run-*"))]
    assert bool(offline) == (mode == "offline") == (not server.runs) and not (folder / "trackers.json").exists()
    if offline:
        subprocess.run([sys.executable, "-m", "wandb", "sync", *offline], check=True, capture_output=True, timeout=120)
    [sent] = server.runs.values()
    assert_curves(sent.points)
    assert (sent.name, sent.group, sent.tags, sent.exit_code) == (f"{LR}=0.2", "s", ["script", f"{LR}=0.2"], 0)
    config = {key: entry["value"] for key, entry in json.loads(sent.config).items()}
    assert (config[LR], config["script.command"], config["seed"]) == (0.2, "python main.py", 1)
    assert not {"algorithm", "model", "dataset"} & config.keys()
    assert json.loads(sent.summary)["test/top_1"] == {"max": 81, "last": 81}


@pytest.mark.parametrize(("scores", "name", "summary"), [
    (["train {training_loss}"], "train/loss", {"min": 2.1, "last": None}),
    (["Round {step}", "acc {top_1}", "loss {loss}"], "test/top_1", {"max": 71, "last": 71}),
], ids=["training_loss", "loss"])
def test_wandb_shows_a_score_that_became_nan(scores: list[str], name: str, summary: dict, server: WandbServer) -> None:
    log_in(server)
    submit("s", scores=scores, flags={"nan": 4}, tracker={"wandb": {"mode": "online"}})
    [sent] = server.runs.values()
    assert json.loads(sent.summary)[name] == summary  # wandb sends NaN as null.
    assert "diverged" in sent.tags


def test_tensorboard_gets_every_score_once_without_torch() -> None:
    folder = run("tensorboard")
    assert_curves(lambda name: event_files(folder, name))
    check = "import sys, kuiper.record.trackers.tensorboard; sys.exit('torch' in sys.modules)"
    subprocess.run([sys.executable, "-c", check], check=True)
