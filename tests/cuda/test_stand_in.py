"""The stand-in computes the CPU's values, refuses what CUDA refuses, and counts its work."""

import copy
import signal

import pytest
import stand_in_cuda
import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import DataLoader, TensorDataset

from tests.support import forking

pytestmark = pytest.mark.in_ci


class Recurrent(nn.Module):
    def __init__(self, layer, lengths=None):
        super().__init__()
        self.layer, self.lengths = layer, lengths

    def forward(self, x):
        if self.lengths:
            return self.layer(nn.utils.rnn.pack_padded_sequence(x, self.lengths, batch_first=True))[0].data
        return self.layer(x)[0]


class Attention(nn.Module):
    def __init__(self, dtype, has_bias=False, **options):
        super().__init__()
        self.inputs, self.dtype, self.options = nn.Linear(16, 48), dtype, options
        self.bias = nn.Parameter(torch.randn(8, 8)) if has_bias else None

    def forward(self, x):
        query, key, value = self.inputs(x).to(self.dtype).unflatten(2, (3, 2, 8)).permute(2, 0, 3, 1, 4)
        return F.scaled_dot_product_attention(query, key, value, self.bias, **self.options).float()


LAYERS = {
    "convolution": lambda: nn.Sequential(nn.Unflatten(2, (4, 4)), nn.Conv2d(8, 4, 3), nn.BatchNorm2d(4), nn.ReLU(), nn.MaxPool2d(2)),
    "lstm": lambda: Recurrent(nn.LSTM(16, 5, 2, batch_first=True, bidirectional=True)),
    "packed gru": lambda: Recurrent(nn.GRU(16, 5, bias=False), lengths=[8, 5, 2]),
    "rnn": lambda: Recurrent(nn.RNN(16, 5, nonlinearity="relu")),
    "transformer": lambda: nn.TransformerEncoderLayer(16, 2, 8, dropout=0.0, batch_first=True),
    "causal attention": lambda: Attention(torch.float32, is_causal=True),
    "attention with a bias": lambda: Attention(torch.float32, has_bias=True),
    "flash attention": lambda: Attention(torch.bfloat16, is_causal=True),
}


@pytest.mark.parametrize("name", LAYERS)
def test_a_layer_has_the_outputs_and_gradients_of_the_cpu(name):
    torch.manual_seed(0)
    layer, x, found = LAYERS[name](), torch.randn(3, 8, 16), []
    for device in ("cpu", "cuda:1"):
        own = copy.deepcopy(layer).to(device)
        output = own(x.to(device))
        output.sin().sum().backward()
        found.append([output, *(each.grad for each in own.parameters())])
    assert all(each.device == torch.device("cuda:1") for each in found[1])
    tolerance = 0.1 if name == "flash attention" else 1e-4
    torch.testing.assert_close([each.cpu() for each in found[1]], found[0], atol=tolerance, rtol=tolerance)


@pytest.mark.parametrize("make", [lambda: Recurrent(nn.LSTM(16, 5, 2, dropout=0.5)), lambda: Attention(torch.float32, dropout_p=0.5)])
def test_a_backward_pass_has_the_dropout_of_its_forward_pass(make):
    torch.manual_seed(0)
    layer, x, direction = make().cuda(), torch.randn(3, 8, 16, device="cuda", requires_grad=True), torch.randn(3, 8, 16, device="cuda")

    def loss(x, seed=1):
        torch.cuda.manual_seed(seed)
        return layer(x).sum()

    [gradient] = torch.autograd.grad(loss(x), x)
    assert (gradient * direction).sum().item() == pytest.approx((loss(x + 0.01 * direction) - loss(x - 0.01 * direction)).item() / 0.02, rel=0.01)
    assert loss(x, seed=2) != loss(x)


@pytest.mark.parametrize("function", [
    torch.nonzero, torch.unique, lambda x: x[x > 2], lambda x: x.masked_scatter(x > 2, -x), lambda x: x.long().flatten().bincount(),
    lambda x: torch.where(x > 2, x, 0.5), lambda x: 2**x, lambda x: torch.linalg.qr(x).R, lambda x: torch.linalg.eigvalsh(x @ x.T), lambda x: x.sort(dim=0, stable=True),
])
def test_an_operator_has_the_values_of_the_cpu(function):
    x = torch.tensor([[0.0, 3, 1], [4, 1, 5]])
    torch.testing.assert_close(function(x.cuda()), function(x), check_device=False)


def test_the_rules_of_cuda_hold():
    x = torch.ones(4, device="cuda:0")
    for other in ("cpu", "cuda:1"):
        with pytest.raises(RuntimeError, match="same device"):
            x + torch.ones(4, device=other)
    with pytest.raises(torch.OutOfMemoryError):
        x.new_empty(2**32)
    with pytest.raises(RuntimeError, match="initialization error"):
        list(DataLoader(TensorDataset(x), 2, num_workers=1, multiprocessing_context="fork"))
    torch.use_deterministic_algorithms(True)
    with pytest.raises(RuntimeError, match="deterministic"):
        x.histc()


def test_launches_copies_and_waits_are_counted():
    before = stand_in_cuda.usage()
    assert (torch.ones(4).cuda() * 2).sum().item() == 8
    assert stand_in_cuda.usage() - before == stand_in_cuda.Usage(launches=2, copies=2, reads=1, waits=2)


def launch_from_elsewhere():
    stand_in_cuda.runtime().cudaLaunchKernel()


def use_operator_without_values():
    torch.ops.aten._fused_dropout(torch.ones(4, device="cuda"), 0.5)


@pytest.mark.parametrize("launch", [launch_from_elsewhere, use_operator_without_values])
def test_a_launch_without_values_ends_the_process(launch):
    process = forking.begin(launch)
    process.join()
    assert process.exitcode == -signal.SIGABRT
