"""The memory estimate, the memory of hosts, and the refusal of jobs that cannot fit."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from kuiper import registry
from kuiper._base.memory import pieces
from kuiper.agent import survey
from kuiper.cli.memory import memory_lines
from kuiper.cluster.commands.plan import plan
from kuiper.cluster.prepare.compose import composed
from kuiper.cluster.prepare.memory import OVERRIDE, Capacity, check_memory, memory_report
from kuiper.config.load import load
from kuiper.config.memory import copies, sizes
from kuiper.config.memory.peaks import peaks, together
from kuiper.config.memory.sizes import sizes_of
from kuiper.data.source import SMALL_BYTES
from kuiper.spec.job_conf import DEFAULTS
from kuiper.spec.schema import InvalidSpec

GB = 10**9
MLP = {"model": {"mlp": {"hidden": [4096, 4096]}}, "dataset": {"synthetic": {"features": 2000, "test_samples": 100}}}
MOMENTUM = {"optimizer": {"sgd": {"momentum": 0.9}}}
RING = {"algorithm": "d_psgd", "topology": "ring", **MOMENTUM}


@pytest.fixture
def spec_of(tmp_path, monkeypatch):
    monkeypatch.delenv(OVERRIDE, raising=False)

    def write(conf, **top):
        conf = {"algorithm": "parameter_server", "num_workers": 8, "steps": 2, "device": "cpu", **MLP, **conf}
        top = top or {"mode": "simulate"}
        file = tmp_path / "conf.yml"
        file.write_text(yaml.safe_dump({"job_name": "m", "log_path": str(tmp_path / "logs"), **top, "job_conf": conf}))
        return load(file)

    return write


def checked(spec, capacities):
    return check_memory(spec, [config for _, config in composed(spec, spec.mode == "simulate")], capacities)


def test_constants_are_those_of_the_data_plane():
    assert (copies.LARGE, sizes.SMALL_BYTES) == (pieces.LARGE, SMALL_BYTES)


@pytest.mark.parametrize(
    "model, dataset, offered",
    [
        ("mlp", "synthetic", {}),
        ("cnn", "cifar10", {}),
        ("mnist_cnn", "cifar10", {}),
        ("bucketing_cnn", "cifar10", {}),
        ("preact_resnet18", "cifar100", {}),
        ("transformer", "synthetic_text", {"tokens": 20, "per_token": True, "causal": True}),
        ("lstm", "synthetic_text", {"tokens": 20, "per_token": True, "causal": True}),
    ],
)
def test_parameters_are_those_of_the_built_model(model, dataset, offered):
    model, dataset = registry.chosen("model", model), registry.chosen("dataset", dataset)
    shape = tuple(dataset.get(side, side) for side in dataset["_shape_"])
    module = registry.function(model)(shape, dataset.get(dataset["_classes_"], dataset["_classes_"]), **offered)
    estimated = sizes_of({**DEFAULTS, "model": model, "dataset": dataset}).parameters
    assert estimated == pytest.approx(sum(each.numel() for each in module.parameters()), rel=0.02)


@pytest.mark.parametrize("conf, measured", [(MOMENTUM, 1.12), (RING, 3.06)])
def test_plan_states_the_peak_that_the_benchmark_measured(spec_of, conf, measured):
    [(spec, config)] = composed(spec_of(conf), True)
    report = memory_report(spec, config, {"localhost": Capacity()}, sizes_of(config["conf"]))
    [process] = report["processes"]
    assert process["bytes"] == pytest.approx(measured * GB, rel=0.25)
    assert f"{process['bytes'] / GB:.2f} GB" in "\n".join(memory_lines(report))


def test_only_rank_0_holds_a_model_for_a_stop_and_not_on_its_gpu(spec_of):
    def sizes_with(conf):
        [(_, config)] = composed(spec_of(conf | {"device": "auto"}, ps_ip="localhost", worker_ips=["localhost:1"]), False)
        return [together([peak], on_gpu) for peak in peaks(config, sizes_of(config["conf"]), ["localhost"]) for on_gpu in (False, True)]

    more = [held - written for held, written in zip(sizes_with({}), sizes_with({"save_model": "last"}), strict=True)]
    assert more == pytest.approx([4 * (2000 + 4096) * 4096, 0, 0, 0], rel=0.01)


def test_plan_does_not_guess_the_size_of_a_model_that_must_be_built(spec_of):
    [job] = plan(spec_of({"model": {"torchvision": {"name": "vgg16"}}, "dataset": "digits"}), simulate=True)
    assert job["memory"]["unknown"] == ["model"] and job["memory"]["processes"][0]["bytes"] is None
    assert "--measure" in next(memory_lines(job["memory"]))


def test_only_the_low_end_refuses_and_the_override_lifts_that(spec_of, monkeypatch):
    spec = spec_of(RING)  # models, their next values and momenta alone are 2.4 GB
    assert checked(spec, {"localhost": Capacity(4 * GB)}) == []
    assert "memory may run out" in checked(spec, {"localhost": Capacity(int(2.5 * GB))})[0]
    with pytest.raises(InvalidSpec, match=rf"(?s)job_conf.num_workers is 8, .*which has 1.00 GB.*fewer workers.*{OVERRIDE}"):
        checked(spec, {"localhost": Capacity(GB)})
    monkeypatch.setenv(OVERRIDE, "1")
    assert "memory may run out" in checked(spec, {"localhost": Capacity(GB)})[0]


def test_processes_add_up_on_a_host_and_not_across_hosts(spec_of):
    capacities = dict.fromkeys("abcde", Capacity(int(1.4 * GB)))
    conf = {"algorithm": "all_reduce", **MOMENTUM}
    assert checked(spec_of(conf, ps_ip="a", worker_ips=["b:1", "c:1", "d:1", "e:1"]), capacities) == []
    with pytest.raises(InvalidSpec, match=r"8 processes need .* on host b"):
        checked(spec_of(conf, ps_ip="a", worker_ips=["b:8"]), capacities)


def test_large_batches_are_blamed_on_the_batch_size(spec_of):
    conf = {"model": {"transformer": {"width": 512}}, "dataset": {"synthetic_text": {"length": 512}}, "batch_size": 250}
    with pytest.raises(InvalidSpec, match=r"(?s)job_conf.batch_size is 250.*grad_accumulation"):
        checked(spec_of(conf), {"localhost": Capacity(4 * GB)})


@pytest.mark.parametrize("asked, refused", [("1G", True), ("1000", True), ("8G", False), ("0", False)])
def test_slurm_is_held_to_the_requested_memory_and_not_to_the_login_node(spec_of, asked, refused):
    spec = spec_of(RING, launcher={"slurm": {"memory": asked}})
    capacities = {"localhost": Capacity.of(spec, spec.here, {"ram": 1})}
    if refused:
        with pytest.raises(InvalidSpec, match=r"raise launcher\.slurm\.memory"):
            checked(spec, capacities)
    else:
        assert checked(spec, capacities) == []


@pytest.fixture
def cards(tmp_path, monkeypatch):
    """Put an nvidia-smi on PATH that reports cards of so many MiB."""
    monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{os.environ['PATH']}")

    def install(*mebibytes):
        (tmp_path / "nvidia-smi").write_text("#!/bin/sh\n" + "".join(f"echo {size}\n" for size in mebibytes))
        (tmp_path / "nvidia-smi").chmod(0o755)

    return install


def gpu_report(spec, **facts):
    [(one, config)] = composed(spec, spec.mode == "simulate")
    capacities = {"localhost": Capacity.of(spec, spec.here, {"ram": 1000 * GB, "gpus": None, "torch": "2.8.0", **facts})}
    return memory_report(one, config, capacities, sizes_of(config["conf"]))


@pytest.mark.parametrize(("count", "mask", "workers", "groups"), [
    (1, None, "localhost:2", ["ps worker_1 worker_2"]),
    (2, None, "localhost:2", ["ps worker_1", "worker_2"]),
    (3, None, "localhost:2", ["ps", "worker_1", "worker_2"]),
    (2, None, "localhost:3", ["ps worker_2", "worker_1 worker_3"]),
    (8, "4,5", "localhost:4", ["ps worker_1 worker_3", "worker_2 worker_4"]),
    (2, None, "localhost:[1,1]", ["ps worker_1", "worker_2"]),
])
def test_processes_that_share_a_card_add_up(spec_of, cards, count, mask, workers, groups):
    cards(*[40960] * count)
    report = gpu_report(spec_of({"device": "auto", **MOMENTUM}, ps_ip="localhost", worker_ips=[workers]), gpu_mask=mask)
    alone = {process["name"]: process["gpu_bytes"] for process in report["processes"]}
    assert [(gpu["processes"], gpu["bytes"]) for gpu in report["gpus"]] == [
        (group.split(), sum(alone[name] for name in group.split())) for group in groups]


def test_processes_that_fit_a_card_alone_are_refused_together(spec_of, cards):
    conf = {"device": "auto", "model": {"mlp": {"hidden": [24000, 24000]}}, "algorithm": "all_reduce", **MOMENTUM}
    spec = spec_of(conf, ps_ip="localhost", worker_ips=["localhost:4"])
    cards(*[40960] * 5)
    assert gpu_report(spec)["problem"] is None
    cards(40960)
    report = gpu_report(spec)
    assert report["refused"] and "5 processes need" in report["problem"]
    assert "on the GPU of ps, worker_1, 3 more on localhost, which has 42.9 GB" in report["problem"]
    assert "of 42.9 GB on the GPU of ps, worker_1" in "\n".join(memory_lines(report))


@pytest.mark.parametrize(("options", "conf", "groups"), [
    ({"share_gpu": True}, {}, [["ps", "worker_1"], ["worker_2"]]),
    ({"share_gpu": False}, {}, [["worker_1"], ["worker_2"]]),
    ({}, {"transport": "collective"}, [["ps"], ["worker_1"], ["worker_2"]]),
])
def test_a_server_under_slurm_counts_on_the_gpu_that_it_shares(spec_of, options, conf, groups):
    spec = spec_of({"device": "auto", **conf}, launcher={"slurm": {"gpus": 1, "workers": 2, **options}})
    assert [gpu["processes"] for gpu in gpu_report(spec)["gpus"]] == groups


@pytest.mark.parametrize("storage", ["memory", "mmap"])
def test_a_data_set_counts_on_the_gpu_if_it_moves_there(spec_of, cards, storage):
    cards(40960)
    conf = {"device": "auto", "model": "cnn", "dataset": {"cifar10": {"storage": storage, "download": True}}}
    [process] = gpu_report(spec_of(conf))["processes"]
    as_float32 = 60_000 * 3 * 32 * 32 * 4 if storage == "memory" else 0
    assert process["parts"].get("the dataset on the GPU", 0) == pytest.approx(as_float32, rel=0.05)
    assert process["gpu_bytes"] > as_float32 and process["bytes"] > as_float32


def test_a_process_on_a_gpu_is_held_to_the_gpu(spec_of, cards):
    cards(4096, 8192)
    small, large = (RING | {"device": "auto", "num_workers": nodes} for nodes in (16, 64))
    spec = spec_of(small)
    capacities = {"localhost": Capacity.of(spec, spec.here, {"ram": GB, "gpus": 2, "torch": "2.8.0"})}
    assert checked(spec, capacities) == []
    with pytest.raises(InvalidSpec, match=r"GPU of ps on localhost, which has 8\.59 GB"):
        checked(spec_of(large), capacities)


@pytest.mark.parametrize(
    "cgroup, files, kilobytes",
    [
        ("0::/a/b", {"a/b/memory.max": "max"}, 1100),
        ("0::/a/b", {"a/b/memory.max": "max", "a/memory.max": "512000"}, 600),
        ("0::/a/b", {"a/b/memory.max": "512000", "a/b/memory.swap.max": "0"}, 500),
        ("4:memory:/a", {"memory/a/memory.limit_in_bytes": "9223372036854771712"}, 1100),
        ("4:memory:/docker/x", {"memory/memory.limit_in_bytes": "204800", "memory/memory.memsw.limit_in_bytes": "256000"}, 250),
        ("garbage", {}, 1100),
    ],
)
def test_the_memory_of_a_host_is_within_its_cgroups(tmp_path, cgroup, files, kilobytes):
    written = {"proc/meminfo": "MemTotal: 1000 kB\nSwapTotal: 100 kB", "proc/self/cgroup": cgroup}
    for name, text in (written | {f"cgroup/{name}": text for name, text in files.items()}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text + "\n")
    assert survey.memory_limit(str(tmp_path / "proc"), str(tmp_path / "cgroup")) == 1024 * kilobytes


def test_submit_refuses_before_a_run_exists(spec_of, tmp_path):
    conf = RING | {"num_workers": 2000, "model": {"mlp": {"hidden": [10000, 10000]}}}  # 2.9 TB
    manager = Path(__file__).parents[3] / "manager.py"
    command = [sys.executable, str(manager), "submit", str(spec_of(conf).path), "--json"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert done.returncode == InvalidSpec.exit_code
    assert "job_conf.num_workers is 2000" in json.dumps(json.loads(done.stdout))
    assert not (tmp_path / "logs").exists()


def test_a_model_of_the_user_is_built_and_counted_where_its_copies_may_not_fit(spec_of, tmp_path):
    (tmp_path / "mine.py").write_text("import torch\n\ndef net():\n    return torch.nn.Linear(2000, 5000)\n")
    spec = spec_of(RING | {"model": {"_target_": "mine.net"}, "num_workers": 100}, mode="simulate", allow=["mine"])
    with pytest.raises(InvalidSpec, match=r"8\.00 GB of it is the state of the nodes"):  # 100 x 2 x 40 MB
        checked(spec, {"localhost": Capacity(4 * GB)})
