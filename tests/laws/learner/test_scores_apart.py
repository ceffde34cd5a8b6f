"""A score depends on no samples but those of its own set."""

import pandas as pd
import pytest
import torch
from torch.nn import functional as F

from tests.laws import batch_statistics as mine
from tests.laws import own_jobs
from tests.support.jobs import events


def fn(name, **parameters):
    return {"_target_": f"{mine.__name__}.{name}", **parameters}


def run(folder, kind, conf):
    job = {"algorithm": {"fedavg": {"local_steps": 2}}, "num_workers": mine.CLIENTS, "dataset": fn("data"), "model": fn("net", kind=kind),
           "task": "classification", "steps": None, "rounds": 1, "primary_metric": "nodes_mean"}
    return own_jobs.run(folder, job | conf, allow=[mine.__name__])


@torch.no_grad()
def plain_loss(kind, run_dir, samples):
    model = mine.net(kind).eval()
    model.load_state_dict(own_jobs.weights(run_dir))
    x, y = samples.tensors
    return F.cross_entropy(model(x), y).item()


def as_table(folder):
    for part in "train", "test":
        clients = (pd.DataFrame(x.numpy(), columns=list("abcd")).assign(label=y.numpy(), user=index)
                   for index, (x, y) in enumerate(each.tensors for each in mine.data()[part]))
        pd.concat(clients).to_csv(folder / f"{part}.csv", index=False)
    return {"table": {"root": str(folder), "train": "train.csv", "test": "test.csv", "client": "user", "standardise": False}}


@pytest.mark.quick(rows=2)
@pytest.mark.parametrize("conf", [{}, {"pool": 2}, {"evaluate": fn("own_loss")}], ids=["alone", "pool", "evaluate"])
@pytest.mark.parametrize("kind", ["batch", "running"])
def test_each_client_is_scored_as_if_it_were_the_only_one(tmp_path, kind, conf):
    run_dir = run(tmp_path, kind, conf | {"dataset": as_table(tmp_path)})
    scores = events(run_dir, "evaluation")[-1]["nodes_each"]["scores"]
    expected = [plain_loss(kind, run_dir, each) for each in mine.data()["test"]]
    assert scores["loss"] == pytest.approx(expected, rel=1e-5)
    if "evaluate" in conf:
        assert scores["own_loss"] == pytest.approx(expected, rel=1e-5)


def test_the_test_set_leaves_no_trace_in_the_validation_score(tmp_path):
    run_dir = run(tmp_path, "running", {"primary_metric": "top_1"})
    expected = plain_loss("running", run_dir, mine.data()["validation"])
    assert events(run_dir, "evaluation")[-1]["validation_loss"] == pytest.approx(expected, rel=1e-5)


@pytest.mark.parametrize("self_check", [True, False])
def test_trial_calls_leave_no_trace_in_the_initial_buffers(tmp_path, self_check):
    run_dir = run(tmp_path, "running", {"local_update": fn("on_all_samples"), "self_check": self_check})
    pooled = torch.cat([each.tensors[0] for each in mine.data()["train"]])
    torch.testing.assert_close(own_jobs.weights(run_dir)["0.mean"], pooled.mean(0))
