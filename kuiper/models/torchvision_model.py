"""Any of torchvision's image classifiers, by name."""

from difflib import get_close_matches

import torch
from torch import nn

from kuiper.errors import SpecError
from kuiper.models._shapes import fitted, image_shape
from kuiper.models._torchvision import import_torchvision

# These two return a tuple while training unless told not to, and warn unless told how to start.
_PLAIN = {"aux_logits": False, "init_weights": True}
_COLOURS = 3  # channels that all these networks expect
_EXTRA = {"googlenet": _PLAIN, "inception_v3": _PLAIN}


def torchvision_model(shape: tuple[int, ...], classes: int, name: str = "resnet18") -> nn.Module:
    """Return the classifier that `torchvision.models.get_model` calls `name`, untrained.

    Its first convolution is fitted to the channels of the images, such as the one of a spectrogram (`fitted`). One
    image is tried at once, so that a network made for larger images fails here and not at the first step.

    Args:
        shape: of one sample, (channels, height, width).
        classes: logits per sample.
        name: as in `torchvision.models.list_models(module=torchvision.models)`.

    Raises:
        SpecError: an unknown name (with the nearest known one), samples that are not images, or images that the
            network cannot take.
    """
    models = import_torchvision().models
    known = models.list_models(module=models)
    if name not in known:
        near = get_close_matches(str(name), known, n=1, cutoff=0.5)
        raise SpecError(
            f"torchvision has no classifier {name!r}",
            f"did you mean {near[0]!r}?" if near else f"choose from {', '.join(known)}",
            key="model.name",
        )
    channels, _, _ = image_shape(name, shape)
    model = models.get_model(name, weights=None, num_classes=classes, **_EXTRA.get(name, {}))
    if channels != _COLOURS:
        first = next(layer for layer in model.modules() if isinstance(layer, nn.Conv2d))
        first.in_channels, first.weight = channels, nn.Parameter(fitted(first.weight.detach(), channels))
    _try(model, name, shape)
    return model


def _try(model: nn.Module, name: str, shape: tuple[int, ...]) -> None:
    model.eval()  # no draw is made and no statistic of BatchNorm moves
    try:
        with torch.no_grad():
            model(torch.zeros(1, *shape))
    except (RuntimeError, AssertionError) as error:
        raise SpecError(
            f"{name} cannot take images of {shape[1]} x {shape[2]} pixels: {error}",
            "choose a network for small images, such as resnet18, or a dataset with larger ones",
            key="model.name",
        ) from error
    model.train()


def resnet18(shape: tuple[int, ...], classes: int) -> nn.Module:
    """ResNet-18 (He et al. 2016); see `torchvision_model`."""
    return torchvision_model(shape, classes, "resnet18")


def resnet50(shape: tuple[int, ...], classes: int) -> nn.Module:
    """ResNet-50 (He et al. 2016); see `torchvision_model`."""
    return torchvision_model(shape, classes, "resnet50")
