"""Epochs and schedules mean what they mean in PyTorch, and a learning rate of 0 does no harm."""

import math

import numpy as np
import pytest
import torch
from torch.utils.data import DataLoader

import kuiper
from kuiper.analysis.groups import by_configuration
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.config.warnings import warnings
from kuiper.errors import SpecError
from kuiper.identity.configuration import configuration_key
from kuiper.runtime.trial import trial
from tests.reference.federated import train
from tests.reference.simulation import BASE, LR, N, Simulation
from tests.support.jobs import write_spec
from tests.support.releases import as_made_by
from tests.support.simulating import simulate
from tests.support.summary import summary


def fedavg(**parameters):
    return {"algorithm": {"fedavg": {"clients_per_round": N, "overcommit": 1, **parameters}}, "rounds": 1}


def of_torch(name, **arguments):
    return {"_target_": f"torch.optim.lr_scheduler.{name}", **arguments}


def config_of(schedule, **conf):
    conf = BASE | {"algorithm": "parameter_server", "schedule": schedule} | conf
    return compose(load({"job_name": "job", "mode": "simulate", "job_conf": conf}), True, "run")


@pytest.mark.quick
def test_small_clients_take_the_steps_of_a_data_loader(tmp_path):
    run = Simulation(tmp_path, fedavg(local_epochs=5) | {"batch_size": 24})
    assert run.samples.min() < 19 and run.samples.max() > 24
    steps = [5 * len(DataLoader(range(int(n)), 24)) if n < 24 else math.ceil(5 * n / 24) for n in run.samples]
    updates = [train(run, run.start, client, 1, count) for client, count in enumerate(steps)]
    np.testing.assert_allclose(run.evaluated[-1], run.start + np.average(updates, 0, run.samples), atol=1e-5)


def test_repeated_samples_take_no_virtual_time(tmp_path):
    devices = {"uniform": {"ms_per_sample": 1000, "kbit_per_s": 1e15}}
    common = {"batch_size": 50, "partition": "iid", "devices": devices}  # 5 epochs of 20 samples fill 2 batches
    epochs, steps = (Simulation(tmp_path / key, fedavg(**{key: count}) | common) for key, count in (("local_epochs", 5), ("local_steps", 2)))
    assert epochs.events("evaluation")[-1]["clock"] == steps.events("evaluation")[-1]["clock"] > 0


@pytest.mark.quick
@pytest.mark.filterwarnings("ignore::kuiper.results.caveats.CaveatWarning")
def test_a_marked_run_is_not_averaged_with_corrected_ones(tmp_path):
    folders = [simulate(tmp_path / str(seed), BASE | fedavg(local_epochs=5) | {"batch_size": 50, "seed": seed}) for seed in range(3)]
    as_made_by("0.5.0", folders[0])
    groups = by_configuration(list(kuiper.load(*folders)))
    assert sorted([run.config["conf"]["seed"] for run in group] for group in groups) == [[0], [1, 2]]


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("schedule, scheduler", [
    ({"multistep": {"milestones": [1, 3], "step_every": "epoch"}}, lambda sgd: torch.optim.lr_scheduler.MultiStepLR(sgd, [1, 3])),
    ({"cosine": {"step_every": 5}}, lambda sgd: torch.optim.lr_scheduler.CosineAnnealingLR(sgd, 4)),
], ids=["epoch", "number"])
def test_step_every_equals_a_loop_over_epochs(schedule, scheduler, tmp_path):
    run = Simulation(tmp_path, {"algorithm": "parameter_server", "steps": None, "epochs": 4, "schedule": schedule})
    x = torch.tensor(run.start)
    scheduler = scheduler(sgd := torch.optim.SGD([x], LR))
    for epoch in range(4):
        for batch in range(1, 6):
            x.grad = torch.tensor(run.gradients(x.numpy(), 5 * epoch + batch).mean(0))
            sgd.step()
        scheduler.step()
    np.testing.assert_allclose(run.evaluated[-1], x.numpy(), atol=1e-5)


def test_an_unset_step_every_is_not_stored():
    config = config_of("cosine", steps=10)
    assert config["conf"]["schedule"] == {"_name_": "cosine", "_target_": "kuiper.optim.schedules.cosine", "floor": 0, "warmup": 0}
    assert "step_every" not in configuration_key(config)


