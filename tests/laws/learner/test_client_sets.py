"""A client keeps its test set in every form in which a dataset function can return it."""

import itertools

import numpy as np
import pytest

from kuiper.errors import SpecError
from kuiper.learner.evaluation.local_samples import local_samples
from tests.laws import own_jobs
from tests.laws.client_sets import CLIENTS, IDS, SIZE, TESTS, TRAINS
from tests.support.building import PartBuilder


def batches(folder, conf=None, **arguments):
    job = {"num_workers": CLIENTS, "dataset": {"_target_": "tests.laws.client_sets.data", **arguments}, "model": "softmax"}
    return PartBuilder(own_jobs.configure(folder, job | (conf or {}), allow=["tests.laws"])).batches()


def owners_of(source, indices):
    return source.take(np.asarray(indices))[0][:, 0].tolist()


def forms():
    for train, test, ids in itertools.product(TRAINS, TESTS, IDS):
        has_ids = train in ("attribute", "key", "group_dict")
        if ids == "from_0" or (has_ids and test != "loaders" and (ids != "unsorted" or test == "attribute")):
            yield train, test, ids


@pytest.mark.quick("group_list-list-from_0")
@pytest.mark.parametrize(("train", "test", "ids"), list(forms()))
def test_each_client_is_scored_on_its_own_test_set(train, test, ids, tmp_path):
    built = batches(tmp_path, train=train, test=test, ids=ids)
    part, indices, _ = local_samples(built.data, built, np.arange(CLIENTS))
    assert part == "test"
    for node in range(CLIENTS):
        assert owners_of(built.data.test, indices[node]) == owners_of(built.data.train, built.shard(node))


@pytest.mark.parametrize("train", TRAINS)
def test_pooling_adds_each_test_set_to_its_own_client(train, tmp_path):
    built = batches(tmp_path, {"client_test": "pooled", "client_holdout": 0.25}, train=train, test="list", ids="from_0")
    for node in range(CLIENTS):
        assert owners_of(built.data.train, [*built.shard(node), *built.data.held_out[node]]) == [node] * 2 * SIZE


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("sets", [1, CLIENTS - 1, CLIENTS + 1])
@pytest.mark.parametrize("train", TRAINS)
def test_a_list_of_another_length_is_refused(train, sets, tmp_path):
    with pytest.raises(SpecError, match=f"{sets} test sets for {CLIENTS} clients"):
        batches(tmp_path, train=train, test="list", sets=sets)


def test_a_list_of_validation_sets_of_another_length_is_refused(tmp_path):
    with pytest.raises(SpecError, match=f"2 validation sets for {CLIENTS} clients"):
        batches(tmp_path, train="list", test="list", validation=2)


@pytest.mark.parametrize("train", ["attribute", "key", "group_dict"])
def test_a_list_is_refused_if_the_clients_have_two_orders(train, tmp_path):
    with pytest.raises(SpecError, match=r"\['c', 'a', 'b'\].*\['a', 'b', 'c'\]"):
        batches(tmp_path, train=train, test="list", ids="unsorted")
