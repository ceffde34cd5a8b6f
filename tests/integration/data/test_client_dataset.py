"""`client_dataset`: each client's data is read only by the process that hosts it."""

import copy
import importlib
import json
import shutil
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from sklearn.metrics import roc_auc_score
from torch.nn import functional as F

from kuiper.algorithms.base import Algorithm
from kuiper.config.compose import compose, problems
from kuiper.config.load import load
from kuiper.config.warnings import warnings
from kuiper.errors import DifferentData, SpecError
from kuiper.runtime.trial import trial
from tests.integration import hospitals
from tests.support.building import PartBuilder
from tests.support.faults import at_step, kill, wait_for
from tests.support.jobs import events, follow, manager, only, trajectory, wait_over, write_spec
from tests.support.resuming import Killed
from tests.support.simulating import simulate


def own(name: str, **arguments: Any) -> dict[str, Any]:
    return {"_target_": f"hospitals.{name}", **arguments}


COMMON = {"model": own("net"), "client_dataset": own("load"), "num_workers": 4, "batch_size": 8, "eval_interval": 2,
          "optimizer": {"sgd": {"lr": 0.1}}}
FEDAVG = {"algorithm": {"fedavg": {"clients_per_round": 4, "local_epochs": 1}}, "rounds": 4}
FAMILIES = {
    "fedavg": {**FEDAVG, "fine_tune_steps": 2, "clock": "virtual"},
    "fedper": {"algorithm": {"fedper": {"clients_per_round": 4, "local_steps": 2}}, "rounds": 4},
    "fedbuff": {"algorithm": {"fedbuff": {"buffer": 2, "concurrency": 3, "local_steps": 2}}, "rounds": 4},
    "parameter_server": {"algorithm": "parameter_server", "epochs": 1, "aggregator": "median", "num_byzantine": 1,
                         "attack": "label_flip", "dataset": own("test_set"), "scores": ["nodes"]},
    "all_reduce": {"algorithm": "all_reduce", "steps": 4, "scores": ["confusion", "per_class"]},
    "diloco": {"algorithm": {"diloco": {"local_steps": 2}}, "steps": 4},
    "d_psgd": {"algorithm": "d_psgd", "steps": 4, "topology": "ring", "client_holdout": 0.25},
    "byzsgd": {"algorithm": "byzsgd", "steps": 4, "num_servers": 2, "aggregator": "median"},
}
OWN_STEP = {**FEDAVG, "client_dataset": own("records"), "train_step": own("step"), "num_byzantine": 1,
            "attack": "label_flip"}


def spec_of(folder: Path, conf: dict[str, Any], processes: int = 0, name: str = "silos", **keys: Any) -> Path:
    shutil.copy(hospitals.__file__, folder)
    conf = {key: value for key, value in {**COMMON, **conf}.items() if value is not None}
    return write_spec(folder, name, conf, processes, allow=["hospitals"], **keys)


def built(folder: Path, conf: dict[str, Any]) -> Any:
    builder = PartBuilder(compose(load(spec_of(folder, {**FEDAVG, **conf}), simulate=True), True))
    return builder.learner()


def test_fedavg_equals_a_plain_loop(tmp_path: Path) -> None:
    conf = {**FEDAVG, "model": own("linear"), "client_dataset": own("whole"), "batch_size": 12, "scores": ["confusion"]}
    run_dir = simulate(tmp_path / "run", spec=spec_of(tmp_path, conf))
    clients = [hospitals.whole(client) for client in range(4)]
    model, total = hospitals.linear(), sum(len(train) for train, _ in clients)
    for _ in range(4):  # one step on all of a client's samples, averaged by their number
        model.zero_grad()
        for train, _ in clients:
            (len(train) / total * F.cross_entropy(model(train.tensors[0]), train.tensors[1])).backward()
        torch.optim.SGD(model.parameters(), lr=0.1).step()
    tests = [(model(test.tensors[0]).detach(), test.tensors[1]) for _, test in clients]
    last = events(run_dir, "evaluation")[-1]
    assert last["loss"] == pytest.approx(np.mean([F.cross_entropy(*each) for each in tests]), rel=1e-5)
    assert last["top_1"] == pytest.approx(100 * np.mean([(out.argmax(1) == y).float().mean() for out, y in tests]))
    assert np.sum(last["confusion"]) == 5 + 6 + 7 + 8
    assert events(run_dir, "start")[0]["samples"] == total


