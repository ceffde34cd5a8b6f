"""VGG for small images."""

from collections import OrderedDict

from torch import nn

from kuiper.models._shapes import image_shape, norm_layer

_WIDTHS = (64, 128, 256, 512, 512)
_CONVOLUTIONS = {11: (1, 1, 2, 2, 2), 13: (2, 2, 2, 2, 2), 16: (2, 2, 3, 3, 3), 19: (2, 2, 4, 4, 4)}


def cifar_vgg(shape: tuple[int, ...], classes: int, depth: int = 11, norm: str = "batch", groups: int = 2) -> nn.Module:
    """The convolutions of VGG (Simonyan & Zisserman 2015), followed by one linear layer.

    Args:
        shape: of one sample, (channels, height, width), at least 32 x 32.
        classes: logits per sample.
        depth: 11, 13, 16 or 19.
        norm: after each convolution: "batch", "group" or "none".
        groups: of GroupNorm.

    Raises:
        SpecError: the samples are not images or are too small, or `groups` does not divide 64.
    """
    inputs, height, width = image_shape("cifar_vgg", shape, smallest=32)
    features = nn.Sequential()
    for outputs, count in zip(_WIDTHS, _CONVOLUTIONS[depth], strict=True):
        for _ in range(count):
            convolution = nn.Conv2d(inputs, outputs, 3, padding=1)
            if norm == "none":  # With PyTorch's default initialization, the signal would vanish.
                nn.init.kaiming_normal_(convolution.weight, mode="fan_out", nonlinearity="relu")
            features.extend([convolution, norm_layer(norm, groups, outputs), nn.ReLU(inplace=True)])
            inputs = outputs
        features.append(nn.MaxPool2d(2))
    classifier = nn.Linear(inputs * (height // 32) * (width // 32), classes)
    return nn.Sequential(OrderedDict(features=features, flatten=nn.Flatten(), classifier=classifier))
