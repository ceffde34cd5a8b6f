"""The attack success rate describes the same models as the primary metric."""

from statistics import fmean

import pytest
from safetensors.torch import load_file

from kuiper.display.output import evaluation_text
from kuiper.results.corrections import StoredRun, faults_of
from kuiper.run import read_config
from tests.support.building import PartBuilder
from tests.support.jobs import events
from tests.support.simulating import simulate

TARGET = 2
CONF = {"algorithm": {"fedper": {"local_steps": 10, "clients_per_round": 5}}, "client_holdout": 0.25, "num_workers": 5, "num_byzantine": 1,
        "attack": {"backdoor": {"target": TARGET, "patches": [[0, 0, 2, 1]], "fraction": 0.9}}, "dataset": "digits",
        "partition": {"dirichlet": {"alpha": 0.3}}, "model": {"mlp": {"hidden": [16]}}, "rounds": 2, "save_model": "last"}


def earlier_faults(run_dir):
    config = read_config(run_dir)
    return [each.correction.subject for each in faults_of(StoredRun(run_dir, config | {"job": config["job"] | {"rules": "0.11.0"}}))]


@pytest.mark.quick
def test_clients_with_their_own_models_are_tested_with_those(tmp_path):
    run_dir = simulate(tmp_path, CONF)
    builder = PartBuilder(read_config(run_dir))
    learner, last = builder.learner(), events(run_dir, "evaluation")[-1]
    model, data = builder.module(learner.data.shape, learner.data.classes, {}), learner.data
    [private] = map(load_file, run_dir.glob("*/private.safetensors"))
    rates = []
    for client in last["nodes_each"]["nodes"]:
        own = {name.partition("/")[2]: each for name, each in private.items() if name.startswith(f"{client}/")}
        model.load_state_dict(load_file(run_dir / "ps/model.safetensors") | own)
        x, y = data.train.take(data.held_out[client])
        predicted = model(learner.batches.poisoning.trigger(x, len(x))).argmax(1)
        rates.append(100 * (predicted[y != TARGET] == TARGET).float().mean().item())
    assert len(set(rates)) > 1 and last["attack_success_rate"] == pytest.approx(fmean(rates))
    assert "server attack" not in evaluation_text(last)
    assert ["attack success" in each for each in earlier_faults(run_dir)] == [True]


def test_one_model_is_tested_on_the_common_set_whether_or_not_clients_hold_out_samples(tmp_path):
    conf = CONF | {"algorithm": {"fedavg": CONF["algorithm"]["fedper"]}}
    first, second = (events(simulate(tmp_path / str(each), conf | {"client_holdout": each}), "evaluation")[0] for each in (0.25, 0))
    assert first["attack_success_rate"] == second["attack_success_rate"] and not earlier_faults(tmp_path / "0.25")
