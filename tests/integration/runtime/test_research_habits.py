"""Models that return features beside their logits, modules that seed at import, and the remedies of common errors."""

import random
import sys
from collections import namedtuple

import numpy as np
import pytest
import torch
from safetensors.torch import load_file
from torch import nn
from torch.nn import functional as F
from torch.utils.data import TensorDataset

from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import KuiperError
from kuiper.runtime.trial import trial
from tests.support.building import PartBuilder
from tests.support.jobs import events, write_spec
from tests.support.simulating import simulate

Pair = namedtuple("Pair", "features scores")
FORMS = {
    "alone": lambda features, logits: logits,
    "second": lambda features, logits: (features, logits),
    "layers": lambda features, logits: ([features, features], None, logits),
    "dict": lambda features, logits: {"output": features, "scores": logits},
    "named": Pair,
    "auxiliary": lambda features, logits: (logits, -logits),
    "same width": lambda features, logits: (features[:, :3], logits),
    "two names": lambda features, logits: {"feature": features, "layer5": logits, "logit": logits},
    "two fit": lambda features, logits: (features, logits, logits.softmax(1)),
    "wider": lambda features, logits: features,
}


class Net(nn.Module):
    def __init__(self, form="alone"):
        super().__init__()
        self.body, self.head, self.form = nn.Linear(4, 8), nn.Linear(8, 3), form

    def forward(self, x, y=None):
        features = self.body(x).tanh()
        logits = self.head(features)
        return FORMS[self.form](features, logits) if y is None else (F.cross_entropy(logits, y), features, logits)


def data():
    x = torch.randn(160, 4, generator=torch.Generator().manual_seed(0))
    return TensorDataset(x[:96], x[:96, :3].argmax(1)), TensorDataset(x[96:], x[96:, :3].argmax(1))


def step(model, batch):
    outputs = model(batch[0])
    return F.cross_entropy(outputs[1] if isinstance(outputs, tuple) else outputs, batch[1])


def update(model, batches):
    for batch in batches:
        step(model, batch).backward()


def hits(predictions, targets):
    return 100 * (predictions.argmax(1) == targets).double().mean()


def size(model, batches):
    return {"size": len(batches)}


def from_args(args):
    return Net(args.form)


def own(name, **arguments):
    return {"_target_": f"{__name__}.{name}", **arguments}


JOB = {"algorithm": {"fedavg": {"clients_per_round": 2, "overcommit": 1, "local_steps": 5}}, "num_workers": 2, "rounds": 2,
       "dataset": own("data"), "model": own("Net"), "optimizer": {"sgd": {"lr": 0.5}}}


def configured(folder, allow=__name__, **conf):
    return compose(load(write_spec(folder, "job", JOB | conf, 0, allow=[allow]), simulate=True), True, "run")


@pytest.mark.parametrize("form, conf", [
    ("second", {"scores": ["confusion"]}), ("layers", {}), ("dict", {}), ("auxiliary", {}), ("second", {"engine": "batched"}),
    ("named", {"predictions": "scores"}), ("same width", {"predictions": -1}),
    ("second", {"loss": {"_target_": "torch.nn.CrossEntropyLoss"}}),
    ("second", {"train_step": own("step")}),
    ("same width", {"train_step": own("step"), "task": "classification", "predictions": 1}),
    ("alone", {"train_step": "model_loss", "task": "classification", "predictions": 2}),
])
def test_the_logits_are_trained_and_scored(tmp_path, form, conf):
    simulate(tmp_path, JOB | {"model": own("Net", form=form), "metrics": {"hits": own("hits")}} | conf, allow=[__name__])
    net, (x, y), last = Net(), data()[1].tensors, events(tmp_path, "evaluation")[-1]
    net.load_state_dict(load_file(tmp_path / "ps" / "model.safetensors"))
    assert last["hits"] == last.get("top_1", last["hits"]) == hits(net(x), y).item() > 75
    assert last["loss"] == pytest.approx(F.cross_entropy(net(x), y).item(), rel=1e-5)


