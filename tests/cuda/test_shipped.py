"""The examples, the shipped specs in small and the porting page give the CPU's results."""

import re

import pytest
import torch
import yaml

from kuiper import registry
from kuiper.config.compose import compose
from kuiper.config.load import load
from tests.cuda.jobs import assert_like_on_cpu
from tests.support.jobs import ROOT
from tests.support.pages import blocks

EXAMPLES = sorted({source.parent.name for source in ROOT.glob("examples/*/*.py")} - {"flora", "script"})  # One needs the extra `pretrained`, and one has no tensors.
IN_PLACE_OF_STUDY = {
    "method": ["~study", "local_update={_target_: method.client}", "aggregator={_target_: method.clipped_mean}"],
    "defence": ["~study", "num_byzantine=6", "attack={ipm: {eps: 10}}", "aggregator={_target_: defence.clip_to_median, tau: 0.1}"],
}
STEPS = {"gpt_diloco": 10}
SPECS = sorted({path.stem for path in ROOT.glob("configs/*.yml")} - {"banking77_lora"})  # It needs the extra `pretrained`.
SMALLER = {
    "aggregathor": ["model.dropout=0"],
    "cifar10_decentralized": ["num_workers=4", "batch_size=4", "model.width=4"],
    "cifar10_federated": ["num_workers=10", "algorithm.clients_per_round=2", "batch_size=4", "model.width=4"],
    "mnist_backdoor": ["attack.start=1", "attack.local_steps=2"],
    "mnist_central_dp": ["num_workers=300", "algorithm.clients_per_round=15"],
    "mnist_multi_krum_alie": ["model.dropout=0"],
    "mnist_personalization": ["num_workers=20"],
    "mnist_pfllib": ["num_workers=10", "algorithm.clients_per_round=2", "batch_size=50"],
    "shakespeare_diloco": ["dataset=synthetic_text", "algorithm.local_steps=12", "steps=14", "num_workers=2"],
    "study": ["~study"],
}


def shortened(conf):
    """Return the overrides for two rounds of two steps, or four steps."""
    if registry.unit(conf) == "step":
        return ["epochs=null", "steps=4"]
    return ["epochs=null", "rounds=2", *["algorithm.local_steps=2"] * (not conf["algorithm"].get("local_epochs"))]


@pytest.mark.parametrize("name", EXAMPLES)
def test_an_example(name, tmp_path, monkeypatch):
    """The examples that draw on the model's device get the CPU's numbers, and no dropout. test_habits.py covers the GPU's generator."""
    randn = torch.randn
    monkeypatch.setattr(torch, "randn", lambda *size, device=None, **options: randn(*size, **options).to(device))
    monkeypatch.setattr(torch, "rand_like", lambda like: torch.rand(like.shape).to(like.device))
    monkeypatch.setattr(torch.nn.Dropout, "forward", lambda layer, x: x)
    spec, overrides = ROOT / "examples" / name / f"{name}.yml", IN_PLACE_OF_STUDY.get(name, [])
    in_rounds = "rounds" in yaml.safe_load(spec.read_text())["job_conf"]
    assert_like_on_cpu(tmp_path, spec=spec, overrides=overrides + (["rounds=2", "algorithm.local_steps=2"] if in_rounds else [f"steps={STEPS.get(name, 2)}"]))


@pytest.mark.parametrize("name", SPECS)
def test_a_shipped_spec_in_small(name, images, tmp_path):
    spec, smaller = ROOT / "configs" / f"{name}.yml", SMALLER.get(name, [])
    dataset, options = registry.split(load(spec).job_conf["dataset"])
    if (path := images / f"{dataset}.npz").exists():
        smaller = [*smaller, f"dataset={ {'npz': {'path': str(path), 'augment': options.get('augment', [])}} }"]
    conf = compose(load(spec, smaller, simulate=True), True)["conf"]
    assert_like_on_cpu(tmp_path, spec=spec, overrides=shortened(conf) + smaller, tolerance=1e-3)


@pytest.mark.in_ci
def test_the_porting_page(tmp_path, monkeypatch):
    for _, text in blocks("docs/tutorial.md"):
        if named := re.match(r"# (\w+\.\w+)\n", text):
            (tmp_path / named[1]).write_text(re.sub(r"# (?=server_update:|evaluate:)", "", text))
    monkeypatch.setattr("sys.argv", ["fed.py"])
    assert_like_on_cpu(tmp_path, spec=tmp_path / "port.yml", overrides=["rounds=2"])
