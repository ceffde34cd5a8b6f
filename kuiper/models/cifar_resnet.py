"""ResNets for small images: a 3 x 3 stem with stride 1, and no max-pooling."""

from collections import OrderedDict
from collections.abc import Callable
from functools import partial

from torch import Tensor, nn

from kuiper.models._shapes import image_shape, norm_layer

_BLOCKS = {18: (2, 2, 2, 2), 34: (3, 4, 6, 3), 20: (3, 3, 3), 32: (5, 5, 5), 56: (9, 9, 9)}


class BasicBlock(nn.Module):
    """Two 3 x 3 convolutions and a shortcut, which is a 1 x 1 convolution if the block halves the image."""

    def __init__(self, inputs: int, outputs: int, norm: Callable[[int], nn.Module]) -> None:
        super().__init__()
        self.stride = stride = outputs // inputs
        self.conv1, self.bn1 = nn.Conv2d(inputs, outputs, 3, stride, padding=1, bias=False), norm(outputs)
        self.conv2, self.bn2 = nn.Conv2d(outputs, outputs, 3, padding=1, bias=False), norm(outputs)
        self.downsample: nn.Module = nn.Identity()
        if stride > 1:
            self.downsample = nn.Sequential(nn.Conv2d(inputs, outputs, 1, bias=False), norm(outputs))

    def forward(self, x: Tensor) -> Tensor:
        hidden = self.bn1(self.conv1(x)).relu_()
        if self.stride > 1:  # A strided 1 x 1 convolution of few channels in channels_last crashes torch 2.13 on CPUs.
            x = nn.functional.avg_pool2d(x, 1, self.stride)
        return (self.bn2(self.conv2(hidden)) + self.downsample(x)).relu_()


def cifar_resnet(
    shape: tuple[int, ...],
    classes: int,
    depth: int = 18,
    width: int | None = None,
    norm: str = "batch",
    groups: int = 2,
) -> nn.Module:
    """ResNet (He et al. 2016) as papers on CIFAR use it, with torchvision's layer names and PyTorch's initialization.

    Depths 20, 32 and 56 have projection shortcuts, as in Lin et al. (2021). He et al. pad these with zeros.

    Args:
        shape: of one sample, (channels, height, width).
        classes: logits per sample.
        depth: 18 or 34, with four stages; 20, 32 or 56, with three.
        width: channels of the first stage, which each further stage doubles. None is 64 for four stages, 16 for three.
        norm: "batch" or "group".
        groups: of GroupNorm.

    Raises:
        SpecError: the samples are not images, or `groups` does not divide `width`.
    """
    channels, _, _ = image_shape("cifar_resnet", shape)
    blocks, make_norm = _BLOCKS[depth], partial(norm_layer, norm, groups)
    inputs = width = width or (64 if len(blocks) == 4 else 16)
    layers = OrderedDict(
        conv1=nn.Conv2d(channels, width, 3, padding=1, bias=False), bn1=make_norm(width), relu=nn.ReLU()
    )
    for stage, count in enumerate(blocks):
        outputs = width * 2**stage
        each = (BasicBlock(outputs if block else inputs, outputs, make_norm) for block in range(count))
        layers[f"layer{stage + 1}"] = nn.Sequential(*each)
        inputs = outputs
    layers.update(avgpool=nn.AdaptiveAvgPool2d(1), flatten=nn.Flatten(), fc=nn.Linear(inputs, classes))
    return nn.Sequential(layers)
