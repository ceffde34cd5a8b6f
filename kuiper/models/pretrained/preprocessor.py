"""The tokenizer or image processor of a pretrained model, as datasets use it."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any

from torch import Tensor

from kuiper.errors import SpecError
from kuiper.models.pretrained.checkpoint import Checkpoint, library

if TYPE_CHECKING:
    from PIL.Image import Image


class Preprocessor:
    """Turns texts or images into the inputs that a pretrained model was trained on.

    Args:
        name, revision, trust_remote_code: as in `Checkpoint`.
    """

    def __init__(self, name: str, revision: str | None = None, trust_remote_code: bool = False) -> None:
        self.checkpoint = Checkpoint(name, revision, trust_remote_code)

    @cached_property
    def config(self) -> Any:
        """The model's configuration."""
        return self.checkpoint.load("AutoConfig")

    @property
    def takes_images(self) -> bool:
        """True for an image model, False for a text model."""
        return supports(self.config, "AutoModelForImageClassification")

    @property
    def size(self) -> int:
        """Number of embeddings of the model, which may exceed the tokenizer's number of tokens."""
        return int(self.config.get_text_config().vocab_size)

    @cached_property
    def tokenizer(self) -> Any:
        """The tokenizer. It pads on the right, with the end-of-text token if it has no padding token.

        Raises:
            SpecError: the model takes images, or has no tokenizer.
        """
        name = self.checkpoint.name
        if self.takes_images:
            raise SpecError(f"model.name: {name} takes images, and the dataset has texts", "choose a text model")
        tokenizer = self.checkpoint.load("AutoTokenizer", padding_side="right")
        # Without tokenizer files, transformers returns one that maps every word to the unknown token.
        if len(tokenizer) <= len(tokenizer.all_special_ids):
            raise SpecError(f"model.name: {name} has no tokenizer", "save one there with `tokenizer.save_pretrained`")
        if tokenizer.pad_token is None:
            tokenizer.pad_token = tokenizer.eos_token or tokenizer.unk_token
        return tokenizer

    @cached_property
    def image_processor(self) -> Any:
        """The image processor.

        Raises:
            SpecError: the model takes texts, or has no image processor.
        """
        if not self.takes_images:
            raise SpecError(
                f"model.name: {self.checkpoint.name} is not an image classifier, and the dataset has images",
                "choose an image model, such as timm/resnet18.a1_in1k",
            )
        return self.checkpoint.load("AutoImageProcessor")

    def check_length(self, length: int, pair: bool = False) -> None:
        """Raise SpecError unless the model accepts `length` tokens, and the special tokens leave room for text."""
        least = self.tokenizer.num_special_tokens_to_add(pair) + 1 + pair
        positions = getattr(self.config.get_text_config(), "max_position_embeddings", None) or 0
        most = min(limit for limit in (self.tokenizer.model_max_length, positions) if limit > 0)
        if not least <= length <= most:
            raise SpecError(
                f"dataset.length: is {length}, and {self.checkpoint.name} takes {least} to {most} tokens",
                f"write `length: {min(max(length, least), most)}`",
            )

    @property
    def definition(self) -> str:
        """A description that changes whenever the tokenizer does, for caches of tokens."""
        backend = getattr(self.tokenizer, "backend_tokenizer", None)
        return str(backend.to_str() if backend else (self.checkpoint, sorted(self.tokenizer.get_vocab().items())))

    def encode(self, text: str) -> list[int]:
        """Return all tokens of a text, without special tokens."""
        return list(self.tokenizer(text, add_special_tokens=False, verbose=False)["input_ids"])

    def texts(self, texts: Sequence[str], pairs: Sequence[str] | None, length: int) -> dict[str, Tensor]:
        """Tokenize a batch, truncated to `length` tokens and padded to its longest text."""
        second = None if pairs is None else list(pairs)
        options = {"truncation": True, "return_attention_mask": True, "return_tensors": "pt"}
        encoded = self.tokenizer(list(texts), second, padding=True, max_length=length, **options)
        if not encoded["input_ids"].numel():  # only empty texts, and no special tokens
            encoded = self.tokenizer(list(texts), second, padding="max_length", max_length=1, **options)
        return dict(encoded)

    def image(self, image: Image) -> Tensor:
        """Resize, crop and normalize an RGB image to a tensor (channels, height, width)."""
        pixels: Tensor = self.image_processor(image, return_tensors="pt")["pixel_values"][0]
        return pixels


def supports(config: Any, auto_class: str) -> bool:
    """Tell whether an auto class of transformers has a model for this configuration."""
    if auto_class in (getattr(config, "auto_map", None) or ()):
        return True
    return type(config) in getattr(library("transformers"), _MAPPINGS[auto_class])


_MAPPINGS = {
    "AutoModelForImageClassification": "MODEL_FOR_IMAGE_CLASSIFICATION_MAPPING",
    "AutoModelForSequenceClassification": "MODEL_FOR_SEQUENCE_CLASSIFICATION_MAPPING",
    "AutoModelForCausalLM": "MODEL_FOR_CAUSAL_LM_MAPPING",
    "AutoModelForMaskedLM": "MODEL_FOR_MASKED_LM_MAPPING",
}
