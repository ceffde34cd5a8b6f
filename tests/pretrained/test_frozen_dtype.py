"""`frozen_dtype: bfloat16`: which tensors are halved, how they train and are saved, and the memory that this takes."""

import json
import weakref
from typing import Any, NamedTuple

import pytest
import torch
from safetensors.torch import load_file
from torch._subclasses.fake_tensor import FakeTensorMode
from torch.nn.functional import cross_entropy
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

from kuiper.analysis.saved_model import load
from kuiper.models.pretrained.model import pretrained
from kuiper.models.pretrained.tuning import add_lora, freeze_in_bfloat16
from kuiper.spec.schema import InvalidSpec
from tests.pretrained.jobs import builder, image_folder, text_table, write_spec
from tests.support.jobs import events
from tests.support.pretrained import LABELS, TEXTS, model
from tests.support.simulating import simulate

HALF = {"frozen_dtype": "bfloat16"}


def losses(run_dir) -> list[float]:
    return [event["loss"] for kind in ("step", "evaluation") for event in events(run_dir, kind)]


def test_frozen_matrices_are_rounded_and_all_other_tensors_are_exact(models) -> None:
    saved = load_file(models / "bert/model.safetensors")
    module = pretrained((), 3, str(models / "bert"), freeze=["bert", "!*.query"], **HALF)
    for name, tensor in module.bert.encoder.named_parameters("bert.encoder"):
        halved = tensor.dim() == 2 and ".query." not in name
        torch.testing.assert_close(tensor, saved[name].bfloat16() if halved else saved[name], rtol=0, atol=0)


@pytest.mark.parametrize("name, options, job", [
    ("llama", {"lora": {}}, {"task": "language"}),
    ("gpt2", {"lora": {"method": "ffa"}}, {"task": "language", "train_step": "model_loss", "precision": "bfloat16"}),
    ("bert", {"lora": {"targets": ["query", "word_embeddings"]}, "pooling": "mean"}, {}),
    ("vit", {"freeze": ["vit"]}, {}),
    ("timm", {"lora": {"targets": ["conv2"]}}, {}),
])
def test_training_follows_that_in_float32(models, tmp_path, name, options, job) -> None:
    image_folder(tmp_path)
    job = job | {"dataset": {"image_folder": {"root": str(tmp_path)}} if name in ("vit", "timm") else text_table(tmp_path)}
    full, half = (simulate(spec=write_spec(tmp_path, model=model(models / name, **options, **more), **job)) for more in ({}, HALF))
    assert losses(half) == pytest.approx(losses(full), rel=0.03) and losses(half) != losses(full)
    digests = {json.loads((each / "data.json").read_text())["frozen"] for each in (full, half)}
    assert len(digests) == 2


@pytest.mark.parametrize("options", [{"lora": {}}, {"freeze": ["bert.embeddings", "*.attention"]}])
def test_the_saved_model_has_the_trained_values_and_the_recorded_loss(hf, peft, models, tmp_path, options) -> None:
    job = {"model": model(models / "bert", **options, **HALF), "dataset": text_table(tmp_path), "eval_batch_size": 24}
    run_dir = simulate(spec=write_spec(tmp_path, **job))
    folder, saved = run_dir / "ps/pretrained", load_file(run_dir / "ps/model.safetensors")
    batch = hf.AutoTokenizer.from_pretrained(folder)(TEXTS, padding=True, return_tensors="pt")
    loaded, recorded = load(run_dir), losses(run_dir)[-1]
    torch.testing.assert_close({name: loaded.state_dict()[name] for name in saved}, saved, rtol=0, atol=0)
    assert cross_entropy(loaded(**batch).logits, LABELS).item() == pytest.approx(recorded, rel=1e-5)
    assert events(simulate(spec=write_spec(tmp_path, init_from=str(run_dir), **job)), "evaluation")[0]["loss"] == recorded

    if "lora" in options:
        config = hf.AutoConfig.from_pretrained(folder / "base_config.json")
        base = hf.AutoModelForSequenceClassification.from_pretrained(models / "bert", config=config)
        alone = peft.PeftModel.from_pretrained(base, folder)
    else:
        alone = hf.AutoModelForSequenceClassification.from_pretrained(folder)
    assert all(torch.equal(alone.state_dict()[name], value.float()) for name, value in saved.items())
    assert cross_entropy(alone(**batch).logits, LABELS).item() == pytest.approx(recorded, rel=0.03)


