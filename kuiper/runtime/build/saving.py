"""Build the writer that saves the trained model."""

import math
from pathlib import Path
from typing import Any

from torch import nn

from kuiper import registry
from kuiper._base.memory.pieces import is_large
from kuiper.agent.survey import memory_limit
from kuiper.config.bounds.saved_model import kept_model
from kuiper.data import Dataset
from kuiper.data.preprocessing import preprocessing_of
from kuiper.learner import FlatModel, Learner
from kuiper.learner.saved import ModelWriter, source_digests
from kuiper.models.pretrained.export import Exporter
from kuiper.models.pretrained.tuning import has_adapter
from kuiper.models.weights import weight_names
from kuiper.runtime.build.model import offered
from kuiper.runtime.build.scoring import deciding_metric
from kuiper.runtime.build.settings import Settings

_HELD_SHARE = 0.05
"""A model that needs more of the memory is written at each evaluation, instead of being held for a stop."""


def build_model_writer(settings: Settings, learner: Learner, folder: Path) -> ModelWriter:
    """Build the writer for a learner's model. Jobs of a study save none by default."""
    module, data = learner.model.module, learner.data
    about = _describe(settings.conf, data, module)
    exporter = None
    if settings.preprocessor:
        exporter = Exporter(module, settings.preprocessor, data.names, _changed_tensors(settings, learner.model))
    count = sum(each.numel() for name, each in module.named_parameters() if exporter is None or exporter.saves(name))
    is_requested = settings.values.save_model and (exporter or is_large(count))
    is_too_large = is_large(count) and 4 * count > _HELD_SHARE * (memory_limit() or math.inf)
    return ModelWriter(
        folder,
        kept_model(settings.config),
        about,
        deciding_metric(settings, learner.model.task),
        exporter,
        preprocessing_of(data, about["dataset"]),
        "write" if is_requested or is_too_large else "hold",
    )


def _changed_tensors(settings: Settings, model: FlatModel) -> set[str]:
    """Return the names of the tensors that training can change, or that `init_from` has replaced."""
    names = {*model.trainable, *model.statistics}
    if (weights := settings.config["job"].get("weights")) and has_adapter(model.module):
        names.update(weight_names(Path(weights["file"])))
    return names


def _describe(conf: registry.Conf, data: Dataset, module: nn.Module) -> dict[str, Any]:
    """Return the information that is needed to build a saved model again."""
    model = conf["model"]
    target = {key: model[key] for key in ("_name_", "_target_", "_inline_", "_args_") if key in model}
    about = {
        "model": target | registry.target_parameters(model),
        "shape": data.shape,
        "classes": data.classes,
        "offered": offered(conf, data),
        "names": data.names,
        "task": conf["task"]["_name_"] if "task" in conf else "classification",
        "dataset": conf["dataset"]["_name_"],
        "unit": registry.unit(conf),
    }
    if sources := source_digests(module, model["_target_"]):
        about["sources"] = sources
    return about
