"""Splits that a partition returns, or a dataset function as (train, test, groups)."""

import shutil
import sys

import numpy as np
import pytest

from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import SpecError
from kuiper.identity.configuration import configuration_key
from tests.integration.data import own_groups
from tests.integration.data.own_groups import FORMS, LISTS
from tests.support.building import PartBuilder
from tests.support.jobs import events, follow, write_spec
from tests.support.simulating import simulate

JOB = {"algorithm": {"fedavg": {"local_steps": 1, "clients_per_round": 12, "overcommit": 1}}, "num_workers": 12, "rounds": 2,
       "model": "softmax", "batch_size": 2, "engine": "sequential", "optimizer": {"sgd": {"lr": 0.001}}}


@pytest.fixture(autouse=True)
def own_search_path(monkeypatch):
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.delitem(sys.modules, "own_groups", raising=False)


def mine(name, **arguments):
    return {"_target_": f"own_groups.{name}", **arguments}


def split_by(key, form):
    return {"dataset": mine("grouped", form=form)} if key == "dataset" else {"dataset": mine("sets"), "partition": mine("split", form=form)}


def spec(folder, changes):
    shutil.copy(own_groups.__file__, folder)
    return write_spec(folder, "groups", JOB | changes, 2, allow=["own_groups"])


def built(folder, changes):
    return PartBuilder(compose(load(spec(folder, changes), simulate=True), True))


def held(builder):
    data = builder.dataset()
    return [data.train.take(shard)[0][:, 0].tolist() for shard in builder.shards(data)]


@pytest.mark.parametrize("key", ["dataset", "partition"])
@pytest.mark.parametrize("form", FORMS)
def test_each_client_gets_its_samples_in_their_order(form, key, tmp_path, caplog):
    assert held(built(tmp_path, split_by(key, form))) == (list(map(sorted, LISTS)) if form == "sets" else LISTS)
    assert not caplog.text


@pytest.mark.parametrize("key", ["dataset", "partition"])
@pytest.mark.parametrize("group, says", [([40], "40"), ([-1], "-1"), ([1.5], "1.5"), ([True], "bool"), ({"train": [1]}, "dict"), ([1, [2]], "list")])
def test_other_values_than_indices_are_refused(group, says, key, tmp_path):
    with pytest.raises(SpecError, match=f"{key}: client 11 .*{says}"):
        held(built(tmp_path, split_by(key, [*LISTS[:11], group])))


@pytest.mark.parametrize("lists", [LISTS, [[*each, 39] for each in LISTS]], ids=["disjoint", "shared"])
def test_validation_samples_leave_their_groups(lists, tmp_path):
    builder = built(tmp_path, split_by("dataset", lists) | {"validation": 0.2})
    out = builder.dataset().validation.take(np.arange(8))[0][:, 0].tolist()
    assert held(builder) == [[index for index in each if index not in out] for each in lists]


def test_a_written_partition_replaces_the_groups_and_is_another_configuration(tmp_path):
    default, iid = (built(tmp_path, {"dataset": mine("forwarded"), **more}) for more in ({}, {"partition": "iid"}))
    assert held(default) == LISTS != held(iid) == held(built(tmp_path, {"dataset": mine("either", with_groups=False)}))
    assert configuration_key(default.config) != configuration_key(iid.config)


def test_groups_that_a_function_returns_only_on_request_are_used(tmp_path):
    assert held(built(tmp_path, {"dataset": mine("either", with_groups=True)})) == LISTS


@pytest.mark.usefixtures("forked_jobs")
@pytest.mark.parametrize("key", ["dataset", "partition"])
def test_a_split_from_numpys_global_generator_is_equal_in_all_processes_and_on_resume(key, tmp_path):
    changes = split_by(key, "drawn")
    assert held(built(tmp_path, changes)) != held(built(tmp_path, changes | {"seed": 2}))
    file = spec(tmp_path, changes)
    resumed = simulate(simulate(spec=file, pause_at=1), spec=file, resume=True)
    runs = [simulate(spec=file, overrides=["self_check=false"]), resumed, follow(file)["run_dir"]]
    assert len({events(run, "evaluation")[-1]["loss"] for run in runs}) == 1