@pytest.mark.parametrize("family", FAMILIES)
def test_it_trains_as_natural_clients_do(family: str, tmp_path: Path) -> None:
    conf = FAMILIES[family]
    central = "dataset" in conf
    pooled = {**conf, "client_dataset": None, "dataset": own("natural", central=central), "partition": "natural",
              "buffers": "aggregate"}
    ours, theirs = (
        simulate(tmp_path / name, spec=spec_of(tmp_path, each, name=name)) for name, each in (("a", conf), ("b", pooled))
    )
    assert trajectory(ours)["losses"] == trajectory(theirs)["losses"]
    same = ["digest", "top_1", "loss"] if central else ["digest", "nodes_mean", "nodes_worst", "nodes_weighted_mean"]
    for one, other in zip(events(ours, "evaluation"), events(theirs, "evaluation"), strict=True):
        assert [one.get(key) for key in same] == [other.get(key) for key in same]


@pytest.mark.parametrize(("family", "more"), [
    ("fedavg", {}), ("fedper", {}), ("parameter_server", {}), ("all_reduce", {"transport": "collective"}),
    ("d_psgd", {}), ("byzsgd", {}),
])
def test_processes_equal_the_simulation_and_read_only_their_own(family: str, more: Any, tmp_path: Path) -> None:
    log = tmp_path / "calls"
    conf = {**FAMILIES[family], **more}
    simulated = simulate(tmp_path / "simulated", spec=spec_of(tmp_path, FAMILIES[family], name="simulated"))
    conf["client_dataset"] = own("load", log=str(log))
    if "dataset" in conf:
        conf["dataset"] = own("test_set", log=str(log))
    run_dir = follow(spec_of(tmp_path, conf, 2))["run_dir"]
    if family == "all_reduce":  # gloo adds in another order
        scores = [[event["loss"] for event in events(each, "evaluation")] for each in (run_dir, simulated)]
        assert scores[0] == pytest.approx(scores[1], rel=1e-4)
        assert events(run_dir, "evaluation")[0]["confusion"] == events(simulated, "evaluation")[0]["confusion"]
    else:
        assert trajectory(run_dir) == trajectory(simulated)
    calls = ["ps test"] * ("dataset" in conf) + ["worker_1 0", "worker_1 1", "worker_2 2", "worker_2 3"]
    assert sorted(log.read_text().splitlines()) == calls


def test_a_train_step_gets_whole_batches_and_label_counts_in_every_process(tmp_path: Path) -> None:
    simulated = simulate(tmp_path / "simulated", spec=spec_of(tmp_path, OWN_STEP, name="simulated"))
    assert trajectory(follow(spec_of(tmp_path, OWN_STEP, 2))["run_dir"]) == trajectory(simulated)


def test_a_score_that_is_undefined_at_a_client_is_the_mean_of_the_others(tmp_path: Path) -> None:
    model = {"_target_": "torch.nn.Linear", "in_features": 5, "out_features": 1}
    learner = built(tmp_path, {"client_dataset": own("one_class_at_client_0"), "task": "binary", "model": model})
    scores = learner.evaluate(learner.model.theta.clone())
    tests = [hospitals.one_class_at_client_0(client)[1].tensors for client in (1, 2, 3)]
    assert scores["auc"] == pytest.approx(np.mean([roc_auc_score(y, learner.model.module(x).detach()) for x, y in tests]))


def test_the_example_equals_a_plain_loop(tmp_path: Path, monkeypatch: Any) -> None:
    folder = Path(__file__).parents[3] / "examples" / "silos"
    monkeypatch.syspath_prepend(folder)
    silos = importlib.import_module("silos")
    run_dir = simulate(tmp_path / "run", spec=folder / "silos.yml")
    builder = PartBuilder(compose(load(folder / "silos.yml", simulate=True), True))
    learner, conf = builder.learner(), builder.conf
    model, batches, steps = copy.deepcopy(learner.model.module), learner.batches, conf["algorithm"]["local_steps"]
    clients = [silos.load(client) for client in range(3)]
    tables = [train.dataset.tensors for train, _ in clients]
    shares = np.array([len(y) for _, y in tables]) / sum(len(y) for _, y in tables)
    for done in range(conf["rounds"]):
        trained = [copy.deepcopy(model) for _ in clients]
        for client, (local, (x, y)) in enumerate(zip(trained, tables, strict=True)):
            optimizer = torch.optim.SGD(local.parameters(), lr=conf["optimizer"]["lr"])
            drawn = batches.indices(np.array([client]), done * steps + 1, steps) - batches.starts[client]
            for rows in drawn.reshape(steps, -1):
                optimizer.zero_grad()
                F.binary_cross_entropy_with_logits(local(x[rows])[:, 0], y[rows]).backward()
                optimizer.step()
        states = [local.state_dict() for local in trained]
        model.load_state_dict({name: sum(w * each[name] for w, each in zip(shares, states)) for name in states[0]})
    tests = [(model(test.tensors[0]).detach()[:, 0], test.tensors[1]) for _, test in clients]
    last = events(run_dir, "evaluation")[-1]
    assert last["auc"] == pytest.approx(np.mean([roc_auc_score(y, logits) for logits, y in tests])) and last["auc"] > 0.95
    assert last["loss"] == pytest.approx(np.mean([F.binary_cross_entropy_with_logits(*each) for each in tests]), rel=1e-4)
    assert last["score"]["name"] == "auc"


