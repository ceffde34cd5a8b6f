"""A sample that is held out is read as a test sample, however the Datasets are wrapped."""

import itertools

import numpy as np
import pytest

from kuiper.data.make import make
from kuiper.errors import SpecError
from tests.laws import augmented_sets as mine
from tests.laws import own_jobs
from tests.laws.augmented_sets import CLIENTS, TEST_IDS, WAYS
from tests.support.building import PartBuilder

HOLDING = {
    "validation": {"validation": 0.25},
    "holdout": {"client_holdout": 0.25},
    "both": {"validation": 0.25, "client_holdout": 0.25},
    "pooled": {"client_holdout": 0.25, "client_test": "pooled"},
    "workers": {"client_holdout": 0.25, "loader_workers": 1},
    "copies": {"validation": 0.25, "own_samples": False},
    "personal": {"client_holdout": 0.25, "fine_tune_steps": 1},
}
ALLOW = {"allow": ["tests.laws"]}


def own(name, **arguments):
    return {"_target_": f"{mine.__name__}.{name}", **arguments}


def job(**more):
    return {"algorithm": {"fedavg": {"local_steps": 1}}, "num_workers": CLIENTS, "model": own("Net"), "steps": None, "rounds": 1,
            "optimizer": {"sgd": {"lr": 0.001}}} | more


def marks(source):
    return set(source.take(np.arange(len(source)))[0][:, 1].tolist())


def validated(folder, dataset):
    return PartBuilder(own_jobs.configure(folder, job(dataset=dataset, validation=0.25), **ALLOW)).dataset()


@pytest.mark.parametrize(("train", "test"), list(itertools.product(WAYS, repeat=2)))
def test_only_the_held_out_samples_get_the_transforms_of_the_test_set(train, test, tmp_path):
    data = validated(tmp_path, own("data", train=train, test=test))
    assert marks(data.validation) == {1} and min(marks(data.train)) >= 2 and len(marks(data.train)) > 1


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize(("transform", "mark"), [("shifted", 2), ("plain", 1)])
def test_a_fixed_transform_is_replaced_too(way, transform, mark, tmp_path):
    data = validated(tmp_path, own("data", train=way, test=way, transform=transform))
    assert (marks(data.validation), marks(data.train)) == ({1}, {mark})


@pytest.mark.parametrize("form", ["lists", "common_test", "groups", "loaders", "added_wrapper", "bare_test", "domains"])
def test_every_form_of_result_is_covered(form, tmp_path):
    assert marks(validated(tmp_path, own("special", form=form)).validation) == {1}


@pytest.mark.quick("dataset-both")
@pytest.mark.parametrize(("key", "holding"), [("dataset", name) for name in HOLDING] + [("client_dataset", "holdout"), ("client_dataset", "personal")])
def test_a_job_scores_no_augmented_sample(key, holding, tmp_path):
    data = {"dataset": own("data")} if key == "dataset" else {"client_dataset": own("client_data"), "dataset": own("data")}
    mine.SEEN.clear()
    own_jobs.run(tmp_path, job(evaluate=own("evaluate"), **data, **HOLDING[holding]), **ALLOW)
    scored = mine.SEEN[-len(mine.SEEN) // 3 :]  # Trial calls come first, and get training batches.
    assert {mark for _, mark in scored} == {1} and any(number < TEST_IDS for number, _ in scored)


@pytest.mark.parametrize("key", ["validation", "client_holdout"])
@pytest.mark.parametrize("form", ["flag", "own_generator", "random_test", "unlike_tests"])
def test_samples_that_stay_random_are_refused(form, key, tmp_path):
    builder = PartBuilder(own_jobs.configure(tmp_path, job(dataset=own("special", form=form), **{key: 0.25}), **ALLOW))
    with pytest.raises(SpecError, match="two reads") as raised:
        builder.dataset()
    assert raised.value.key == key and "`transform`" in raised.value.remedy


def test_a_client_without_a_test_set_is_refused_only_if_it_holds_out_samples(tmp_path):
    conf = job(client_dataset=own("only_training"), dataset=own("data"))
    assert len(PartBuilder(own_jobs.configure(tmp_path, conf, **ALLOW)).dataset().train) == CLIENTS * len(mine.raw(0))
    with pytest.raises(SpecError, match="client 0.*two reads"):
        PartBuilder(own_jobs.configure(tmp_path, conf | HOLDING["holdout"], **ALLOW)).dataset()


def test_held_out_speech_has_no_augmented_waveforms(tmp_path):
    root = make("google_speech", tmp_path / "speech").parent

    def held_out(augment):
        source = validated(tmp_path, {"google_speech": {"root": str(root), "augment": augment}}).validation
        return source.take(np.arange(len(source)))[0]

    assert held_out(["amplitude", "speed"]).allclose(held_out([]), atol=1e-4)
