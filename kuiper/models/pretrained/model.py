"""`model: pretrained`: a model of transformers or timm with the head that the dataset needs."""

import logging
from collections.abc import Mapping, Sequence
from difflib import get_close_matches
from types import MappingProxyType
from typing import Any

import torch
from torch import nn

from kuiper.errors import SpecError
from kuiper.models.pretrained.checkpoint import Checkpoint, library
from kuiper.models.pretrained.pooling import MeanPooled
from kuiper.models.pretrained.preprocessor import Preprocessor, supports
from kuiper.models.pretrained.tuning import add_lora, freeze_in_bfloat16, freeze_parameters, head_modules

log = logging.getLogger(__name__)

PRETRAINED = f"{__name__}.pretrained"
"""The `_target_` of a pretrained model."""
IMAGES, TEXTS = "AutoModelForImageClassification", "AutoModelForSequenceClassification"
CAUSAL, MASKED = "AutoModelForCausalLM", "AutoModelForMaskedLM"
BACKBONE = "AutoModel"
_PEFT_TASKS = {BACKBONE: "FEATURE_EXTRACTION", TEXTS: "SEQ_CLS", CAUSAL: "CAUSAL_LM"}


def pretrained(
    shape: tuple[int, ...],
    classes: int,
    name: str,
    per_token: bool = False,
    causal: bool = False,
    revision: str | None = None,
    weights: bool = True,
    config: Mapping[str, Any] | None = MappingProxyType({}),
    freeze: Sequence[str] = (),
    lora: Mapping[str, Any] | None = None,
    trust_remote_code: bool = False,
    pooling: str = "model",
    frozen_dtype: str = "float32",
) -> nn.Module:
    """Load a model from the Hugging Face Hub or a folder, in training mode. Trainable tensors are float32.

    Args:
        shape: of one sample; unused, because the model's own preprocessing sets it.
        classes: outputs of a classification head. A head of another size is replaced by a new one.
        name, revision, trust_remote_code: as in `Checkpoint`.
        per_token: build a language model instead of a classifier.
        causal: the language model predicts the next token instead of masked ones.
        weights: False builds the architecture with random weights.
        config: values that replace those of the model's config.json.
        freeze: patterns of parameters that are not trained; see `freeze_parameters`.
        lora: options of a LoRA adapter; see `add_lora`.
        pooling: of a text classifier: "model" for the head of transformers, or "mean".
        frozen_dtype: "float32", or "bfloat16" to halve the memory of frozen weights; see `freeze_in_bfloat16`.

    Returns:
        A `transformers.PreTrainedModel`, or a `peft.PeftModel` with `lora`; with mean pooling, a `MeanPooled` of it.

    Raises:
        SpecError: the model cannot be loaded or does not fit the task, or an option does not fit the model.
    """
    if lora is not None and not weights:
        raise SpecError("an adapter needs pretrained weights", "remove `lora` or `weights: false`", key="model.lora")
    preprocessor = Preprocessor(name, revision, trust_remote_code)
    settings = preprocessor.config
    _override(settings, config or {})
    auto_class = auto_class_of(settings, per_token, causal, pooling)
    if not per_token:
        settings.num_labels = classes
        # timm saves the number a second time, and transformers would pass both to it.
        (getattr(settings, "model_args", None) or {}).pop("num_classes", None)
    if auto_class == TEXTS:  # a decoder finds the last token of each text by it
        settings.get_text_config().pad_token_id = preprocessor.tokenizer.pad_token_id
    if weights:
        stored = settings.dtype if frozen_dtype == "bfloat16" else None  # a float32 copy may not fit in memory
        module, new = load_checkpoint(preprocessor.checkpoint, auto_class, settings, stored or torch.float32)
        if lora is not None:
            module = add_lora(module, lora, new, _PEFT_TASKS.get(auto_class), revision, auto_class in (IMAGES, TEXTS))
    else:
        build = getattr(library("transformers"), auto_class).from_config
        module = build(settings, dtype=torch.float32, trust_remote_code=trust_remote_code)
    if auto_class == BACKBONE:
        module = MeanPooled(module)
    freeze_parameters(module.train(), freeze)
    if frozen_dtype == "bfloat16":
        freeze_in_bfloat16(module)
    return module


