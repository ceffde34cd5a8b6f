"""Stored runs whose samples or attacks were not those that their code and spec state are recognised."""

import json

import pytest

from kuiper.results import corrections
from kuiper.results.corrections.stored_run import StoredRun

OWN, BUILT_IN = {"dataset": {"_target_": "mine.data"}}, {"dataset": {"_target_": "kuiper.data.datasets.small.digits"}}
BY_CLIENT = OWN | {"partition": {"_by_client_": True}}
ATTACKED = {"local_update": {"_target_": "mine.train"}, "num_byzantine": 2}
AUTO_GM, FEDBUFF = {"_target_": "kuiper.aggregation.geometric_median.auto_gm"}, {"algorithm": {"max_staleness": 20}}
CHOICE = {"selector": {"_target_": "kuiper.selection.power_of_choice.PowerOfChoice"}}
DISSENSUS = {"algorithm": {"_graph_": ["mean"]}, "attack": {"_target_": "kuiper.attacks.dissensus.dissensus"}}
CASES = [
    ("list of test sets", True, BY_CLIENT, "", {"nodes_set": "test", "nodes_left_out": 3}),
    ("list of test sets", False, BY_CLIENT, "", {"nodes_set": "test"}),
    ("held-out samples", True, OWN | {"validation": 0.1}, "T.RandomCrop(32)", {}),
    ("held-out samples", True, {"dataset": {"_name_": "google_speech", "augment": ["speed"]}, "client_holdout": 0.2}, "", {}),
    ("held-out samples", False, OWN, "T.RandomCrop(32)", {}),
    ("held-out samples", False, OWN | {"validation": 0.1}, "T.ToTensor()", {}),
    ("held-out samples", False, BUILT_IN | {"validation": 0.1}, "T.RandomCrop(32)", {}),
    ("have a default", True, ATTACKED, "def train(model, batches, byzantine: bool = False): ...", {}),
    ("have a default", True, {"aggregator": {"_target_": "mine.rule"}}, "def rule(rows, f, samples=None): ...", {}),
    ("have a default", False, {"aggregator": {"_target_": "mine.rule"}}, "def rule(rows, f, samples=100): ...", {}),
    ("have a default", False, ATTACKED, "def train(model, batches, byzantine): ...", {}),
    ("have a default", False, ATTACKED | {"num_byzantine": 0}, "def train(model, batches, byzantine=False): ...", {}),
    ("is poisoned", True, ATTACKED | {"attack": {"_acts_on_": "samples", "start": 4}}, "DataLoader(local_data)", {}),
    ("is poisoned", False, ATTACKED | {"attack": {"_acts_on_": "samples", "start": 1}}, "DataLoader(local_data)", {}),
    ("is poisoned", False, ATTACKED | {"attack": {"_acts_on_": "samples", "end": 4}}, "for x, y in batches: ...", {}),
    ("type of the labels", True, ATTACKED | BUILT_IN, "Counter(y for _, y in local_data)", {}),
    ("type of the labels", False, ATTACKED | OWN, "Counter(y for _, y in local_data)", {}),
    ("type of the labels", False, ATTACKED | BUILT_IN, "DataLoader(local_data)", {}),
    ("signguard", True, {"aggregator": {"base": {"_target_": "kuiper.aggregation.clusters.signguard"}}}, "", {}),
    ("signguard", False, {"aggregator": {"_target_": "mine.signguard"}}, "", {}),
    ("auto_gm", True, {"aggregator": {"base": AUTO_GM | {"lamb": None}}}, "", {}),
    ("auto_gm", False, {"aggregator": AUTO_GM | {"lamb": 20}}, "", {}),
    ("step of fedbuff", True, FEDBUFF, "", {"event": "step", "staleness": [0, 1]}),
    ("step of fedbuff", False, FEDBUFF, "", {"event": "step", "staleness": [0, 0]}),
    ("step of fedbuff", False, FEDBUFF | {"aggregator": {"_name_": "median"}}, "", {"event": "step", "staleness": [0, 1]}),
    ("power_of_choice", True, CHOICE, "", {}),
    ("power_of_choice", False, CHOICE | {"algorithm": {"local_epochs": 1.0}}, "", {}),
    ("dissensus", True, DISSENSUS | {"topology": {"_name_": "erdos_renyi"}}, "", {}),
    ("dissensus", False, DISSENSUS | {"topology": {"_name_": "ring"}}, "", {}),
]
"""Words of a correction's subject, whether it affects the run, and the run's job_conf, module and evaluation."""


@pytest.mark.parametrize(("subject", "is_affected", "conf", "source", "evaluation"), CASES)
def test_only_affected_runs_are_recognised(subject, is_affected, conf, source, evaluation, tmp_path):
    run, code = tmp_path / "job" / "run", tmp_path / ".code" / "abc" / "spec"
    (run / "ps").mkdir(parents=True)
    code.mkdir(parents=True)
    (run / "code.json").write_text('{"digest": "abc"}')
    (run / "ps/metrics.jsonl").write_text(json.dumps({"event": "evaluation", **evaluation}))
    (code / "mine.py").write_text(source)
    for rules, expected in (("0.12.0", is_affected), ("0.13.0", False)):
        faults = corrections.faults_of(StoredRun(run, {"job": {"rules": rules}, "conf": conf}))
        assert any(subject in fault.correction.subject for fault in faults) == expected
