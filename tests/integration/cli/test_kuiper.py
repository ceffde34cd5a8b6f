"""What Kuiper's users bring with them: their conf.yml, and their files of hosts."""

import pickle
from pathlib import Path

import pytest
import yaml

from kuiper.data.make import make
from kuiper.record import load_perf
from tests.support.jobs import ROOT, follow, manager, only, write_spec


def test_a_conf_of_kuipers_runs_as_it_is(tmp_path: Path) -> None:
    """`check` says what its keys are called here, and `submit` points to that; its record is Kuiper's."""
    conf, options = str(ROOT / "configs" / "kuiper_conf.yml"), ("--simulate", "-o", "rounds=2")
    checked = manager("check", conf, *options)
    assert checked.returncode == 0 and f"{conf}:16: total_worker: 10 -> job_conf." in checked.stderr
    done = manager("submit", conf, *options, "--follow", "--json")
    assert done.returncode == 0 and f"check {conf}" in done.stderr.splitlines()[0] and " -> " not in done.stderr
    perf = load_perf(Path(only(done)["run_dir"]) / "ps" / "training_perf")
    said = [perf[key] for key in ("data_set", "model", "sample_mode", "gradient_policy", "task")]
    assert said == ["digits", "mlp", "random", "fedavg", "cv"]
    assert sorted(perf["perf"]) == [0, 2] and perf["perf"][2]["clock"] > 0


# Lines of job_conf as users of Oort and FedScale write them, with data of their layouts.
THEIRS = {
    "openimage": "data_set: openImg\ndata_mapfile: DATA/clients.pickle\nclient_path: DATA/devices\nuser_trace: DATA/there\n"
                 "sample_mode: oort\ngradient_policy: yogi\nmodel: simple_cnn\ntask: cv\nfilter_less: 5\nepochs: 4",
    "femnist": "data_set: femnist\ndata_map_file: DATA/client_data_mapping/train.csv\ndevice_conf_file: DATA/capacity\n"
               "sample_mode: oort\ngradient_policy: fed-yogi\nmodel: simple_cnn\nfilter_less: 5\nrounds: 4",
    "google_speech": "data_set: google_speech\nmodel: simple_cnn\ntask: speech\nproxy_avg: True\nsample_mode: kuiper\n"
                     "epochs: 4",
    "user_texts": "data_set: reddit\ntask: nlp\nmodel: {transformer: {width: 16, layers: 1, heads: 2}}\nlearning_rate: 0.01\n"
                  "sample_mode: random\nepochs: 4",
    "leaf_synthetic": "data_set: {leaf: {name: synthetic}}\nmodel: lr\nrounds: 4\nnum_participants: 2\n"
                      "gradient_policy: q-fedavg\nnum_workers: 6\npartition: natural",
    "leaf_femnist": "data_set: {leaf: {name: femnist}}\nmodel: mlp\nrounds: 4\nmax_concurrency: 4\nmax_staleness: 3\n"
                    "num_participants: 2\nnum_workers: 6\npartition: natural\nuse_cuda: False",
}


@pytest.mark.parametrize("layout", THEIRS)
def test_their_files_train_on_their_data(tmp_path: Path, layout: str) -> None:
    """Data, maps and traces in the published forms; the record is read by the keys of their scripts."""
    data = tmp_path / "data"
    make(layout, data)
    (data / "devices").write_bytes(pickle.dumps({1: [153.0, 2209.61], 2: [60.0, 9000.0], 3: [400.0, 800.0]}))
    (data / "capacity").write_bytes(pickle.dumps({7: {"computation": 153.0, "communication": 2209.61}}))
    there = {"duration": 211_625, "active": [0, 50_000], "inactive": [40_000, 90_000], "finish_time": 100_000, "model": "x"}
    (data / "there").write_bytes(pickle.dumps({1: there, 2: there}))
    job_conf = [yaml.safe_load(line) for line in THEIRS[layout].replace("DATA", str(data)).splitlines()]
    job_conf += [{"job_name": layout}, {"data_dir": str(data)}, {"log_path": str(tmp_path / "logs")},
                 {"upload_epoch": 2}, {"batch_size": 5}, {"eval_interval": 2}]
    job_conf += [] if "num_participants" in THEIRS[layout] else [{"total_worker": 2}]
    top = {"ps_ip": "10.0.0.1", "worker_ips": ["10.0.0.2:[1,1]"], "exp_path": "$HOME/theirs", "job_conf": job_conf}
    (tmp_path / "conf.yml").write_text(yaml.safe_dump(top, sort_keys=False))
    job = follow(tmp_path / "conf.yml", "--simulate")
    perf = load_perf(Path(job["run_dir"]) / "ps" / "training_perf")
    assert perf["task"] == {"google_speech": "speech", "user_texts": "nlp"}.get(layout, "cv")
    policy = {"openimage": "fedavg+fedyogi_oort", "femnist": "fedavg+fedyogi_fedscale"}  # by which their plots name it
    assert perf["gradient_policy"] == policy.get(layout, perf["config"]["algorithm"]["_name_"])
    assert sorted(perf["perf"]) == [0, 2, 4] and perf["perf"][4]["clock"] > perf["perf"][2]["clock"] > 0
    top_5 = set() if perf["task"] == "nlp" else {"top_5: "}  # their scripts plot the loss of texts
    assert {"round", "clock", "top_1: ", "loss"} | top_5 <= perf["perf"][4].keys()


def test_host_files_are_kept_with_the_run(tmp_path: Path) -> None:
    conf = {"algorithm": "parameter_server", "model": "softmax", "dataset": "iris", "num_workers": 2}
    spec = write_spec(tmp_path, "files", {**conf, "steps": 2}, 0)
    (tmp_path / "s").write_text("localhost\n")
    (tmp_path / "w").write_text("# two processes\nlocalhost:2\n")
    words = "--servers", str(tmp_path / "s"), "--workers", str(tmp_path / "w")
    done = manager("submit", str(spec), *words, "--follow", "--json")
    assert done.returncode == 0, done.stderr
    run_dir = Path(only(done)["run_dir"])
    assert (run_dir / "servers").read_text() == "localhost\n"
    assert (run_dir / "workers").read_text() == "# two processes\nlocalhost:2\n"
    processes = yaml.safe_load((run_dir / "config.yaml").read_text())["processes"]
    assert [process["name"] for process in processes] == ["ps", "worker_1", "worker_2"]