@pytest.mark.parametrize("family", ["fedavg", "d_psgd"])
def test_a_resumed_run_equals_an_uninterrupted_one(family: str, tmp_path: Path, monkeypatch: Any) -> None:
    conf = {**FAMILIES[family], "checkpoint_interval": 2}
    spec, lr_scale = spec_of(tmp_path, conf), Algorithm.lr_scale
    whole = simulate(tmp_path / "whole", spec=spec)

    def dying(self: Algorithm, step: int) -> float:
        if step == 4:
            raise Killed
        return lr_scale(self, step)

    with monkeypatch.context() as patch, pytest.raises(BaseExceptionGroup):
        patch.setattr(Algorithm, "lr_scale", dying)
        simulate(tmp_path / "killed", spec=spec)
    changed = spec_of(tmp_path, {**conf, "client_dataset": own("load", version=1)}, name="changed")
    with pytest.raises(DifferentData, match="the data of client 0 is not what this run began with"):
        simulate(tmp_path / "killed", spec=changed, resume=True)
    assert trajectory(simulate(tmp_path / "killed", spec=spec, resume=True)) == trajectory(whole)


def with_files(folder: Path, versions: dict[str, dict[int, int]], **keys: Any) -> Path:
    """A job that waits in round 3 while the file `gate` exists; each process has some versions of clients' data."""
    for process, held in versions.items():
        (folder / process).mkdir()
        for client, version in held.items():
            (folder / process / str(client)).write_text(str(version))
    conf = {"algorithm": {"fedavg": {"clients_per_round": 3, "local_steps": 2}}, "rounds": 6, "clock": "virtual",
            "client_dataset": own("from_files", root=str(folder)), "schedule": own("gated", gate=str(folder / "gate"))}
    return spec_of(folder, conf, 2, **keys)


def after_losing_worker_2(spec: Path) -> str:
    spec.with_name("gate").touch()
    job = only(manager("submit", str(spec), "--json"))
    wait_for(lambda: at_step(job) >= 2 and len(events(job["run_dir"], "evaluation")) >= 2)
    kill(job, "worker_2")
    spec.with_name("gate").unlink()
    assert wait_over(job["run_id"]) == 0
    return job["run_dir"]


def test_a_client_moves_only_where_its_data_is_the_same(tmp_path: Path) -> None:
    versions = {"worker_1": {0: 0, 1: 0, 2: 0, 3: 1}, "worker_2": {2: 0, 3: 0}}
    run_dir = after_losing_worker_2(with_files(tmp_path, versions, on_failure={"tolerate": 1}))
    assert [event["nodes"] for event in events(run_dir, "reassigned")] == [[2]]
    assert events(run_dir, "step")[-1]["clients"] == [0, 1, 2]
    log = (Path(run_dir) / "ps" / "log").read_text()
    assert "client 3 cannot move to worker_1" in log and "scores leave out 1 clients" in log


def test_a_restarted_process_reports_again(tmp_path: Path) -> None:
    spec = with_files(tmp_path, {"worker_1": {0: 0, 1: 0}, "worker_2": {2: 0, 3: 0}}, on_failure={"retry": 1})
    run_dir = after_losing_worker_2(spec)
    conf = {**load(spec).job_conf, "client_dataset": own("load")}
    assert events(run_dir, "joined")
    assert trajectory(run_dir) == trajectory(simulate(tmp_path / "whole", spec=spec_of(tmp_path, conf, name="whole")))


