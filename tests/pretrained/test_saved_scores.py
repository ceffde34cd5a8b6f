"""A saved pretrained model scores what its run recorded, when kuiper loads it and when only transformers and peft do."""

from itertools import product

import pytest
import torch
from safetensors.torch import load_file
from torch.nn import functional as F

from kuiper.analysis.saved_model import load
from tests.pretrained.jobs import text_table, write_spec
from tests.support.jobs import events
from tests.support.pretrained import LABELS, TEXTS, model
from tests.support.simulating import simulate

LORA = {"lora": {"r": 2, "alpha": 8}}
MODELS = {
    "lora": ("bert", LORA),
    "ffa": ("bert", {"lora": {"r": 2, "alpha": 8, "method": "ffa"}}),
    "mean pooling": ("bert", LORA | {"pooling": "mean"}),
    "bfloat16": ("bert", LORA | {"frozen_dtype": "bfloat16"}),
    "decoder": ("llama", LORA),
    "frozen": ("bert", {"freeze": ["bert.encoder"]}),
}
CHANGED = {"none": [], "fold": ["*.base_layer.weight"], "scale": ["*[Nn]orm.weight"]}
"""The frozen tensors that each server step changes."""


@torch.no_grad()
def fold(model, clients):
    for layer in model.modules():
        if hasattr(layer, "lora_A"):
            layer.base_layer.weight += layer.get_delta_weight("default")
            layer.lora_B["default"].weight.zero_()


@torch.no_grad()
def scale(model, clients):
    for name, weight in model.named_parameters():
        if name.lower().endswith("norm.weight"):
            weight *= 1.2


def run(folder, models, kind, server, **changes):
    name, options = MODELS[kind]
    job = {"algorithm": {"fedavg": {"clients_per_round": 2, "overcommit": 1.0, "local_steps": 3}}, "steps": None, "rounds": 2,
           "model": model(models / name, **options), "dataset": text_table(folder), "eval_batch_size": len(TEXTS)}
    if server != "none":
        job |= {"server_update": {"_target_": f"{__name__}.{server}"}, "running_buffers": CHANGED[server]}
    return simulate(spec=write_spec(folder, [__name__], **job | changes))


def without_kuiper(hf, peft, folder, base, options):
    """Load as the manual says, and return a function from inputs to logits."""
    if "lora" not in options:
        return hf.AutoModelForSequenceClassification.from_pretrained(folder)
    auto = hf.AutoModel if "pooling" in options else hf.AutoModelForSequenceClassification
    config = hf.AutoConfig.from_pretrained(folder / "base_config.json")
    module = peft.PeftModel.from_pretrained(auto.from_pretrained(base, config=config, dtype=torch.float32), folder)
    if "pooling" not in options:
        return module

    def pooled(**inputs):
        head, mask = load_file(folder / "classifier.safetensors"), inputs["attention_mask"][..., None]
        return F.linear((module(**inputs).last_hidden_state * mask).sum(1) / mask.sum(1), head["weight"], head["bias"])

    return pooled


@torch.no_grad()
def loss_of(hf, module, run_dir):
    outputs = module(**hf.AutoTokenizer.from_pretrained(run_dir / "ps/pretrained")(TEXTS, padding=True, return_tensors="pt"))
    return F.cross_entropy(getattr(outputs, "logits", outputs), LABELS).item()


@pytest.mark.parametrize("kind, server", [each for each in product(MODELS, CHANGED) if each != ("frozen", "fold")])
def test_a_saved_model_scores_what_its_run_recorded(hf, peft, models, tmp_path, kind, server):
    run_dir, (name, options) = run(tmp_path, models, kind, server), MODELS[kind]
    recorded = events(run_dir, "evaluation")[-1]["loss"]
    assert loss_of(hf, load(run_dir), run_dir) == pytest.approx(recorded, rel=1e-4)
    plain = without_kuiper(hf, peft, run_dir / "ps/pretrained", models / name, options)
    assert loss_of(hf, plain, run_dir) == pytest.approx(recorded, rel=0.03 if kind == "bfloat16" else 1e-4)


def test_a_job_that_starts_from_folded_weights_saves_them_too(hf, models, tmp_path):
    first = run(tmp_path, models, "lora", "fold")
    second = run(tmp_path, models, "lora", "none", init_from=str(first))
    start, *_, last = events(second, "evaluation")
    assert start["loss"] == pytest.approx(events(first, "evaluation")[-1]["loss"], rel=1e-5)
    assert loss_of(hf, load(second), second) == pytest.approx(last["loss"], rel=1e-4)
