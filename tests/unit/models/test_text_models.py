"""Models of texts: shapes, what a token sees, shared weights, and weights from files."""

import os
from functools import partial
from pathlib import Path

import numpy as np
import pytest
import torch
from safetensors.torch import save_file
from torch import nn

from kuiper.errors import SpecError
from kuiper.learner import FlatModel
from kuiper.models.bag_of_words import bag_of_words
from kuiper.models.lstm import lstm
from kuiper.models.softmax import softmax
from kuiper.models.transformer import transformer
from kuiper.models.weights import load_weights
from kuiper.random import seed_torch
from kuiper.tasks.language import Language

TOKENS, LENGTH = 50, 12
SMALL = {"transformer": partial(transformer, width=16, heads=2, dropout=0.0), "lstm": partial(lstm, width=16)}


def texts(seed: int = 1) -> torch.Tensor:
    """Four texts, the last of which has five tokens, then padding."""
    x = torch.from_numpy(np.random.default_rng(seed).integers(1, TOKENS, (4, LENGTH)))
    x[3, 5:] = 0
    return x


@pytest.mark.parametrize("name", SMALL)
def test_a_token_sees_only_those_before_it_where_the_next_is_predicted(name: str) -> None:
    x = texts()
    changed = x.clone()
    changed[:, 7] = changed[:, 7] % (TOKENS - 1) + 1
    for causal in (True, False):
        model = SMALL[name]((LENGTH,), TOKENS, tokens=TOKENS, per_token=True, causal=causal).eval()
        assert model(x).shape == (4, LENGTH, TOKENS)
        moved = (model(x) - model(changed)).abs().amax((0, 2)) > 1e-7
        assert moved[7:].all() and moved[:7].any() is not torch.tensor(causal) and bool(moved[:7].any()) is not causal


@pytest.mark.parametrize("name", [*SMALL, "bag_of_words"])
def test_the_class_of_a_text_does_not_depend_on_padding(name: str) -> None:
    model = {**SMALL, "bag_of_words": bag_of_words}[name]((LENGTH,), 3, tokens=TOKENS).eval()
    whole = model(texts())
    assert whole.shape == (4, 3) and model(torch.zeros(1, LENGTH, dtype=torch.int64)).isfinite().all()
    if name != "transformer":  # which has as many positions as a text
        torch.testing.assert_close(model(texts()[3:, :5]), whole[3:])
    with pytest.raises(SpecError, match=f"{name} needs tokens"):
        {**SMALL, "bag_of_words": bag_of_words}[name]((1, 28, 28), 3)


def test_a_bag_of_words_is_logistic_regression_on_mean_one_hot_vectors() -> None:
    bag, plain = bag_of_words((LENGTH,), 3, tokens=TOKENS), softmax((TOKENS,), 3)
    plain[1].weight.data, plain[1].bias.data = bag.weight.data.t(), bag.bias.data
    counts = nn.functional.one_hot(texts(), TOKENS).float()
    counts[..., 0] = 0
    torch.testing.assert_close(bag(texts()), plain(counts.sum(1) / counts.sum((1, 2))[:, None]))


def test_shared_layers_and_the_tied_output_are_one_part_of_a_row() -> None:
    """ALBERT's savings; gradients of a weight that is used twice are the sum of both uses."""
    sizes = {}
    for shared, layers in ((False, 1), (False, 3), (True, 3)):
        seed_torch(1, "model")
        made = SMALL["transformer"]((LENGTH,), TOKENS, tokens=TOKENS, per_token=True, layers=layers, shared=shared, embedding=4)
        model = FlatModel(made, Language())
        sizes[shared, layers] = model.size
    assert sizes[True, 3] == sizes[False, 1] < sizes[False, 3]
    x = texts()
    _, gradients = model.gradients(x, x)
    direction = torch.randn(model.size)
    slope = sum((part * gradient).sum() for part, gradient in zip(model.unflatten(direction).values(), gradients, strict=True))
    start, step = model.theta.clone(), 1e-3
    with torch.no_grad():
        ends = [model.task.loss(model.forward(x, model.unflatten(start + sign * step * direction)), x) for sign in (1, -1)]
    assert (ends[0] - ends[1]).item() / (2 * step) == pytest.approx(slope.item(), rel=0.02)


@pytest.mark.parametrize("kind", ["pt", "safetensors"])
def test_weights_from_a_file(kind: str, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    given, file = lstm((LENGTH,), 3, tokens=TOKENS, width=16), tmp_path / f"weights.{kind}"
    if kind == "pt":
        torch.save({"state_dict": given.state_dict()}, file)
    else:
        save_file(given.state_dict(), file)
    model = lstm((LENGTH,), 7, tokens=TOKENS, width=16)
    load_weights(model, file)
    assert torch.equal(model.lstm.weight_hh_l0, given.lstm.weight_hh_l0)
    assert "2 weights start as drawn: output.weight has shape [3, 16], and the model's has [7, 16]" in caplog.text
    with pytest.raises(SpecError, match=r"lstm.weight_ih_l0 has shape \[64, 8\], and the model's has \[32, 8\]"):
        load_weights(lstm((LENGTH,), 3, tokens=TOKENS, width=8), file)
    with pytest.raises(SpecError, match="1.weight is not in it; 1.bias is not in it; it has embedding.weight"):
        load_weights(softmax((4,), 3), file)


def test_nothing_in_a_file_of_weights_is_run(tmp_path: Path) -> None:
    class Command:
        def __reduce__(self):
            return os.mkdir, (str(tmp_path / "touched"),)

    torch.save({"weight": Command()}, tmp_path / "weights.pt")
    for name, message in (("weights.pt", "cannot be read"), ("none.pt", "cannot be read")):
        with pytest.raises(SpecError, match=message):
            load_weights(softmax((4,), 3), tmp_path / name)
    assert not (tmp_path / "touched").exists()
