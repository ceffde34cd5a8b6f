"""The `labels` of a spec: what they match, what is refused, and that they are no part of a run's identity."""

from pathlib import Path

import pytest
import yaml

from kuiper.cluster.prepare.compose import composed, spec_hash
from kuiper.config.load import load
from kuiper.identity.configuration import configuration_key
from kuiper.results.display_names import DisplayNames
from kuiper.spec.problems import InvalidSpec

SPEC = {
    "job_name": "job", "mode": "simulate", "study": {"grid": {"batch_size": [4, 8], "optimizer.sgd.lr": [0.001]}},
    "job_conf": {"algorithm": "all_reduce", "num_workers": 2, "dataset": "iris", "model": "softmax", "steps": 2},
}


def test_labels_match_other_spellings_and_fall_back_to_the_text() -> None:
    spec = load(SPEC | {"labels": {"optimizer.lr": "η", "optimizer.lr = 1e-3": "small", "batch_size=8": 0.5}})
    names = DisplayNames(spec.labels)
    assert spec.notes == []
    assert (names.key("optimizer.sgd.lr"), names.key("server_optimizer.lr")) == ("η", "server_optimizer.lr")
    assert [names.setting("optimizer.sgd.lr", value) for value in ("0.001", "0.1")] == ["small", "η=0.1"]
    assert [names.setting("batch_size", value) for value in ("4", "8")] == ["batch_size=4", "batch_size=0.5"]
    assert names.setting("attack", "none") == "no attack"


@pytest.mark.parametrize(("labels", "said"), [
    ({"batchsize": "B"}, "did you mean 'batch_size'"), ({"batch_size": {4: "small"}}, "must be a text"),
    ({"batch_size": None}, "must be a text"), ({"batch_size": "a\nb"}, "control character"),
    ({"batch_size=4": "x", "batch_size=8": "x"}, "two values"), ({"batch_size=4": 8}, "two values"), (["B"], "mapping"),
])
def test_wrong_labels_are_refused(labels, said: str) -> None:
    with pytest.raises(InvalidSpec, match=said):
        load(SPEC | {"labels": labels})


@pytest.mark.parametrize(("entry", "said"), [("batch_size=16", "has the values 4, 8"), ("optimizer.rl", "its keys are")])
def test_a_label_that_matches_nothing_in_the_study_is_reported(entry: str, said: str) -> None:
    [note] = load(SPEC | {"labels": {entry: "x"}}).notes
    assert entry in note and said in note


def test_labels_are_no_part_of_the_identity() -> None:
    plain, labelled = (
        [(spec_hash(one, config), configuration_key(config)) for one, config in composed(load(SPEC | more))]
        for more in ({}, {"labels": {"batch_size": "B"}})
    )
    assert plain == labelled


def test_an_option_sets_a_label(tmp_path: Path) -> None:
    (tmp_path / "conf.yml").write_text(yaml.safe_dump(SPEC))
    assert load(tmp_path / "conf.yml", ["labels.batch_size=B"]).labels == {"batch_size": "B"}
