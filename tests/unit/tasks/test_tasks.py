"""Tasks: known answers, and laws over all of them; data, engines and evaluation for every kind of target."""

import math
from collections.abc import Callable
from typing import Any

import numpy as np
import pytest
import torch
from torch import nn

from kuiper import random, registry
from kuiper._base.score import PERPLEXITY, Score
from kuiper.attacks.adversary import Adversary
from kuiper.config.bounds.metrics import TASK_METRICS
from kuiper.config.instantiate import factory, offer
from kuiper.data import IGNORED, Dataset, hold_out
from kuiper.data.datasets.synthetic import synthetic, synthetic_regression, synthetic_tags, synthetic_text, transitions
from kuiper.errors import SpecError
from kuiper.learner import Batches, FlatModel, Learner
from kuiper.models.bigram import bigram
from kuiper.models.softmax import softmax
from kuiper.tasks import Classification, Language, Regression, Tagging, Task
from kuiper.tasks.segmentation import Segmentation

DATA: dict[str, Dataset] = {
    "classes": synthetic(1, samples=60, test_samples=40, features=6, classes=4),
    "tokens": synthetic_text(1, samples=60, test_samples=40, length=5, tokens=7),
    "tags": synthetic_tags(1, samples=60, test_samples=40, features=6, tags=8),
    "numbers": synthetic_regression(1, samples=60, test_samples=40, features=6, outputs=2),
}
"""By the `_targets_` of a task."""
LOG = math.log


def task_of(name: str) -> tuple[Task, Dataset]:
    conf = registry.table("task")[name]
    if name == "custom":
        return factory(conf)(nn.MSELoss()), DATA["numbers"]
    if name == "binary":
        return factory(conf)(), synthetic(1, samples=60, test_samples=40, features=6, classes=2)
    if name == "segmentation":
        return factory(conf)(), DATA["tokens"]
    return offer(factory(conf), loss=conf["_losses_"][0]), DATA[conf["_targets_"]]


class ClassesFirst(nn.Embedding):
    def forward(self, x):
        return super().forward(x).transpose(1, 2)


def model(data: Dataset, task: str = "") -> nn.Module:
    random.seed_torch(1, "initial weights")
    if task == "segmentation":
        return ClassesFirst(data.vocabulary, data.classes)
    if data.vocabulary:
        return bigram(data.shape, data.classes, data.vocabulary)
    return softmax(data.shape, 1 if task == "binary" else data.classes)


@pytest.mark.parametrize("name", registry.table("task"))
def test_the_laws_of_tasks(name: str) -> None:
    task, data = task_of(name)
    x, y = data.test_x, data.test_y
    outputs = model(data, name)(x).detach()
    assert outputs.shape == (len(x), *task.output_shape(y, data.classes))
    assert task.losses(outputs, y).shape == (len(x),)
    torch.testing.assert_close(task.losses(outputs, y).mean(), task.loss(outputs, y))
    torch.testing.assert_close(task.vmapped_loss(outputs, y), task.loss(outputs, y))
    whole = task.sums(outputs, y)
    parts = [task.sums(outputs[part], y[part]) for part in (slice(0, 7), slice(7, 40))]
    scores = task.scores({key: parts[0][key] + parts[1][key] for key in whole})
    assert scores == pytest.approx(task.scores(whole)) and {task.leading.name, "loss"} <= set(scores)
    declared = TASK_METRICS[registry.table("task")[name]["_target_"]]
    assert declared[0] == task.leading.name and set(declared) == set(scores)
    assert scores["loss"] == pytest.approx(task.loss(outputs, y).item(), rel=1e-5)
    for kind, wrong in DATA.items():
        if wrong is not data and name != "custom" and (name, kind) != ("regression", "tags"):
            with pytest.raises(SpecError, match=f"task: {'classification' if name == 'speech' else name} learns"):
                task.output_shape(wrong.train_y, wrong.classes)


