"""The networks of papers on CIFAR and MNIST, against published sizes and torchvision."""

import pytest
import torch
from torch import nn
from torch.utils.flop_counter import FlopCounterMode

from kuiper import registry
from kuiper.errors import SpecError
from kuiper.models._torchvision import import_torchvision
from kuiper.models.cifar_resnet import cifar_resnet
from kuiper.models.cifar_vgg import cifar_vgg
from kuiper.models.fedavg_cnn import fedavg_cnn
from tests.laws.own_jobs import configure
from tests.support.summary import summary

CIFAR = (3, 32, 32)


@pytest.mark.parametrize("name, parameters, dataset, count", [
    *[("cifar_resnet", {"depth": depth}, "cifar10", count)
      for depth, count in {18: 11_173_962, 34: 21_282_122, 20: 272_474, 32: 466_906, 56: 855_770}.items()],
    ("cifar_resnet", {"width": 32}, "cifar10", 2_797_610), ("cifar_resnet", {"norm": "group"}, "cifar100", 11_220_132),
    *[("cifar_vgg", {"depth": depth}, "cifar10", count) for depth, count in {11: 9_231_114, 13: 9_416_010, 16: 14_728_266, 19: 20_040_522}.items()],
    ("cifar_vgg", {"norm": "none"}, "cifar10", 9_225_610),
    ("fedavg_cnn", {}, "mnist", 582_026), ("fedavg_cnn", {}, "cifar10", 878_538), ("fedavg_cnn", {"padding": 2}, "mnist", 1_663_370),
], ids=str)
def test_published_parameter_counts(name, parameters, dataset, count):
    model, dataset = registry.chosen("model", {name: parameters}), registry.chosen("dataset", dataset)
    module = registry.function(model)(tuple(dataset["_shape_"]), dataset["_classes_"])
    assert sum(each.numel() for each in module.parameters()) == count
    assert module(torch.zeros(2, *dataset["_shape_"])).shape == (2, dataset["_classes_"])


@pytest.mark.parametrize("norm, layer", [("batch", nn.BatchNorm2d), ("group", lambda channels: nn.GroupNorm(32, channels))])
def test_the_resnet_is_torchvisions_with_a_small_stem(norm, layer):
    theirs = import_torchvision().models.resnet18(num_classes=10, norm_layer=layer)
    theirs.conv1, theirs.maxpool = nn.Conv2d(3, 64, 3, padding=1, bias=False), nn.Identity()
    ours, x = cifar_resnet(CIFAR, 10, norm=norm, groups=32), torch.randn(1, *CIFAR)
    ours.load_state_dict(theirs.state_dict())
    with FlopCounterMode(display=False) as counter:
        logits = ours(x)
    torch.testing.assert_close(logits, theirs(x))
    assert counter.get_total_flops() // 2_000_000 == 555


def test_the_vgg_has_torchvisions_convolutions():
    vgg = import_torchvision().models.vgg
    theirs, ours, x = vgg.make_layers(vgg.cfgs["A"], batch_norm=True), cifar_vgg(CIFAR, 10).features, torch.randn(2, *CIFAR)
    ours.load_state_dict(theirs.state_dict())
    torch.testing.assert_close(ours(x), theirs(x))


@pytest.mark.parametrize("width", [1, 4, 7])
def test_a_narrow_resnet_trains_in_channels_last(width):
    torch.manual_seed(0)
    model, x = cifar_resnet(CIFAR, 10, depth=20, width=width).eval(), torch.randn(4, *CIFAR)
    plain, last = (torch.autograd.grad(model.to(memory_format=each)(x).sum(), list(model.parameters())) for each in (torch.contiguous_format, torch.channels_last))
    torch.testing.assert_close(last, plain, atol=1e-3, rtol=1e-3)


def test_impossible_sizes_are_refused():
    with pytest.raises(SpecError, match=r"model.groups.* 32.* 16 channels"):
        cifar_resnet(CIFAR, 10, depth=20, norm="group", groups=32)
    with pytest.raises(SpecError, match="16 x 16"):
        fedavg_cnn((1, 15, 15), 10)
    assert fedavg_cnn((1, 16, 21), 10)(torch.zeros(1, 1, 16, 21)).shape == (1, 10)


def test_check_tells_the_two_resnets_apart_on_small_images(tmp_path):
    assert "cifar_resnet" in str(summary(configure(tmp_path, {"model": "resnet18", "dataset": "cifar10"})))
    own_data = configure(tmp_path, {"model": "resnet18"})
    assert ["ImageNet" in str(summary(own_data, shape=(3, side, side))) for side in (32, 224)] == [True, False]
