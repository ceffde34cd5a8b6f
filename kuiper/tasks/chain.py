"""Backpropagation written out for chains of dense layers, where autograd takes as long as the arithmetic.

Letters: b samples, i inputs and o outputs of a layer.
"""

from collections.abc import Iterator
from typing import NamedTuple

import torch
from torch import nn
from torch.nn import functional

from kuiper._base.memory import pieces


class Layer(NamedTuple):
    """A linear layer with weight (o, i) and bias (o,), the dropout before it, and the ReLU after it."""

    weight: torch.Tensor
    bias: torch.Tensor
    relu: bool = False
    dropout: nn.Dropout | None = None


class _Pass(NamedTuple):
    """What the backward pass needs of a layer: its input (b, i) after dropout, the dropout's factors, its output."""

    inputs: torch.Tensor
    factors: torch.Tensor | None
    outputs: torch.Tensor


class Chain:
    """Linear layers with or without ReLU and dropout between them, and the mean cross entropy of their output."""

    def __init__(self, layers: list[Layer]) -> None:
        self._layers = layers
        self._size = sum(layer.weight.numel() + len(layer.bias) for layer in layers)

    @staticmethod
    def of(module: nn.Module) -> Chain | None:
        """Return a module as a chain, if it is Flatten, then only Linear, ReLU and Dropout; else None.

        A small model with dropout is left to autograd.
        """
        first, *rest = module if type(module) is nn.Sequential and len(module) else [None]
        if type(first) is not nn.Flatten or (first.start_dim, first.end_dim) != (1, -1):
            return None
        if any(map(_is_customised, module.modules())) or any(map(has_gradient_hook, module.parameters())):
            return None
        parameters, layers, dropout = list(module.parameters()), list[Layer](), None
        large = pieces.is_large(sum(each.numel() for each in parameters))
        for each in rest:
            if type(each) is nn.Linear and each.bias is not None:
                layers.append(Layer(each.weight, each.bias, dropout=dropout))
                dropout = None
            elif type(each) is nn.ReLU and layers and dropout is None:
                layers[-1] = layers[-1]._replace(relu=True)
            elif type(each) is nn.Dropout and large and dropout is None and not each.inplace:
                dropout = each
            else:
                return None
        in_order = list(map(id, parameters)) == [id(each) for layer in layers for each in (layer.weight, layer.bias)]
        own = in_order and all(each.requires_grad for each in parameters)
        return Chain(layers) if layers and own and dropout is None else None  # none shared between layers, none frozen

    @torch.no_grad()
    def gradients(
        self, inputs: torch.Tensor, labels: torch.Tensor, each: list[torch.Tensor] | None = None
    ) -> tuple[torch.Tensor, list[torch.Tensor]]:
        """Return the loss () of a batch, and its gradients by weight and bias, first layer first.

        Args:
            each: gets the losses (b,) of the samples; None: they are not computed.
        """
        passes, loss, slope_bo = self._forward(inputs, labels, each)
        gradients: list[torch.Tensor] = []
        for inputs_bi, slope in self._slopes(passes, slope_bo):
            gradients += [slope.sum(0), slope.t() @ inputs_bi]
        return loss, gradients[::-1]

    @torch.no_grad()
    def stream(
        self, inputs: torch.Tensor, labels: torch.Tensor, sink: pieces.Sink, each: list[torch.Tensor] | None = None
    ) -> torch.Tensor:
        """Return the loss () of a batch, and pass its flat gradient to a sink, from the end to the start.

        A weight's gradient is computed in tiles that are still in the cache when the sink reads them.
        """
        passes, loss, slope_bo = self._forward(inputs, labels, each)
        end = self._size
        for inputs_bi, slope in self._slopes(passes, slope_bo):
            outputs, width = slope.shape[1], inputs_bi.shape[1]
            sink(end - outputs, slope.sum(0))
            end -= outputs * (width + 1)
            tile = max(1, pieces.LARGE // width) if slope.is_cpu else outputs
            for first in reversed(range(0, outputs, tile)):
                sink(end + first * width, (slope[:, first : first + tile].t() @ inputs_bi).view(-1))
        return loss

    def _forward(
        self, inputs: torch.Tensor, labels: torch.Tensor, each: list[torch.Tensor] | None
    ) -> tuple[list[_Pass], torch.Tensor, torch.Tensor]:
        """Return the pass through each layer, the loss, and its gradient by the outputs."""
        passes, out, large = [], inputs.flatten(1), pieces.is_large(self._size)
        for weight, bias, relu, dropout in self._layers:
            factors = None if dropout is None else dropout(torch.ones_like(out))  # the draws of dropout(out)
            given = out if factors is None else out * factors
            if large:  # BLAS packs a large weight faster as the left operand
                out = torch.addmm(bias[:, None], weight, given.t()).t().contiguous()
            else:
                out = torch.addmm(bias, given, weight.t())
            passes.append(_Pass(given, factors, out.relu_() if relu else out))
        logs = functional.log_softmax(out, 1)
        if labels.is_floating_point():  # soft labels
            losses = -(logs * labels).sum(1)
            if each is not None:
                each.append(losses)
            return passes, losses.mean(), logs.exp_().mul_(labels.sum(1, keepdim=True)).sub_(labels).div_(len(labels))
        labels = labels.flatten()
        loss = functional.nll_loss(logs, labels)
        if each is not None:
            each.append(functional.nll_loss(logs, labels, reduction="none"))
        slope_bo = logs.exp_().scatter_add_(1, labels[:, None], logs.new_full((len(labels), 1), -1.0))
        return passes, loss, slope_bo.div_(len(labels))

    def _slopes(self, passes: list[_Pass], slope_bo: torch.Tensor) -> Iterator[tuple[torch.Tensor, torch.Tensor]]:
        """Iterate over the layers from the last: the input, and the gradient of the loss by the linear output."""
        for index in range(len(passes) - 1, -1, -1):
            (weight, _, relu, _), (inputs_bi, factors, outputs_bo) = self._layers[index], passes[index]
            if relu:
                slope_bo = slope_bo.mul_(outputs_bo > 0)
            yield inputs_bi, slope_bo
            if index:
                slope_bo = slope_bo @ weight if factors is None else (slope_bo @ weight).mul_(factors)


def has_gradient_hook(parameter: torch.Tensor) -> bool:
    """Return True if a parameter has a hook that only its own backward pass would run."""
    return bool(parameter._backward_hooks or parameter._post_accumulate_grad_hooks)


def _is_customised(layer: nn.Module) -> bool:
    hooks = (layer._forward_hooks, layer._forward_pre_hooks, layer._backward_hooks, layer._backward_pre_hooks)
    return "forward" in vars(layer) or any(hooks)