@pytest.mark.parametrize("parameter, line", [("", ""), (", step_every", "step_every: 3")])
def test_a_group_file_with_its_own_target_keeps_its_parameters(parameter, line, tmp_path):
    (tmp_path / "mine.py").write_text(f"def factor(step, steps, warmup{parameter}): return 1")
    (tmp_path / "groups/schedule").mkdir(parents=True)
    (tmp_path / "groups/schedule/mine.yaml").write_text(f"defaults: [constant, _self_]\n_target_: mine.factor\n{line}")
    spec = write_spec(tmp_path, "job", BASE | fedavg() | {"schedule": "mine"}, 0, allow=["mine"])
    assert set(compose(load(spec, simulate=True), True)["conf"]["schedule"]) == {"_name_", "_target_", "warmup", *parameter.split()[1:]}


def test_check_shows_the_rates():
    lines = summary(config_of({"multistep": {"milestones": [4, 6], "step_every": 10}}, steps=100))
    assert "  schedule   lr is 0.3 at step 1, 0.03 at step 51, 0.003 at step 100" in lines


@pytest.mark.parametrize("schedule, length, warns", [
    ({"multistep": {"milestones": [4, 6]}}, {"steps": 400}, True),
    ({"multistep": {"milestones": [4, 6], "step_every": None}}, {"epochs": 80}, True),
    (of_torch("MultiStepLR", milestones=[4, 6], step_every=1), {"epochs": 80}, True),
    (of_torch("StepLR", step_size=3, step_every=1), {"epochs": 80}, True),
    (of_torch("CosineAnnealingLR", T_max=8, step_every=1), {"epochs": 80}, True),
    (of_torch("MultiStepLR", milestones=[40, 60], step_every="epoch"), {"epochs": 80}, False),
    (of_torch("CosineAnnealingWarmRestarts", T_0=10), {"steps": 400}, False),
    ({"constant": {"warmup": 5}}, {"steps": 400}, False), ("cosine", {"epochs": 80}, False),
])
def test_an_early_decay_draws_one_warning(schedule, length, warns):
    report = trial(config := config_of(schedule, **length))
    lines = [*warnings(config["conf"]), *report["warnings"]]
    assert not report["problems"] and len(lines) == warns and all("`step_every: epoch`" in line for line in lines)
    assert sum("lr is" in line for line in (*summary(config), *report["job"].get("inferred", ()))) == 1


@pytest.mark.parametrize("warmup, steps, expected", [(50, 100, ["about 51% of lr"]), (10, 100, []), (50, 2, [])])
def test_a_warm_up_that_overlaps_the_decay_draws_a_warning(warmup, steps, expected):
    lines = warnings(config_of({"polynomial": {"warmup": warmup}}, steps=steps)["conf"])
    assert len(lines) == len(expected) and all(text in line for text, line in zip(expected, lines))


def early_drop(step):
    return 0.1 if step else 1


def test_a_function_is_reported_by_the_run(tmp_path, caplog):
    conf = BASE | {"algorithm": "parameter_server", "steps": 20, "schedule": {"_target_": f"{__name__}.early_drop"}}
    simulate(tmp_path, conf, allow=[__name__])
    assert caplog.text.count("lr is 0.3 at step 1, 0.03 at step 11, 0.03 at step 20") == caplog.text.count("its decay is over") == 1


@pytest.mark.parametrize("schedule, conf, error", [
    (of_torch("CosineAnnealingLR", T_max="${steps}"), {"epochs": 2}, "does not set `steps`"),
    ({"step": {"every": "${epochs}"}}, {"steps": 2}, "does not set `epochs`"),
    (of_torch("CosineAnnealingLR", T_max=9), {"epochs": 8}, "epochs or steps"),
    ({"cosine": {"step_every": "epoch"}}, fedavg(), "counts in rounds"),
    ({"cosine": {"step_every": 0}}, {"steps": 2}, "at least 1"), ({"cosine": {"step_every": "epochs"}}, {"steps": 2}, "step_every"),
])
def test_check_refuses(schedule, conf, error):
    with pytest.raises(SpecError, match=error):
        config_of(schedule, **conf)