@pytest.mark.parametrize("options, message", [(HALF, "no weight is frozen"), ({"frozen_dtype": "int8"}, "bfloat16")])
def test_a_dtype_that_cannot_apply_is_refused(models, tmp_path, options, message) -> None:
    with pytest.raises(InvalidSpec, match=f"frozen_dtype.*{message}"):
        builder(tmp_path, model=model(models / "bert", **options), dataset=text_table(tmp_path))


class Allocated(TorchDispatchMode):
    """The peak of the bytes of all tensors that operators create, with or without values."""

    def __init__(self) -> None:
        super().__init__()
        self.alive, self.peak = weakref.WeakKeyDictionary(), 0

    def __torch_dispatch__(self, function: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        result = function(*args, **(kwargs or {}))
        given = {each.untyped_storage() for each in tree_leaves((args, kwargs)) if isinstance(each, torch.Tensor)}
        new = {each.untyped_storage() for each in tree_leaves(result) if isinstance(each, torch.Tensor)} - given
        if new:
            self.alive.update({storage: storage.nbytes() for storage in new})
            self.peak = max(self.peak, sum(self.alive.values()))
        return result


class Sizes(NamedTuple):
    """The number of trained parameters, and the bytes of the frozen tensors and of a step's activations."""

    parameters: int
    frozen: int
    training: int


def sizes_of_a_step(module: torch.nn.Module, tokens: int) -> Sizes:
    ids = torch.ones(1, tokens, dtype=torch.int64)
    with Allocated() as allocated:
        cross_entropy(module(ids).logits[0], ids[0]).backward()
    return Sizes(
        sum(each.numel() for each in module.parameters() if each.requires_grad),
        sum(each.nbytes for each in (*module.parameters(), *module.buffers()) if not each.requires_grad),
        training=allocated.peak,
    )


def sizes_without_values(hf: Any, config: Any, tokens: int) -> Sizes:
    """Build a model as `pretrained` does, from tensors that have only shapes and dtypes, and take a step."""
    with torch.device("meta"):
        module = add_lora(hf.LlamaForCausalLM(config), {}, [], "CAUSAL_LM", None, False)
    freeze_in_bfloat16(module)
    with FakeTensorMode():
        for layer in module.modules():
            for held in (layer._parameters, layer._buffers):
                held |= {name: torch.empty(each.shape, dtype=each.dtype, requires_grad=each.requires_grad)
                         for name, each in held.items() if each is not None}
        return sizes_of_a_step(module, tokens)


def test_lora_on_seven_billion_parameters_fits_in_24_gb(hf, models) -> None:
    real = sizes_of_a_step(pretrained((), 0, str(models / "llama"), True, True, lora={}, **HALF), 64)
    small = sizes_without_values(hf, hf.AutoConfig.from_pretrained(models / "llama"), 64)
    assert (small.parameters, small.frozen) == (real.parameters, real.frozen)
    assert small.training == pytest.approx(real.training, rel=0.1)

    config = hf.LlamaConfig()  # Llama 2 7B
    large = sizes_without_values(hf, config, 1024)
    assert large.frozen == pytest.approx(2 * 6_738_415_616, rel=1e-4)
    needed = large.frozen + large.training + 4 * 4 * large.parameters  # with the gradients and AdamW's two moments
    assert needed == pytest.approx(18.7e9, rel=0.02)  # as docs/pretrained.md says
