"""The tokenizer or image processor of a pretrained model, as datasets use it."""

import logging
from collections.abc import Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any

from torch import Tensor

from kuiper.errors import SpecError
from kuiper.models.pretrained.checkpoint import Checkpoint, library

if TYPE_CHECKING:
    from PIL.Image import Image

log = logging.getLogger(__name__)


class Preprocessor:
    """Turns texts or images into the inputs that a pretrained model was trained on.

    Args:
        name, revision, trust_remote_code: as in `Checkpoint`.
        _loads_head: False if the job does not start from the checkpoint's classification head.
    """

    def __init__(
        self, name: str, revision: str | None = None, trust_remote_code: bool = False, _loads_head: bool = True
    ) -> None:
        self.checkpoint, self._loads_head = Checkpoint(name, revision, trust_remote_code), _loads_head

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
        """The tokenizer, set up for training. It pads with the end-of-text token if it has no padding token.

        Raises:
            SpecError: the model takes images, or has no tokenizer.
        """
        name = self.checkpoint.name
        if self.takes_images:
            raise SpecError(f"{name} takes images, and the dataset has texts", "choose a text model", key="model.name")
        tokenizer = self.checkpoint.load("AutoTokenizer")
        self._saved_side = tokenizer.padding_side
        # Decoders pad on the left to generate. In training, only padding on the right leaves positions unchanged.
        if supports(self.config, "AutoModelForCausalLM") and getattr(self.config, "summary_type", None) != "last":
            tokenizer.padding_side = "right"
        # Without tokenizer files, transformers returns one that maps every word to the unknown token.
        if len(tokenizer) <= len(tokenizer.all_special_ids):
            raise SpecError(
                f"{name} has no tokenizer", "save one there with `tokenizer.save_pretrained`", key="model.name"
            )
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
                f"{self.checkpoint.name} is not an image classifier, and the dataset has images",
                "choose an image model, such as timm/resnet18.a1_in1k",
                key="model.name",
            )
        return self.checkpoint.load("AutoImageProcessor")

    def check_length(self, length: int, pair: bool = False) -> None:
        """Raise SpecError unless the model accepts `length` tokens, and the special tokens leave room for text."""
        least = self.tokenizer.num_special_tokens_to_add(pair) + 1 + pair
        positions = getattr(self.config.get_text_config(), "max_position_embeddings", None) or 0
        most = min(limit for limit in (self.tokenizer.model_max_length, positions) if limit > 0)
        if not least <= length <= most:
            raise SpecError(
                f"is {length}, and {self.checkpoint.name} takes {least} to {most} tokens",
                f"write `length: {min(max(length, least), most)}`",
                key="dataset.length",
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
        second = self._separated(pairs)
        options = {"truncation": True, "return_attention_mask": True, "return_tensors": "pt"}
        encoded = self.tokenizer(list(texts), second, padding=True, max_length=length, **options)
        if not encoded["input_ids"].numel():  # only empty texts, and no special tokens
            encoded = self.tokenizer(list(texts), second, padding="max_length", max_length=1, **options)
        return dict(encoded)

    def _documents(self, texts: Sequence[str], pairs: Sequence[str] | None, length: int) -> dict[str, Tensor]:
        """Tokenize a batch for a causal model: a text that is not truncated ends with the end-of-text token."""
        rows = self.tokenizer(list(texts), self._separated(pairs), truncation=True, max_length=length)["input_ids"]
        ids = {"input_ids": [self._ended(row)[:length] or [self.tokenizer.pad_token_id] for row in rows]}
        return dict(self.tokenizer.pad(ids, return_attention_mask=True, return_tensors="pt"))

    def _document(self, text: str) -> list[int]:
        """Return `encode` with the end-of-text token, unless the tokenizer adds that to every block."""
        adds_it = self.tokenizer("a")["input_ids"][-1:] == [self.tokenizer.eos_token_id]
        tokens = self.encode(text)
        return tokens if adds_it or not tokens else self._ended(tokens)

    def _ended(self, tokens: list[int]) -> list[int]:
        end = self.tokenizer.eos_token_id
        return tokens if end is None or tokens[-1:] == [end] else [*tokens, end]

    def _separated(self, pairs: Sequence[str] | None) -> list[str] | None:
        """Start each second text with a newline, or else a space, if the tokenizer puts nothing between a pair."""
        if pairs is None:
            return None
        if self.tokenizer.num_special_tokens_to_add(True) > self.tokenizer.num_special_tokens_to_add(False):
            return list(pairs)
        separator = "\n" if set(self.encode("\n")) - {self.tokenizer.unk_token_id} else " "
        return [separator + text for text in pairs]

    def _head_classes(self, count: int) -> list[str]:
        """Return the class names of the checkpoint's head if a job with `count` classes keeps it and it has names."""
        config = self.config
        heads = ("ForSequenceClassification", "ForImageClassification")
        has_head = config.model_type == "timm_wrapper" or any(one.endswith(heads) for one in config.architectures or ())
        names = [str(name) for _, name in sorted((config.id2label or {}).items())]
        return names if self._loads_head and has_head and len(names) == count and "LABEL_0" not in names else []

    def _in_head_order(self, names: Sequence[str]) -> list[str]:
        """Return class names in the order of the kept head, ignoring case; [] unless it has exactly these classes."""
        head, own = [name.casefold() for name in self._head_classes(len(names))], {n.casefold(): n for n in names}
        return [own[name] for name in head] if sorted(head) == sorted(own) else []

    def _check_classes(self, names: Sequence[str], listed: bool) -> None:
        """Warn if the kept head may give a dataset's classes another meaning. `listed`: the user chose their order."""
        head, ordered = self._head_classes(len(names)), self._in_head_order(names)
        if not head or ordered == list(names) or (not ordered and (listed or all(map(str.isdigit, names)))):
            return
        order = f"the order {ordered}" if ordered else "the head's order if that is wrong"
        log.warning(
            "%s keeps its head, whose classes %.200s stand for the dataset's %.200s: give the dataset %s "
            "(`classes` of a table)", self.checkpoint.name, head, list(names), order,
        )  # fmt: skip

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
