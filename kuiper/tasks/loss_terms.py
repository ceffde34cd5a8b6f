"""The loss of a model that returns a dict of scalars, which may hold a total, its parts and other numbers."""

import math
import re
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple
from weakref import WeakKeyDictionary

import torch
from torch import Tensor, nn

from kuiper.errors import SpecError
from kuiper.tasks.notices import announce_once, warn_once

REMEDY = "return the loss under the key `loss`, or name your own function as `train_step`"
_TOTAL = re.compile(r"total([_/. -]?loss)?|loss[_/. -]?total", re.IGNORECASE)
Scalars = Mapping[str, Tensor]


class _Choice(NamedTuple):
    """The role of a dict's entries, by name.

    Attributes:
        terms: are summed.
        constants: are left out because they had no gradient.
        summands: are left out only because their values added up to the single term.
    """

    terms: list[str]
    constants: Sequence[str] = ()
    summands: Sequence[str] = ()


_CHOICES: WeakKeyDictionary[nn.Module, dict[frozenset[str], _Choice]] = WeakKeyDictionary()


def summed_loss(model: nn.Module, scalars: Scalars, call: Callable[[], Scalars], all_terms: bool) -> Tensor:
    """Return the sum of the terms of the loss.

    The first call with a set of keys chooses them from the autograd graph. Evaluation has no graph, and reuses the
    choice.

    Args:
        call: calls the model again, in case this is such a first call and gradients are off.
        all_terms: True if every entry is known to be a term, also that of a frozen head.

    Raises:
        SpecError: the terms cannot be told, or one of them turns out to be a part of another.
    """
    choices, keys = _CHOICES.setdefault(model, {}), frozenset(scalars)
    if all_terms:
        choices[keys] = _Choice(list(scalars))
    elif keys not in choices:
        choices[keys] = _choose(scalars if torch.is_grad_enabled() else _with_graph(model, call))
    terms, constants, summands = choices[keys]
    others = ", ".join(name for name in scalars if name not in terms)
    described = " + ".join(terms) + (f" (without {others})" if others else "")
    announce_once(model, f"train_step: the loss is the model's {described}; to change it, {REMEDY}")
    parts = [scalars[name].item() for name in summands]
    if parts and abs(scalars[terms[0]].item() - sum(parts)) > 0.02 * sum(map(abs, parts)):  # allows for bfloat16
        raise SpecError(
            f"the model's {terms[0]} is no longer the sum of {', '.join(summands)}", REMEDY, key="train_step"
        )
    if late := [name for name in constants if scalars[name].requires_grad]:
        late = [name for name in _outermost({each: scalars[each] for each in terms + late}) if name in late]
    for name in late:
        warn_once(model, f"train_step: {name} now has a gradient and is trained on, but not in the test loss; {REMEDY}")
    summed = {name: scalars[name] for name in terms + late}
    if pair := next(iter(_dependencies(summed)), None):
        raise SpecError(
            f"the model's {pair[0]} now includes {pair[1]}, so their sum is no loss", REMEDY, key="train_step"
        )
    return sum(summed.values())  # type: ignore[return-value]


def _with_graph(model: nn.Module, call: Callable[[], Scalars]) -> Scalars:
    """Repeat a call with gradients, without counting the batch twice in running statistics."""
    saved = [(buffer, buffer.clone()) for buffer in model.buffers()]
    with torch.enable_grad():
        scalars = call()
    for buffer, values in saved:
        buffer.data.copy_(values)
    return scalars


def _choose(scalars: Scalars) -> _Choice:
    constants = [name for name, value in scalars.items() if not value.requires_grad]
    variables = {name: value for name, value in scalars.items() if name not in constants}
    if totals := [name for name in variables if _TOTAL.fullmatch(name)]:
        return _Choice(totals[:1])
    for outer, inner in _dependencies(variables):
        if not _is_weighted_part(scalars[inner], scalars[outer]):
            raise SpecError(
                f"the model's {outer} depends on {inner}, and either may be the loss", REMEDY, key="train_step"
            )
    terms, whole = _outermost(variables), sum(value.item() for value in variables.values())
    totals = [name for name in terms if math.isclose(2 * scalars[name].item(), whole, rel_tol=1e-6)]
    if len(totals) == 1 < len(terms):  # Its parts were computed again.
        return _Choice(totals, summands=[name for name in variables if name not in totals])
    # A constant 0 stands for a loss that this batch lacks, such as that of boxes in an image without objects.
    terms = [name for name in scalars if name in terms or (terms == list(variables) and scalars[name] == 0)]
    return _Choice(terms or constants, [name for name in constants if name not in terms] if terms else [])


def _outermost(scalars: Scalars) -> list[str]:
    """Return the names of the entries that no other entry includes."""
    parts = {inner for _, inner in _dependencies(scalars)}
    return [name for name in scalars if name not in parts]


def _dependencies(scalars: Scalars) -> list[tuple[str, str]]:
    """Return the names (outer, inner) of all pairs in which outer is computed from inner.

    Autograd runs only the operations between the two, so the model's backward pass is not repeated.
    """
    names, pairs = [name for name, value in scalars.items() if value.grad_fn is not None], list[tuple[str, str]]()
    for index, outer in enumerate(names):
        if others := [name for name in names[:index] if scalars[name] is not scalars[outer]] + names[index + 1 :]:
            inputs = [scalars[name] for name in others]
            slopes = torch.autograd.grad(scalars[outer], inputs, retain_graph=True, allow_unused=True)
            pairs += [(outer, name) for name, slope in zip(others, slopes, strict=True) if slope is not None]
    return pairs


def _is_weighted_part(part: Tensor, total: Tensor) -> bool:
    """Return True if a total is linear in a part, with a weight of 0 or more. A perplexity or a PSNR is not."""
    [weight] = torch.autograd.grad(total, part, create_graph=True)
    [curvature] = torch.autograd.grad(weight, part, retain_graph=True, allow_unused=True) if weight.grad_fn else [None]
    return not (weight < 0 or curvature)
