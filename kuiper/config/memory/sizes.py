"""Sizes of a job's model, activations and data, as far as the spec determines them."""

import math
from dataclasses import dataclass
from itertools import pairwise

from kuiper.config.sizes import Conf, declared, samples, shape

FLOAT = 4
LIBRARIES = 280_000_000
"""Resident bytes of Python, PyTorch's CPU build and kuiper after a training step."""
SMALL_BYTES = 1 << 28
"""That of `kuiper.data.source`: a dataset of at most this size is kept as tensors, on the device."""
EVALUATED, REESTIMATED = 1000, 250
"""Default outputs of a forward pass in evaluation, and samples of one that re-estimates BatchNorm's statistics."""
_RESNETS = {18: (64, 2727, 19), 34: (64, 5195, 31), 20: (16, 1060, 24), 32: (16, 1820, 38), 56: (16, 3340, 66)}
"""By depth: the default width, parameters per squared width, and activations per pixel and width."""
_VGGS = {11: (9_226_000, 390), 13: (9_411_000, 580), 16: (14_723_000, 630), 19: (20_035_000, 690)}
"""By depth: parameters, and activations per pixel."""


@dataclass(frozen=True)
class Sizes:
    """The parts that the memory of a process is made of. All but `parameters` are in bytes.

    Attributes:
        parameters: values of one copy of the model; None if only building it tells.
        frozen: tensors that a process holds once.
        training, evaluation: activations and temporaries of one batch.
        data: samples that every process keeps in memory; None if only loading them tells.
        private: the tensors that one client keeps to itself.
        node_state: everything that the store of states holds for one node, including those tensors.
        messages, upload, server_state: the results of `server_message` in a round, one client's upload, and the `state`
            of `server_update` after one round.
    """

    parameters: int | None = None
    frozen: int = 0
    training: int = 0
    evaluation: int = 0
    data: int | None = None
    libraries: int = LIBRARIES
    private: int = 0
    messages: int = 0
    upload: int = 0
    server_state: int = 0
    node_state: int = 0


def sizes_of(conf: Conf) -> Sizes:
    """Return the sizes of a resolved job that follow from its spec."""
    dataset, model = conf["dataset"], conf["model"]
    sides, classes, count = shape(dataset), dataset.get("_classes_"), samples(dataset)
    classes = dataset.get(classes, classes)
    if sides is None or not all(isinstance(side, int) for side in sides):
        return Sizes()
    tokens, data = dataset.get("_inputs_") == "tokens", None
    if count is not None:
        data = _data_bytes(dataset, (count + dataset.get("test_samples", count // 6)) * math.prod(sides))
    known = isinstance(classes, int) and (not tokens or dataset["_classes_"] == "tokens")  # and the vocabulary
    per_sample = _per_sample(model, sides, classes) if known else None
    if per_sample is None:
        return Sizes(data=data)
    parameters, training, evaluation = per_sample
    at_once = conf["eval_batch_size"] or max(1, EVALUATED // (sides[0] if tokens else 1))
    evaluated = min(at_once, dataset.get("test_samples") or at_once)
    size = declared("model", model, "_size_") or {}
    if model.get("_batch_norm_") == {} and conf["buffers"] == "reestimate":
        evaluated = max(evaluated, min(at_once, REESTIMATED))
    return Sizes(
        parameters,
        training=FLOAT * training * conf["batch_size"],
        evaluation=FLOAT * evaluation * evaluated,
        data=data,
        libraries=LIBRARIES + size.get("libraries", 0),
    )


def _data_bytes(dataset: Conf, values: int) -> int:
    if dataset.get("_inputs_") == "tokens":
        return 16 * values  # inputs and targets in int64
    storage = dataset.get("storage", "memory")
    if storage == "memory" or (storage == "auto" and FLOAT * values <= SMALL_BYTES):
        return FLOAT * values
    return values if storage == "auto" else 0  # pixels stay bytes, or on disk


def _per_sample(model: Conf, sides: tuple[int, ...], classes: int) -> tuple[int, int, int] | None:
    """Return the parameters of a built-in model, and its values per sample in training and in evaluation."""
    if size := declared("model", model, "_size_"):
        pixels = math.prod(sides[1:])
        parameters = size["plus"] + size.get("pixels", 0) * pixels + size["classes"] * classes
        return max(1, parameters), size["training"] * pixels, size["evaluation"] * pixels
    length, pixels = sides[0], math.prod(sides[1:])
    match declared("model", model, "_name_"):
        case "mlp" | "thesis_mnist" | "softmax":
            widths = [math.prod(sides), *model.get("hidden", ()), classes]
            parameters = sum((inputs + 1) * outputs for inputs, outputs in pairwise(widths))
            return parameters, 2 * sum(widths), 2 * max(widths[1:])
        case "fedavg_cnn":
            pooled = math.prod(max(1, (side + 6 * model["padding"] - 12) // 4) for side in sides[1:])
            return 53_000 + 32_768 * pooled + 513 * classes, 130 * pixels, 64 * pixels
        case "cifar_resnet":
            usual, weights, activations = _RESNETS[model["depth"]]
            width = model["width"] or usual
            return weights * width**2 + 8 * width * classes, activations * width * pixels, 5 * width * pixels
        case "cifar_vgg":
            parameters, activations = _VGGS[model["depth"]]
            return parameters + 513 * classes, activations * pixels, 192 * pixels
        case "transformer":
            width, embedding, layers = model["width"], model["embedding"] or model["width"], model["layers"]
            parameters = (classes + length + width) * embedding + 12 * (1 if model["shared"] else layers) * width**2
            return parameters, length * (20 * layers * width + 3 * classes), length * (14 * width + 2 * classes)
        case "lstm":
            width, layers = model["width"], model["layers"]
            parameters = (classes + 4 * width) * model["embedding"] + (8 * layers - 4) * width**2 + width * classes
            return parameters, length * (12 * layers * width + 3 * classes), length * (6 * width + 2 * classes)
        case "bigram":
            return classes**2, 3 * length * classes, 2 * length * classes
    return None