def test_a_missing_file_fails_the_job_and_names_the_client(tmp_path: Path) -> None:
    spec = with_files(tmp_path, {"worker_1": {0: 0, 1: 0}, "worker_2": {2: 0}})
    done = manager("submit", str(spec), "--follow", "--json")
    assert done.returncode
    run_dir = Path(only(done)["run_dir"])
    said = json.loads((run_dir / "worker_2" / "error.json").read_text())["message"]
    assert "loading client 3 raised FileNotFoundError" in said and not events(run_dir, "step")


@pytest.mark.parametrize(("fault", "message"), [
    ("width", r"\(float32 \[2, 5\], int64 \[2\]\) at client 0, and \(float32 \[2, 6\], .* at client 2"),
    ("names", "class 1 is 'bee' at client 0, and 'cat' at client 2"),
    ("missing", "loading client 2 raised FileNotFoundError"),
    ("stream", "client 2: the train set is a Stream, not a map-style"),
])
def test_unusable_data_is_refused(fault: str, message: str, tmp_path: Path) -> None:
    with pytest.raises(SpecError, match=f"client_dataset: .*{message}"):
        built(tmp_path, {"client_dataset": own("faulty", fault=fault)})


@pytest.mark.parametrize(("key", "value", "reason"), [
    ("validation", 0.1, "central training set"),
    ("byzantine_data", "all", "central training set"),
    ("partition_among", "honest", "central training set"),
    ("buffers", "reestimate", "central training set"),
    ("aggregator", "fltrust_root", "central training set"),
    ("partition", "dirichlet", "never partitioned"),
    ("allow_different_data", True, "its own data"),
    ("client_dataset", {"root": "x"}, "names no _target_"),
])
def test_check_refuses_what_needs_central_data(key: str, value: Any, reason: str, tmp_path: Path) -> None:
    [problem] = problems(load(spec_of(tmp_path, {**FEDAVG, key: value}), simulate=True), True)
    assert problem.key == f"job_conf.{key}" and reason in problem.message


def test_without_any_test_set_scores_are_of_training_samples(tmp_path: Path, caplog: Any) -> None:
    learner = built(tmp_path, {"client_dataset": own("train_only"), "model": own("linear")})
    assert learner.evaluate(learner.model.theta.clone())["loss"] == pytest.approx(np.log(3))
    assert "scores are of the clients' training samples" in caplog.text


def test_a_built_in_dataset_gives_only_the_test_set(tmp_path: Path) -> None:
    dataset = {"synthetic": {"features": 5, "classes": 4}}
    learner = built(tmp_path, {"dataset": dataset})
    assert learner.batches.sizes.tolist() == list(hospitals.SIZES) and learner.data.classes == 4


def test_all_clients_paint_a_backdoor_in_one_color(tmp_path: Path) -> None:
    conf = {"client_dataset": own("images"), "model": "softmax", "num_byzantine": 1,
            "attack": {"backdoor": {"patches": [[0, 0, 1, 1]]}}}
    painted = built(tmp_path, conf).batches.poisoning.trigger(torch.zeros(1, 1, 4, 4), 1)
    assert painted[0, 0, 0, 0] == max(hospitals.images(client).tensors[0].max() for client in range(4))


@pytest.mark.parametrize(("hosts", "calls", "warning"), [
    (["localhost", "far.invalid"], ["0", "1"], "2 clients are on other hosts"),
    (["far.invalid:2"], [], "the data and the model were not built"),
])
def test_a_trial_build_reads_only_the_clients_of_this_machine(hosts: Any, calls: Any, warning: str, tmp_path: Path) -> None:
    log = tmp_path / "calls"
    log.touch()
    conf = {**FEDAVG, "client_dataset": own("load", log=str(log))}
    report = trial(compose(load(spec_of(tmp_path, conf, ps_ip="server.invalid", worker_ips=hosts))))
    assert not report["problems"] and any(warning in line for line in report["warnings"])
    assert log.read_text().split()[1::2] == calls and bool(report["job"]) == bool(calls)


def test_a_shard_without_weight_is_refused(tmp_path: Path) -> None:
    with pytest.raises(SpecError, match="have weight 0 in the WeightedRandomSampler"):
        built(tmp_path, {"client_dataset": None, "dataset": own("one_sample_counts")})


def test_allow_different_data_warns_and_names_the_new_key(tmp_path: Path) -> None:
    conf = {**FEDAVG, "client_dataset": None, "dataset": own("natural"), "allow_different_data": True}
    [line] = warnings(compose(load(spec_of(tmp_path, conf, 2)))["conf"])
    assert "among all 4 nodes" in line and "client_dataset" in line