@pytest.mark.parametrize("form, given, inferred, warning", [
    ("second", None, "item 1", ""), ("second", 0, "", ""), ("auxiliary", None, "", ""), ("wider", None, "", ""),
    ("two fit", None, "", "items 1 and 2"), ("alone", 1, "", "no effect"), ("two names", None, "item 'logit'", ""),
])
def test_only_a_guess_is_reported(tmp_path, form, given, inferred, warning):
    report = trial(configured(tmp_path, model=own("Net", form=form), predictions=given))
    assert not report["problems"]
    for lines, expected in ((report["job"]["inferred"], inferred), (report["warnings"], warning)):
        lines = [line for line in lines if "predictions" in line]
        assert len(lines) == bool(expected) and expected in "".join(lines)


@pytest.mark.parametrize("given", [1.5, True, [1]])
def test_predictions_is_an_index_or_a_name(tmp_path, given):
    with pytest.raises(KuiperError, match="predictions.*an index or a name"):
        configured(tmp_path, predictions=given)


@pytest.mark.parametrize("conf, remedy, repair", [
    ({"model": own("Net", form="second"), "predictions": 2}, "0, 1", {"predictions": 1}),
    ({"model": own("from_args", args={"form": "alone"})}, "_target_: argparse.Namespace",
     {"model": own("from_args", args={"_target_": "argparse.Namespace", "form": "alone"})}),
    ({"train_step": own("step"), "task": "custom", "dataset": {"table": {"train": "rows.csv", "test": "rows.csv"}}}, "task: classification", {"task": "classification"}),
    ({"local_update": own("update"), "evaluate": own("size"), "primary_metric": "top_1"}, "task: classification", {"task": "classification"}),
])
def test_an_error_names_a_remedy_that_works(tmp_path, conf, remedy, repair):
    (tmp_path / "rows.csv").write_text("a,b,c,d,label\n" + "".join(f"{at % 7},{at % 2},{at % 5},{at % 4},{at % 3}\n" for at in range(64)))
    [problem] = trial(configured(tmp_path, **conf))["problems"]
    assert remedy in str(problem)
    assert not trial(configured(tmp_path, **conf | repair))["problems"]


def test_the_rest_of_argparse_needs_allow(tmp_path):
    with pytest.raises(KuiperError, match="argparse.FileType"):
        configured(tmp_path, model=own("from_args", args={"_target_": "argparse.FileType"}))


SEEDED = """
import random, numpy as np, torch
from {tests} import Net, data, draw
{line}
drawn = []
def model(): drawn.append(draw()); return Net()
def dataset(): drawn.append(draw()); return data()
def partition(labels, nodes, generator): drawn.append(draw()); return np.array_split(np.arange(len(labels)), nodes)
"""


def draw():
    return torch.rand(()).item(), np.random.rand(), random.random()


@pytest.fixture
def drawn(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)

    def build(key, line, seed):
        (tmp_path / "seeds_itself.py").write_text(SEEDED.format(tests=__name__, line=line))
        conf = {"model": "softmax", "dataset": "digits", "seed": seed, key: {"_target_": f"seeds_itself.{key}"}}
        builder = PartBuilder(configured(tmp_path, "seeds_itself", **conf))
        builder.shards(builder.dataset())
        builder.module((4,), 3, {})
        return sys.modules.pop("seeds_itself").drawn[0]

    return build


@pytest.mark.parametrize("key, line", [
    ("model", "torch.manual_seed(0)"), ("model", "draw()"), ("dataset", "torch.manual_seed(0)"), ("dataset", "random.seed(0)"), ("partition", "np.random.seed(0); draw()"),
])
def test_a_seed_at_import_does_not_replace_that_of_the_job(drawn, key, line):
    assert drawn(key, line, 1) == drawn(key, "", 1)
    assert not set(drawn(key, line, 1)) & set(drawn(key, line, 2))


def test_draws_at_import_continue_from_the_seed_of_the_job(drawn):
    expected = drawn("dataset", "once = draw; draw = lambda: [once() for _ in range(1001)][-1]", 1)
    assert drawn("dataset", "[draw() for _ in range(1000)]", 1) == expected