@pytest.mark.parametrize("name", registry.table("task"))
def test_engines_agree_and_training_helps(name: str) -> None:
    """Also where samples are held out, and nodes have other targets each."""
    task, data = task_of(name)
    data, adversary = hold_out(data, 0.2, 1), Adversary(np.empty(0, np.int64))
    shards = np.array_split(np.arange(len(data.train_y)), 3)

    def learner(engine: str) -> Learner:
        return Learner(FlatModel(model(data, name), task), data, Batches(data, shards, 8, 1, adversary), engine)

    one, other = learner("sequential"), learner("batched")
    theta, nodes = one.model.theta.clone(), np.arange(3)
    before = one.evaluate(theta)
    assert before == other.evaluate(theta) and f"validation_{task.leading.name}" in before
    for step in range(1, 30):
        (rows, losses), (rows_too, losses_too) = (each.gradients(theta, nodes, step) for each in (one, other))
        torch.testing.assert_close(rows_too, rows, rtol=1e-4, atol=1e-6)
        np.testing.assert_allclose(losses_too, losses, rtol=1e-4)
        theta -= 0.5 * rows.mean(0)
    assert one.evaluate(theta)["loss"] < before["loss"]


TEXTS = torch.tensor([[0, 1, IGNORED], [2, IGNORED, IGNORED], [IGNORED] * 3])
TAGS, POINTS = torch.tensor([[1.0, 1, 0], [0, 0, 1], [0, 0, 0]]), torch.tensor([[0.0, 1], [2, 1], [4, 1]])
ANSWERS: list[tuple[Task, Any, torch.Tensor, list[float], dict[str, float]]] = [
    # class 0 is predicted at the three positions that count: its IoU is 1/3, that of the other two classes 0
    (Segmentation(), torch.tensor([[[2.0, 1, 1]] * 3] * 3).log().transpose(1, 2), TEXTS,
     [1.5 * LOG(2), LOG(4), 0], {"mean_iou": 100 / 9, "top_1": 100 / 3, "loss": 5 / 3 * LOG(2)}),
    # outputs (B, 1) against targets (B,): errors 1, 0 and 1
    (Regression(), torch.tensor([[1.0], [2], [3]]), POINTS[:, 0], [1, 0, 1], {"rmse": (2 / 3) ** 0.5, "r2": 0.75, "loss": 2 / 3}),
    # the most likely class has probability 1/2, the other two 1/4
    (Classification(), torch.tensor([[2.0, 1, 1]] * 4).log(), torch.tensor([0, 1, 2, 0]),
     [LOG(2), LOG(4), LOG(4), LOG(2)], {"top_1": 50, "top_5": 100, "loss": 1.5 * LOG(2)}),
    # the same at each position: three count, of which the first is right
    (Language(), torch.tensor([[[2.0, 1, 1]] * 3] * 3).log(), TEXTS,
     [1.5 * LOG(2), LOG(4), 0], {"perplexity": 2 ** (5 / 3), "top_1": 100 / 3, "loss": 5 / 3 * LOG(2)}),
    # errors 1 and 0; 0 and 1; 1 and 0: of the squares 3, the targets' own spread is 8
    (Regression(), torch.tensor([[1.0, 1], [2, 2], [3, 1]]), POINTS,
     [0.5, 0.5, 0.5], {"rmse": math.sqrt(0.5), "r2": 1 - 3 / 8, "loss": 0.5}),
    # the first tag is the most likely one, and the second sample has another; the third has none
    (Tagging(), torch.tensor([[3.0, 0, 0]] * 3), TAGS,
     [(LOG(1 + math.exp(sign * 3)) + 2 * LOG(2)) / 3 for sign in (-1, 1, 1)], {"top_1": 50, "top_5": 100}),
]  # fmt: skip