def auto_class_of(settings: Any, per_token: bool, causal: bool, pooling: str) -> str:
    """Return the name of the auto class that puts the task's head on a model.

    Raises:
        SpecError: the architecture has no such head.
    """
    about, key = f"{settings.name_or_path} ({settings.model_type})", "model.name"
    if pooling == "mean":
        if per_token or supports(settings, IMAGES) or getattr(settings, "is_encoder_decoder", False):
            raise SpecError(
                "mean is for classifying texts with an encoder or a decoder", "remove it", key="model.pooling"
            )
        return BACKBONE
    if not per_token:
        for auto_class in (IMAGES, TEXTS):
            if supports(settings, auto_class):
                return auto_class
        raise SpecError(
            f"{about} has no classification head in transformers", "choose a text or an image classifier", key=key
        )
    if getattr(settings, "is_encoder_decoder", False):
        raise SpecError(f"{about} is an encoder-decoder model", "choose a causal or a masked language model", key=key)
    # transformers also builds a "causal" BERT, which attends to the very token that it should predict.
    bidirectional = supports(settings, MASKED) and not getattr(settings, "is_decoder", False)
    # XLNet counts as causal there too, and hides nothing without a permutation mask.
    if not bidirectional and (not supports(settings, CAUSAL) or getattr(settings, "attn_type", None) == "bi"):
        raise SpecError(
            f"{about} is not a language model that kuiper can train",
            "choose a causal or a masked language model",
            key=key,
        )
    if causal == bidirectional:
        own, asked = ("masked", "next") if bidirectional else ("next", "masked")
        raise SpecError(
            f"{about} predicts {own} tokens, and the dataset's targets are {asked} tokens",
            f"set `predict: {own}` in the dataset, or choose another model",
            key=key,
        )
    return CAUSAL if causal else MASKED


def _override(settings: Any, values: Mapping[str, Any]) -> None:
    for key, value in values.items():
        if not hasattr(settings, key):
            near = get_close_matches(key, settings.to_dict(), cutoff=0.4)
            raise SpecError(
                f"{settings.name_or_path} has no setting {key!r}",
                f"did you mean {' or '.join(near)}?" if near else "use the keys of the model's config.json",
                key="model.config",
            )
        whole = isinstance(value, int) and isinstance(getattr(settings, key), float)
        try:
            setattr(settings, key, float(value) if whole else value)
        except Exception as error:  # huggingface_hub's validation errors derive from nothing more specific
            reason = " ".join(str(error).split())
            raise SpecError(f"{key} is {value!r}: {reason}", "correct the value", key="model.config") from error


def load_checkpoint(
    checkpoint: Checkpoint, auto_class: str, settings: Any, dtype: torch.dtype = torch.float32
) -> tuple[nn.Module, list[str]]:
    """Return the model, and the names of the parameters that the checkpoint did not supply."""
    module, report = checkpoint.load(
        auto_class,
        config=settings,
        dtype=dtype,
        use_kernels=False,  # on a GPU, the default downloads layers from the Hub and imports them
        use_safetensors=None if checkpoint.folder else True,  # nothing from the network is unpickled
        ignore_mismatched_sizes=True,
        output_loading_info=True,
    )
    absent = {*report["missing_keys"], *(key for key, *_ in report["mismatched_keys"])}
    new = [name for name, _ in module.named_parameters() if name in absent]
    if auto_class == BACKBONE:
        new = [name for name in new if not name.startswith("pooler.")]
    heads = () if auto_class == BACKBONE else tuple(f"{name}." for name in head_modules(module))
    # A masked language model is saved without the pooler, which only classifiers use.
    if lost := [name for name in new if not name.startswith(heads) and ".pooler." not in name]:
        raise SpecError(
            f"{checkpoint.name} has no fitting weights for {len(lost)} parameters, such as {lost[0]}",
            "remove the keys of `config` that change shapes, or set `weights: false` to train from scratch",
            key="model.name",
        )
    if new:
        level = logging.INFO if auto_class in (IMAGES, TEXTS) else logging.WARNING
        log.log(level, "%s: newly initialized: %s", checkpoint.name, ", ".join(new))
    return module, new
