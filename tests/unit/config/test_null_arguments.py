"""Null is None for an inline target, and the default where PyTorch does not accept None."""

import torch

from kuiper.config.instantiate import factory


def made(target, *arguments, **written):
    return factory({"_target_": target, "_inline_": True, **written}, ["torch."])(*arguments)


def test_null_means_the_default_only_where_none_is_no_legal_value():
    weights = [torch.zeros(1, requires_grad=True)]
    assert made("torch.optim.Adam", weights, betas=None, weight_decay=None).defaults == torch.optim.Adam(weights).defaults
    assert made("torch.nn.BatchNorm1d", 2, momentum=None).momentum is None