@pytest.mark.parametrize(("task", "outputs", "targets", "losses", "scores"), ANSWERS, ids=lambda one: type(one).__name__)
def test_known_answers(
    task: Task, outputs: torch.Tensor, targets: torch.Tensor, losses: list[float], scores: dict[str, float]
) -> None:
    assert task.losses(outputs, targets).tolist() == pytest.approx(losses)
    found = task.scores(task.sums(outputs, targets))
    assert {name: found[name] for name in scores} == pytest.approx(scores)
    assert task.loss(outputs, targets).item() == pytest.approx(found["loss"])


def test_what_a_chains_entropy_says_is_the_best_perplexity() -> None:
    data = synthetic_text(3, samples=1, test_samples=4000, tokens=10)
    chain = transitions(random.numpy_generator(3, "synthetic text"), 10, 2.0)
    often = np.linalg.matrix_power(chain, 99)[0]
    entropy = -(often[:, None] * chain * np.log(chain)).sum()
    outputs = torch.from_numpy(chain).float().log()[data.test_x]
    found = Language().scores(Language().sums(outputs, data.test_y))
    assert found["perplexity"] == pytest.approx(math.exp(entropy), rel=0.02)


def test_the_better_of_two_scores() -> None:
    accuracy, nan = Score("top_1", "accuracy", "%"), math.nan
    assert (accuracy.best([1, nan, 3]), PERPLEXITY.best([1, nan, 3])) == (3, 1)
    assert (accuracy.worst([1, 3]), PERPLEXITY.worst([1, 3])) == (1, 3) and math.isnan(PERPLEXITY.worst([1, nan, 3]))
    assert accuracy.reaches(3, 2) and PERPLEXITY.reaches(2, 3)
    assert not any((accuracy.reaches(1, 2), PERPLEXITY.reaches(3, 2), accuracy.reaches(nan, 2), PERPLEXITY.reaches(nan, 2)))
    assert (accuracy.text(91.254), PERPLEXITY.text(12.3456)) == ("91.25%", "12.35")
    assert Score.of({"score": PERPLEXITY.as_dict()}) == PERPLEXITY and Score.of({}) == accuracy


def pair(x: torch.Tensor, y: torch.Tensor, classes: int, **more: Any) -> Callable[[], Dataset]:
    return lambda: Dataset(x, y, x, y, classes, **more)


TOKENS = torch.tensor([[0, 1], [2, 3]])


@pytest.mark.parametrize(("make", "says"), [
    (pair(TOKENS, TOKENS, 3), r"tokens of train_x span \[0, 3\], tokens is 3"),
    (pair(TOKENS, torch.tensor([0, 1]), 2, tokens=3), "tokens is 3"),
    (pair(TOKENS, TOKENS[:, :1], 4), "train_y is torch.int64 of shape"),
    (pair(TOKENS, torch.full((2, 2), IGNORED), 4), "no position of train_y counts"),
    (pair(TOKENS, TOKENS + 1, 4), r"labels of train_y span \[1, 4\], classes is 4"),
    (pair(TOKENS.float(), torch.zeros(2, 3), 2), "classes is 2"),
    (pair(TOKENS.float(), torch.full((2, 1), math.inf), 1), "train_y has values that are not finite"),
    (pair(TOKENS.float(), torch.tensor([0, 0]), 1), "at least 2 are needed"),
    (lambda: Dataset(TOKENS.float(), torch.zeros(2, 2), TOKENS.float(), torch.tensor([0, 1]), 2), "different kinds"),
])  # fmt: skip
def test_datasets_say_what_is_wrong(make: Callable[[], Dataset], says: str) -> None:
    with pytest.raises(SpecError, match=says):
        make()


def test_a_dataset_of_tokens_with_classes_of_its_own() -> None:
    data = pair(TOKENS, torch.tensor([0, 1]), 2, tokens=4)()
    assert (data.vocabulary, data.labels.tolist()) == (4, [0, 1])
    assert DATA["tokens"].vocabulary == 7 and not DATA["tokens"].labels.any() and not DATA["tags"].vocabulary
