"""A job trains and scores on the samples that the user means, or says that it does not."""

import json
import shutil

import numpy as np
import pytest

import kuiper
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import DifferentData, SpecError
from kuiper.identity.configuration import configuration_key
from kuiper.results.caveats import LEAKED, caveats_in
from tests.integration.data.own_data import mine
from tests.support.building import PartBuilder
from tests.support.jobs import events
from tests.support.simulating import simulate

JOB = {"algorithm": {"fedavg": {"local_steps": 2, "clients_per_round": 4}}, "num_workers": 4, "rounds": 2, "batch_size": 8, "dataset": mine("wrapped"),
       "model": "softmax", "optimizer": {"sgd": {"lr": 0.5}}, "self_check": False}


def config_of(**changes):
    return compose(load({"job_name": "job", "allow": ["tests"], "job_conf": JOB | changes}, simulate=True), True, "run")


def samples_of(config):
    """Return the numbers of the samples that a job trains on, and of those that it scores on."""
    builder = PartBuilder(config)
    batches = builder.batches()
    data = batches.data
    held_out = [data.train.subset(each) for each in data.held_out or ()]
    parts = [data.train.subset(batches.samples)], filter(None, [data.test, data.validation, *held_out])
    return [[x[0].item() for source in part for x in source.take(np.arange(len(source)))[0]] for part in parts]


@pytest.mark.parametrize("dataset, workers, meant", [("clients", 4, "natural"), ("clients", 1, "iid"), ("wrapped", 4, "iid")])
def test_the_default_split_keeps_the_clients_that_the_data_names(dataset, workers, meant, tmp_path, caplog):
    conf = {"dataset": mine(dataset), "num_workers": workers, "algorithm": {"fedavg": {"local_steps": 2, "clients_per_round": workers}}}
    default, written = (simulate(tmp_path / str(len(more)), config=config_of(**conf, **more)) for more in ({}, {"partition": meant}))
    assert events(default, "evaluation")[-1]["digest"] == events(written, "evaluation")[-1]["digest"]
    assert not caveats_in(default) and "partition" not in caplog.text
    shards = np.split(np.asarray(PartBuilder(config_of(**conf)).batches().samples), workers)
    assert all(np.array_equal(np.sort(shard), np.arange(40) + 40 * node) for node, shard in enumerate(shards)) == (meant == "natural")


def test_a_group_file_that_inherits_the_default_split_keeps_the_clients_too(tmp_path):
    (tmp_path / "groups" / "partition").mkdir(parents=True)
    (tmp_path / "groups" / "partition" / "ours.yaml").write_text("defaults: [as_given, _self_]\n")
    spec = {"job_name": "job", "allow": ["tests"], "job_conf": JOB | {"dataset": mine("clients"), "partition": "ours"}}
    (tmp_path / "conf.yml").write_text(json.dumps(spec))
    samples = PartBuilder(compose(load(tmp_path / "conf.yml", simulate=True), True, "run")).batches().samples
    assert np.array_equal(np.sort(np.reshape(samples, (4, 40))), np.arange(160).reshape(4, 40))


def test_another_number_of_workers_than_clients_is_refused_unless_the_spec_pools_them():
    with pytest.raises(SpecError, match="num_workers: 4.*partition: iid"):
        PartBuilder(config_of(dataset=mine("clients"), num_workers=5)).batches()
    assert PartBuilder(config_of(dataset=mine("clients"), num_workers=5, partition="iid")).batches().sizes.tolist() == [32] * 5


@pytest.mark.parametrize("dataset, algorithm, partition", [
    ("digits", "fedavg", "iid"), ("shakespeare", "fedavg", "as_given"), ("shakespeare", "d_psgd", "as_given"), ("shakespeare", "all_reduce", "iid"),
])
def test_built_in_data_is_split_as_given_where_it_has_clients_and_nodes_are_clients(dataset, algorithm, partition):
    conf = {"dataset": dataset, "model": "mlp" if dataset == "digits" else "bigram", "algorithm": algorithm, "num_workers": 20}
    conf |= {"rounds": 1} if algorithm == "fedavg" else {"steps": 1}
    assert compose(load({"job_name": "job", "job_conf": conf}, simulate=True), True, "run")["conf"]["partition"]["_name_"] == partition


def test_central_dp_may_watch_a_test_set_only_if_it_belongs_to_no_client():
    algorithm = {"fedavg": {"local_steps": 2, "clients_per_round": 4, "overcommit": 1, "weighting": "uniform"}}
    conf = {"algorithm": algorithm, "central_dp": {"gaussian": {"noise": 1.0}}, "stop_at": {"top_1": 99}}
    assert PartBuilder(config_of(**conf)).batches().sizes.tolist() == [40] * 4
    with pytest.raises(SpecError, match="stop_at.*central_dp"):
        PartBuilder(config_of(**conf, dataset=mine("clients"))).batches()


