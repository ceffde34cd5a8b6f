"""The labels of `batches.dataset` in the user's `evaluate`."""

from copy import deepcopy

import pytest
import torch
from torch.utils.data import DataLoader

from kuiper.data.source import TensorSource
from kuiper.learner.evaluation.user_metrics import EvaluationBatches


@pytest.mark.parametrize("source_has_targets", [False, True])
def test_a_copy_can_be_relabelled_as_in_torchvision(source_has_targets):
    source = TensorSource(torch.eye(3), torch.tensor([2, 0, 1]))
    samples = EvaluationBatches(lambda: source.batches(2), source if source_has_targets else range(3), 2).dataset
    edited, replaced = deepcopy(samples), deepcopy(samples)
    edited.targets[edited.targets == 0] = 7
    replaced.targets = [5, 5, 5]
    assert samples.targets.tolist() == source.targets.tolist() == [2, 0, 1]
    for dataset, expected in (samples, [2, 0, 1]), (edited, [2, 7, 1]), (replaced, [5, 5, 5]):
        [(x, y)] = DataLoader(dataset, 3)
        assert x.equal(torch.eye(3))
        assert y.tolist() == [label for _, label in dataset[:]] == expected


def test_a_missing_attribute_names_the_dataset():
    with pytest.raises(AttributeError, match=r"batches\.dataset.*`data`"):
        _ = EvaluationBatches([].__iter__, range(0), 1).dataset.data
