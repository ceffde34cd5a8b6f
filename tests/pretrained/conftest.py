"""Tiny random models in folders. The optional libraries are imported by fixtures, so collection works without them."""

from pathlib import Path
from typing import Any

import pytest
import torch

from kuiper.models.pretrained.checkpoint import library
from tests.pretrained.jobs import WORDS


@pytest.fixture(scope="session")
def hf() -> Any:
    return library("transformers")


@pytest.fixture(scope="session")
def peft() -> Any:
    return library("peft")


@pytest.fixture(scope="session")
def models(hf: Any, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with bert (a masked LM, so without pooler), gpt2 (bfloat16, no padding token), llama (float16), vit and timm."""
    import timm
    import tokenizers

    root = tmp_path_factory.mktemp("models")
    torch.manual_seed(0)
    size = {"hidden_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2, "intermediate_size": 32,
            "hidden_dropout_prob": 0.0, "attention_probs_dropout_prob": 0.0, "initializer_range": 0.3}
    vocabulary = {word: number for number, word in enumerate(["[PAD]", *WORDS, "[UNK]", "[CLS]", "[SEP]", "[MASK]"])}
    hf.BertTokenizer(vocab=vocabulary).save_pretrained(root / "bert")
    hf.BertForMaskedLM(hf.BertConfig(vocab_size=len(vocabulary), max_position_embeddings=16, **size)).save_pretrained(
        root / "bert")

    end = len(WORDS)
    words = tokenizers.Tokenizer(tokenizers.models.WordLevel({w: n for n, w in enumerate([*WORDS, "<end>"])}, "<end>"))
    words.pre_tokenizer = tokenizers.pre_tokenizers.Whitespace()
    hf.PreTrainedTokenizerFast(tokenizer_object=words, eos_token="<end>").save_pretrained(root / "gpt2")
    config = hf.GPT2Config(vocab_size=end + 4, n_positions=16, n_embd=16, n_layer=1, n_head=2, bos_token_id=end,
                           eos_token_id=end, initializer_range=0.3)
    hf.GPT2LMHeadModel(config).bfloat16().save_pretrained(root / "gpt2")

    hf.PreTrainedTokenizerFast(tokenizer_object=words, eos_token="<end>").save_pretrained(root / "llama")
    config = hf.LlamaConfig(vocab_size=end + 1, hidden_size=16, intermediate_size=32, num_hidden_layers=2,
                            num_attention_heads=2, initializer_range=0.3)
    hf.LlamaForCausalLM(config).half().save_pretrained(root / "llama")

    hf.ViTForImageClassification(hf.ViTConfig(image_size=16, patch_size=8, num_labels=7, **size)).save_pretrained(
        root / "vit")
    hf.ViTImageProcessor(size={"height": 16, "width": 16}, image_mean=[0.1, 0.2, 0.3]).save_pretrained(root / "vit")

    resnet = timm.create_model("test_resnet", zero_init_last=False, pretrained_cfg_overlay={"input_size": (3, 40, 40)})
    timm.models.save_for_hf(resnet, root / "timm", safe_serialization=True)
    return root