def test_data_seed_takes_the_place_of_seed_for_the_data_only(tmp_path):
    split = {"dataset": mine("drawn"), "validation": 0.1, "client_holdout": 0.25, "partition": mine("shuffled", is_seeded=True)}
    plain, fixed = config_of(seed=0, **split), config_of(seed=2, data_seed=0, **split)
    assert samples_of(plain) == samples_of(fixed) != samples_of(config_of(seed=2, **split)) and "data_seed" not in plain["conf"]
    runs = [simulate(tmp_path / name, config=config) for name, config in (("plain", plain), ("fixed", fixed))]
    assert len({events(run, "evaluation")[0]["digest"] for run in runs}) == 2


@pytest.mark.parametrize("shared, changes, leaks", [
    ({}, {"seed": 2}, False), ({}, {"validation": 0.2}, True), ({"validation": 0.2}, {"seed": 2}, True),
    ({"client_holdout": 0.25}, {"seed": 2}, True), ({"client_holdout": 0.25}, {"seed": 2, "data_seed": 1}, False),
    ({"client_holdout": 0.25}, {"client_holdout": 0.1}, False), ({"client_test": "matched"}, {"seed": 2}, False),
    ({"dataset": mine("drawn")}, {"seed": 2}, True), ({"dataset": mine("drawn")}, {"seed": 2, "data_seed": 1}, False),
    ({"dataset": {"synthetic": {"samples": 64, "test_samples": 16}}, "validation": 0.2}, {"seed": 2}, False),
])
def test_init_from_has_a_caveat_exactly_if_scored_samples_were_trained_on(shared, changes, leaks, tmp_path, caplog):
    first = config_of(**shared)
    second = config_of(**shared | changes, init_from=str(simulate(tmp_path / "first", config=first)))
    run = simulate(tmp_path / "second", config=second)
    assert bool(set(samples_of(first)[0]) & set(samples_of(second)[1])) == leaks
    assert ("data_seed" in caveats_in(run).get(LEAKED, "")) == leaks and "untrained" not in caplog.text


def test_init_from_reports_personal_layers_and_passes_its_caveat_on(tmp_path, caplog):
    conf = {"algorithm": {"fedper": {"local_steps": 1, "clients_per_round": 4}}, "model": "mlp", "dataset": "iris", "client_test": "matched"}
    run = simulate(tmp_path / "first", config=config_of(**conf))
    for name in ("second", "third"):
        run = simulate(tmp_path / name, config=config_of(**conf, seed=2, init_from=str(run)))
        assert "untrained" in caplog.text and LEAKED in caveats_in(run)


@pytest.mark.parametrize("is_seeded", [True, False])
def test_resume_refuses_a_changed_split(is_seeded, tmp_path, caplog):
    config = config_of(partition=mine("shuffled", is_seeded=is_seeded), checkpoint_interval=1)
    run = simulate(tmp_path, config=config, pause_at=1)
    assert ("another split" in caplog.text) != is_seeded
    if is_seeded:
        simulate(run, config=config, resume=True)
    else:
        with pytest.raises(DifferentData, match=r"own_data\.shuffled"):
            simulate(run, config=config, resume=True)


@pytest.mark.parametrize("changes", [{}, {"evaluate": mine("evaluate")}, {"fine_tune_steps": 1}])
def test_a_peer_is_validated_as_a_federated_client_is(changes, tmp_path):
    conf = {"partition": mine("one_class_each"), "validation": 0.2, "client_holdout": 0.25} | changes
    methods = {"no_comm": {"local_steps": 10}, "local_only": {"local_steps": 10, "clients_per_round": 4}}
    configs = {name: config_of(algorithm={name: parameters}, **conf) for name, parameters in methods.items()}
    peers, clients = (events(simulate(tmp_path / name, config=config), "evaluation") for name, config in configs.items())
    assert [each["validation_top_1"] for each in peers] == pytest.approx([each["validation_top_1"] for each in clients])
    assert peers[-1]["validation_top_1"] == 100 and not caveats_in(tmp_path / "no_comm")  # Each always predicts its one class.


@pytest.mark.parametrize("tags, rows", [(["${seed}"] * 2, 1), (["set1/fold${seed}.npz"] * 2, 1), ([[{"a": "${data_seed}"}]] * 2, 1),
                                        ([1, 2], 2), (["a${seed}", "b${seed}"], 2)])
def test_runs_that_differ_only_through_the_seed_share_a_mean(tags, rows, tmp_path):
    configs = [config_of(seed=seed, data_seed="${seed}", partition=mine("blocks", tag=tag)) for seed, tag in enumerate(tags, 1)]
    assert len(set(map(configuration_key, configs))) == rows
    runs = [simulate(tmp_path / str(number), config=config) for number, config in enumerate(configs)]
    pickles = [shutil.copy(run / "ps" / "training_perf", run.with_suffix(".pkl")) for run in runs]
    for paths in (runs, pickles):
        assert len(set(kuiper.load(*map(str, paths)).axes) - {"seed"}) == rows - 1
