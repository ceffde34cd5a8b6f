"""The smallest job of each fault that the generated ones have found."""

import math

import pytest
import torch

from kuiper import registry
from tests.combinations.jobs import job_of, refusal
from tests.combinations.running import outcome_of


def test_the_self_check_of_a_backdoor_runs_on_the_batched_engine(root):
    job = job_of(["algorithm=fedavg", "attack=backdoor", "byzantine", "engine=batched", "model=tied", "self_check"])
    assert "attack_success_rate" in outcome_of(job, root).of("evaluation", job.conf["rounds"])


def test_masked_tokens_are_not_taken_for_unshifted_labels(root):
    job = job_of(["algorithm=fedavg", "dataset=user_texts", "model=bigram", "train_step=own"])
    scores = outcome_of(job, root).of("evaluation", job.conf["rounds"])
    assert scores["perplexity"] == pytest.approx(math.exp(scores["loss"]), rel=1e-5)


def test_the_first_of_equal_outputs_is_the_predicted_class():
    task = registry.function(registry.table("task")["classification"])()
    targets = torch.tensor([0, 0, 0, *range(1, 10)])
    sums = task.sums(torch.zeros(12, 10), targets)
    assert sums["top_1"] == 3 <= sums["top_5"]


def test_alie_needs_its_z_where_nodes_meet_in_pairs(root):
    job = job_of(["algorithm=ad_psgd", "attack=alie"])
    assert not refusal(job, root)
    assert refusal(job.changed(attack={"alie": {"z": None}}), root).startswith("job_conf.attack.z is empty")


def test_labels_that_equal_the_ids_of_client_datasets_pass_the_self_check(root):
    job = job_of(["algorithm=fedavg", "client_dataset=own", "dataset=user_texts", "model=bigram", "train_step=stateful", "self_check"]).changed(partition=None)
    assert outcome_of(job, root).of("evaluation", job.conf["rounds"])["perplexity"] > 1
