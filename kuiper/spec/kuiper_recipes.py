"""Settings that Oort and FedScale fix in their code instead of conf.yml: preprocessing, optimizer and ALBERT.

Sources: training/{flLibs,learner,utils/utils_data}.py of Oort 05a3aa1, and
fedscale/{cloud/fllibs,cloud/execution/torch_client,dataloaders/utils_data}.py of FedScale 7ec441c.
"""

import json
import os
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from kuiper import registry
from kuiper.errors import SpecError
from kuiper.files.text import read_text
from kuiper.files.user_paths import expanded
from kuiper.spec.kuiper_keys import FEDSCALE, Dialect

UNSCALED = {"normalize": {"mean": 0, "std": 1}}
DIGITS = {"augment": ["random_flip"], "normalize": {"mean": 0.1307, "std": 0.3081}}
PREPROCESSING: dict[str, dict[str, Any]] = {
    "Mnist": DIGITS,
    "femnist": {**DIGITS, "size": 28, "resize": "stretch"},
    "cifar10": {"augment": ["random_crop_zeros", "random_flip"], **UNSCALED},
    "openImg": {
        "size": 96,
        "resize": "stretch",
        "normalize": {"mean": [0.4914, 0.4822, 0.4465], "std": [0.2023, 0.1994, 0.2010]},
    },
    "google_speech": {"augment": ["amplitude", "speed", "background_noise", "time_stretch", "time_shift"], **UNSCALED},
}
"""Parameters of our dataset, by Oort's name of it."""
IN_FEDSCALE = {"femnist": {"size": 32, "channels": 3}, "openImg": {"size": 256}}

ALBERT = "albert-base-v2"
STAND_IN = {"width": 768, "embedding": 128, "layers": 12, "heads": 12, "shared": True}
ALBERT_SETTINGS = (
    "vocab_size", "embedding_size", "hidden_size", "num_hidden_layers", "num_hidden_groups", "num_attention_heads",
    "intermediate_size", "inner_group_num", "hidden_act", "hidden_dropout_prob", "attention_probs_dropout_prob",
    "max_position_embeddings", "type_vocab_size", "initializer_range", "layer_norm_eps",
)  # fmt: skip
TEXTS = ("blog", "reddit", "stackoverflow", "user_texts")


@dataclass(frozen=True)
class Recipe:
    """The settings that one file implies.

    Attributes:
        written: its job_conf, in their keys.
        replaced: keys of job_conf that options or the axes of a study set. Their choices get no implied settings.
        data_dir: with variables resolved; the folder may exist on other hosts only.
    """

    dialect: Dialect
    written: Mapping[str, Any]
    replaced: Collection[str]
    data_dir: str

    @property
    def data_set(self) -> str:
        """Their name of the dataset; "" if an option replaces it."""
        return "" if "dataset" in self.replaced else str(self.written.get("data_set", "cifar10"))

    @property
    def lacks_noise(self) -> bool:
        """True if the speech data is on this machine, without the recordings of noise."""
        return os.path.isdir(self._path("train")) and not os.path.isdir(self._path("_background_noise_"))

    @property
    def names_albert(self) -> bool:
        """True if the file's model is ALBERT, and no option replaces it."""
        return self.written.get("model") == ALBERT and "model" not in self.replaced

    @property
    def albert_config(self) -> Path:
        """The file from which both programs read ALBERT's architecture."""
        return self._path(f"{ALBERT}-config.json")

    def why_stand_in(self) -> str:
        """Return the reason why kuiper's own transformer must replace ALBERT; "" if there is none."""
        own = self._sets("model", registry.table("model")["transformer"])
        if own := own + self._sets("dataset", ("tokenizer", "words", "predict")):
            return f"{own[0]} is set, which only that transformer supports"
        if self.data_set not in TEXTS:
            return "the dataset is not a folder of texts"
        if not all(map(find_spec, registry.table("model")["pretrained"]["_requires_"])):
            return "the extra is not installed; run pip install transformers peft timm, or '.[pretrained]' in a clone"
        return ""

    def albert(self) -> dict[str, Any]:
        """Return the choice of model for ALBERT, which both programs train from random weights.

        Raises:
            SpecError: its configuration in `data_dir` is not a JSON object.
        """
        if self.why_stand_in():
            return {"transformer": dict(STAND_IN)}
        parameters: dict[str, Any] = {"name": ALBERT, "weights": False}
        if os.path.isfile(self.albert_config):
            try:
                settings = json.loads(read_text(self.albert_config)).items()
            except (ValueError, AttributeError) as error:
                raise SpecError(f"{self.albert_config} is not a JSON object", "repair or remove it") from error
            parameters["config"] = {key: value for key, value in settings if key in ALBERT_SETTINGS}
        given = self._sets("model", parameters)
        return {"pretrained": {key: value for key, value in parameters.items() if f"model.{key}" not in given}}

    def defaults(self) -> dict[str, Any]:
        """Return the implied settings in our keys; the file's own keys override them."""
        return {f"dataset.{name}": value for name, value in self._preprocessing().items()} | self._optimizer()

    def _preprocessing(self) -> dict[str, Any]:
        found = dict(PREPROCESSING.get(self.data_set, {}))
        if self.dialect is FEDSCALE:
            found |= IN_FEDSCALE.get(self.data_set, {})
        elif self.data_set == "openImg" and self.written.get("model") == "inception_v3":
            found["size"] = 299
        if self.data_set == "google_speech" and self.lacks_noise:
            found["augment"] = [name for name in found["augment"] if name != "background_noise"]
        if self.names_albert and not self.why_stand_in() and self.written.get("data_map_file") not in (None, "", "."):
            found["drop_last"] = True  # FedScale's map has one row per whole block
        return found

    def _optimizer(self) -> dict[str, Any]:
        fedscale = self.dialect is FEDSCALE
        if self.written.get("task") not in (("nlp",) if fedscale else ("nlp", "text_clf")):
            return {}
        asks_for_sgd = self._sets("optimizer", ("momentum", "nesterov", "dampening"))
        needs_sgd = self.written.get("gradient_policy") in ("scaffold", "fednova")
        if asks_for_sgd or needs_sgd or "optimizer" in (*self.written, *self.replaced):
            return {}
        name, decay = ("Adam", 0.0) if fedscale else ("AdamW", 5e-4)
        choice: Any = name.lower()
        if self.names_albert and not self.why_stand_in():
            exempt = {"params": ["*bias", "*LayerNorm.weight"], "weight_decay": 0.0}
            choice = {"_target_": f"torch.optim.{name}", "param_groups": [exempt]}
        rate = self.dialect.parameters["sgd"]["lr"]
        return {"optimizer": choice, "optimizer.lr": rate, "optimizer.weight_decay": decay}

    def _sets(self, group: str, parameters: Collection[str]) -> list[str]:
        return [key for name in parameters if (key := f"{group}.{name}") in (*self.written, *self.replaced)]

    def _path(self, name: str) -> Path:
        return Path(expanded(self.data_dir), name)
