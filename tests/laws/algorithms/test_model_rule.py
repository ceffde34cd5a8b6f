"""An aggregator that is applied to models must return about the model of which it is given copies."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest
import torch

from kuiper import aggregation, registry
from kuiper.algorithms.byzantine import byzsgd, learn
from kuiper.algorithms.gossip import robust
from kuiper.algorithms.model_rule import check_model_rule
from kuiper.errors import SpecError
from tests.support.jobs import events
from tests.support.simulating import simulate

SOURCE = """
import torch

def vote(rows, f):
    return rows.sign().sum(0).sign()

def total(rows, f):
    return rows.sum(0)

def change(rows, f):
    return rows.mean(0) - rows[0]

def noisy(rows, f):
    return rows.mean(0) + 0.2 * torch.randn(rows.shape[1])

def strictly_nearer(rows, f):
    distances = (rows - rows.median(0).values).norm(dim=1)
    kept = distances < distances.max()
    return rows[kept].sum(0) / kept.sum().clamp(min=1)

class Counting:
    def __init__(self):
        self.calls = 0

    def __call__(self, rows, f):
        self.calls += 1
        return rows.mean(0) * (1 + 0.01 * self.calls) + 0.001 * torch.randn(rows.shape[1])
"""
JOB = {"num_workers": 4, "dataset": {"synthetic": {"samples": 80, "test_samples": 20}}, "model": {"mlp": {"hidden": [8]}},
       "batch_size": 4, "steps": 2, "save_model": "none"}
ON_MODELS = {"byzsgd": {"algorithm": "byzsgd", "num_servers": 3}, "learn": {"algorithm": "learn"},
             "robust_gossip": {"algorithm": "robust_gossip", "topology": "ring"}}


def run(folder, conf):
    folder.mkdir(exist_ok=True)
    (folder / "model_rules.py").write_text(SOURCE)
    return simulate(folder, JOB | conf, allow=["model_rules"])


def mine(name):
    return {"_target_": f"model_rules.{name}"}


def check(rule, scale=0.05, in_gossip=False):
    model = SimpleNamespace(module=None, node_calls=SimpleNamespace(restoring_globals=nullcontext))
    job = SimpleNamespace(theta=torch.full((300,), scale), learner=SimpleNamespace(parameters=300, model=model), rule=rule)
    check_model_rule(job, rule, 7, 1, remedy="choose another", refuses=True, in_gossip=in_gossip)


TABLE = registry.table("aggregator")
ACCEPTED_BY_CHECK = [(name, in_gossip) for name, conf in TABLE.items() for in_gossip in (False, True)
                     if not (conf.get("_only_changes_") or conf.get("_context_")) or (in_gossip and conf.get("_gossips_"))]


@pytest.mark.parametrize(("name", "in_gossip"), ACCEPTED_BY_CHECK)
def test_of_the_built_in_aggregators_only_the_vote_is_refused(name, in_gossip, caplog):
    rule = aggregation.make(name, f=1)
    for scale in (0.0, 0.05, 1.0):
        if name == "sign_majority":
            with pytest.raises(SpecError, match="sign_majority.*7 copies"):
                check(rule, scale, in_gossip)
        else:
            check(rule, scale, in_gossip)
    assert not caplog.records and not rule.state and rule.weights is None


@pytest.mark.parametrize("factor", [0.5, 1e-4])
def test_a_rule_that_shrinks_the_model_runs_with_a_warning(factor, caplog):
    check(aggregation.make("average", f=1, pre=[{"clip": {"c": 0.05 * 300**0.5 * factor}}]))
    [record] = caplog.records
    assert int(record.getMessage().partition("%")[0].split()[-1]) == pytest.approx(100 * (1 - factor), abs=5)


@pytest.mark.parametrize("aggregator", ["sign_majority", mine("vote"), mine("total"), mine("change")], ids=["built_in", "vote", "sum", "change"])
@pytest.mark.parametrize("algorithm", ON_MODELS)
def test_a_result_that_is_no_model_is_refused_before_the_first_step(algorithm, aggregator, tmp_path):
    with pytest.raises(SpecError) as raised:
        run(tmp_path, ON_MODELS[algorithm] | {"aggregator": aggregator})
    assert raised.value.key == "aggregator" and "median" in raised.value.remedy and not events(tmp_path, "step")


def test_the_error_names_a_model_rule_that_the_spec_sets(tmp_path):
    with pytest.raises(SpecError) as raised:
        run(tmp_path, {"algorithm": {"byzsgd": {"model_rule": "sign_majority"}}, "num_servers": 3})
    assert raised.value.key == "algorithm.model_rule"


@pytest.mark.parametrize("conf", [
    {"algorithm": {"byzsgd": {"model_rule": "median"}}, "num_servers": 3, "aggregator": mine("vote")},
    {"algorithm": {"byzsgd": {"gather_period": 3}}, "num_servers": 3, "aggregator": mine("vote")},
    {"algorithm": "byzsgd", "aggregator": mine("vote")},
    {"algorithm": "collectives", "aggregator": mine("vote")},
    ON_MODELS["robust_gossip"] | {"aggregator": mine("noisy")},
    ON_MODELS["learn"] | {"aggregator": mine("strictly_nearer")},
], ids=["remedy", "no exchange", "one server", "gradients only", "noise", "needs distances"])
def test_other_jobs_run_without_a_warning(conf, tmp_path, caplog):
    assert len(events(run(tmp_path, conf), "step")) == 2 and "applied to models" not in caplog.text


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize(("algorithm", "module"), list(zip(ON_MODELS, (byzsgd, learn, robust))), ids=list(ON_MODELS))
def test_the_check_changes_no_result(algorithm, module, tmp_path, monkeypatch):
    conf = ON_MODELS[algorithm] | {"aggregator": mine("Counting")}
    checked = events(run(tmp_path / "a", conf), "evaluation")[-1]
    monkeypatch.setattr(module, "check_model_rule", lambda *args, **keywords: None)
    unchecked = events(run(tmp_path / "b", conf), "evaluation")[-1]
    assert (checked["loss"], checked["clock"]) == (unchecked["loss"], unchecked["clock"])
