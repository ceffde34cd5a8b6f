"""A trained model in the format of transformers or peft, which loads without kuiper."""

import copy
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import torch
from safetensors.torch import load_file, save_file
from torch import Tensor, nn

from kuiper.models.pretrained.checkpoint import Checkpoint, library, quiet
from kuiper.models.pretrained.model import auto_class_of, load_checkpoint
from kuiper.models.pretrained.pooling import MeanPooled
from kuiper.models.pretrained.preprocessor import Preprocessor
from kuiper.models.pretrained.tuning import freeze_in_bfloat16, freeze_parameters, has_adapter, in_adapter

BASE_CONFIG = "base_config.json"
"""The configuration of an adapter's base model. As config.json it would make the folder look like a whole model."""
ADAPTER = "adapter_model.safetensors"
CLASSIFIER = "classifier.safetensors"
"""The linear layer of `MeanPooled`, for which transformers has no class."""


class Exporter:
    """Writes a model or its adapter, with the tokenizer or image processor and the class names.

    Args:
        module: as `pretrained` returned it.
        preprocessor: of that model.
        names: of the classes; () if they are only numbered.
        changed: names of the tensors that may differ from those of the pretrained model.
    """

    def __init__(
        self, module: Any, preprocessor: Preprocessor, names: Sequence[str] = (), changed: Collection[str] = ()
    ) -> None:
        self._module, self._preprocessor, self._names = module, preprocessor, names
        self._changed = changed
        self._adapter = has_adapter(module)

    def saves(self, name: str) -> bool:
        """Tell whether a tensor of the state dict is saved. Of an adapter's base model, only changed ones are."""
        return not self._adapter or in_adapter(name) or name in self._changed

    def write(self, folder: Path, weights: Mapping[str, Tensor]) -> None:
        """Write the module with `weights`, which are copies of its saved tensors."""
        module, preprocessor, prefix = self._module, self._preprocessor, ""
        if isinstance(module, MeanPooled):
            layer = {name: weights[f"classifier.{name}"] for name in module.classifier.state_dict()}
            save_file(layer, folder / CLASSIFIER)
            module, prefix = module.backbone, "backbone."
        if self._names:
            module.config.id2label = dict(enumerate(self._names))
            module.config.label2id = {name: number for number, name in enumerate(self._names)}
        tied: dict[int, Tensor] = {}
        state = module.state_dict(keep_vars=True)
        saved = [name for name in state if self.saves(prefix + name)]
        for name in saved:
            state[name] = tied.setdefault(id(state[name]), weights[prefix + name])
        with quiet():
            if self._adapter:
                module.save_pretrained(folder, state_dict=state, save_embedding_layers=False)
                (folder / "README.md").unlink(missing_ok=True)  # an empty model card
                if of_base := {name: weights[prefix + name] for name in saved if not in_adapter(name)}:
                    # peft writes only the adapter, but loads every tensor of the file.
                    save_file(load_file(folder / ADAPTER) | of_base, folder / ADAPTER, {"format": "pt"})
            else:
                module.save_pretrained(folder, state_dict=state)
            module.config.dtype = torch.float32  # transformers would round the trained tensors to that of frozen ones
            module.config.to_json_file(folder / (BASE_CONFIG if self._adapter else "config.json"))
            if preprocessor.takes_images:
                preprocessor.image_processor.save_pretrained(folder)
            else:
                tokenizer = _without_batch_settings(preprocessor.tokenizer)
                tokenizer.padding_side = preprocessor._saved_side
                tokenizer.save_pretrained(folder)


def load_export(folder: Path, base: Checkpoint, per_token: bool, causal: bool, options: Mapping[str, Any]) -> nn.Module:
    """Load what `Exporter` wrote; only an adapter needs its `base` model. `options` are those of `pretrained`.

    Raises:
        SpecError: the model or the base model cannot be loaded.
    """
    pooling = options.get("pooling", "model")
    module = _load_model(folder, base, partial(auto_class_of, per_token=per_token, causal=causal, pooling=pooling))
    if pooling == "mean":
        module = MeanPooled(module)
        module.classifier.load_state_dict(load_file(folder / CLASSIFIER))
    if options.get("frozen_dtype") == "bfloat16":
        if not has_adapter(module):  # peft has frozen the base model of an adapter
            freeze_parameters(module, options.get("freeze", ()))
        freeze_in_bfloat16(module)
    return module


def _load_model(folder: Path, base: Checkpoint, auto_class: Callable[[Any], str]) -> nn.Module:
    if not (folder / BASE_CONFIG).exists():
        whole = Checkpoint(str(folder.absolute()), trust_remote_code=base.trust_remote_code)
        module: nn.Module = whole.load(auto_class(whole.load("AutoConfig")), use_safetensors=True, use_kernels=False)
        return module
    settings = library("transformers").AutoConfig.from_pretrained(
        folder / BASE_CONFIG, trust_remote_code=base.trust_remote_code
    )
    module, _ = load_checkpoint(base, auto_class(settings), settings)
    (folder / ADAPTER).stat()  # without it, peft would try a pickle and then the Hub
    module = library("peft").PeftModel.from_pretrained(module, folder, torch_device="cpu")
    return module


def _without_batch_settings(tokenizer: Any) -> Any:
    """Copy a tokenizer without the truncation and padding of its last call, which it would save."""
    tokenizer = copy.deepcopy(tokenizer)
    if backend := getattr(tokenizer, "backend_tokenizer", None):
        backend.no_truncation()
        backend.no_padding()
    return tokenizer
