"""Kuiper's own conf.yml: what each key becomes, at which line, and what is said of it."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml

from kuiper import registry
from kuiper.cli.check import check
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import SpecError
from kuiper.spec import kuiper_keys, schema
from kuiper.spec.job import Spec, Worker
from kuiper.spec.schema import InvalidSpec

CONF = """\
ps_ip: 10.0.0.5
worker_ips:
    - 10.0.0.3:2
    - 10.0.0.4:1
exp_path: $HOME/Kuiper/training
auth:
    ssh_user: ""
    ssh_private_key: ~/.ssh/id_rsa
setup_commands:
    - source $HOME/anaconda3/bin/activate kuiper
job_conf:
    - log_path: $HOME/Kuiper/evals
    - job_name: shufflenet_kuiper
    - total_worker: 100
    - data_set: cifar10
    - data_dir: $HOME/data
    - sample_mode: random
    - model: shufflenet_v2_x2_0
    - round_penalty: 2.0
    - eval_interval: 20
    - epochs: 500
"""
Read = Callable[..., Spec]


@pytest.fixture
def read(tmp_path: Path) -> Read:
    def one(more: str = "", options: tuple[str, ...] = ()) -> Spec:
        (tmp_path / "conf.yml").write_text(CONF + "".join(f"    - {line}\n" for line in more.splitlines()))
        return load(tmp_path / "conf.yml", options)

    return one


def conf(spec: Spec) -> dict[str, Any]:
    found: dict[str, Any] = compose(spec)["conf"]
    return found


def parameters(group: dict[str, Any], *names: str) -> list[Any]:
    return [group["_name_"], *(group[name] for name in names)]


def test_a_file_as_it_is(read: Read) -> None:
    spec = read()
    assert (spec.job_name, spec.exp_path) == ("shufflenet_kuiper", "$HOME/Kuiper/training")
    assert spec.log_path == str(Path.home() / "Kuiper" / "evals")  # of this machine
    assert spec.worker_ips == [Worker("10.0.0.3", 2, (0, 1)), Worker("10.0.0.4", 1, (0,))]  # one per GPU
    found = conf(spec)
    assert parameters(found["algorithm"], "clients_per_round", "local_steps") == ["fedavg", 100, 20]
    assert parameters(found["dataset"], "root") == ["cifar10", "~/data"]  # of the process's host
    assert parameters(found["model"], "name") == ["torchvision", "shufflenet_v2_x2_0"]
    assert parameters(found["optimizer"], "lr", "momentum", "weight_decay") == ["sgd", 0.04, 0.9, 5e-4]
    assert parameters(found["schedule"], "every", "factor", "floor") == ["step", 5, 0.95, 0.0025]
    assert (found["rounds"], found["epochs"], found["eval_interval"]) == (500, None, 20)
    assert (found["batch_size"], found["num_workers"], found["clock"]) == (30, 100, "virtual")


def test_each_key_is_said_at_its_line(read: Read) -> None:
    spec = read("to_device: cpu\ntask: cv")
    said = [note.rpartition("conf.yml")[2] for note in spec.notes]
    assert said == [
        ":10: whatever it activates, processes run the `python` of their host, "
        "{host: ..., python: /path/to/python}",
        ":12: log_path: '$HOME/Kuiper/evals' -> log_path: '~/Kuiper/evals', on this machine; "
        "`collect` brings what hosts have below exp_path",
        ":13: job_name: 'shufflenet_kuiper' -> job_name",
        ":14: total_worker: 100 -> job_conf.algorithm.clients_per_round",
        ":15: data_set: 'cifar10' -> job_conf.dataset",
        ":16: data_dir: '$HOME/data' -> job_conf.dataset.root: '~/data'",
        ":17: sample_mode: 'random' -> job_conf.selector",
        ":18: model: 'shufflenet_v2_x2_0' -> job_conf.model: {'torchvision': {'name': 'shufflenet_v2_x2_0'}}",
        ":19: round_penalty: 2.0 -> no effect, selector is random",
        ":21: epochs: 500 -> job_conf.rounds",
        ":22: to_device: 'cpu' -> job_conf.device: 'cpu'",
        ":23: task: 'cv' -> job_conf.task: 'classification'",
        ": not set, so as in Kuiper: algorithm fedavg, optimizer sgd, schedule step, batch_size 30, clock virtual, "
        "seed 233, dataset.augment ['random_crop_zeros', 'random_flip'], dataset.normalize {'mean': 0, 'std': 1}, "
        "algorithm.local_steps 20, algorithm.overcommit 1.1, algorithm.weighting uniform, optimizer.lr 0.04, "
        "optimizer.momentum 0.9, optimizer.weight_decay 0.0005, schedule.every 5, schedule.factor 0.95, "
        "schedule.ahead 1, schedule.floor 0.0025",
        ": num_workers 100, as many as take part in a round",
        *(f": differs from Kuiper: {line}" for line in (
            "the scripts in exp_path are not run, nor your changes to them; `job_conf.script` runs a program unchanged",
            "random draws are kuiper's own, and all rounds train; there the last round does not",
            "a client's last incomplete batch is filled from its next pass; there it is dropped",
            "BatchNorm statistics are aggregated; there they stay in each worker process",
            "without a device file all clients have kuiper's default speed, so simulated times are not comparable",
            "test images are not augmented; there they are cropped at random",
        )),
    ]
    assert spec.worker_ips == [Worker("10.0.0.3", 2), Worker("10.0.0.4", 1)]
    assert spec.location("job_conf", "rounds").endswith(":21")


def test_what_a_file_says_besides(read: Read) -> None:
    more = ("gradient_policy: fed-avg\nlearning_rate: 0.01\nmin_learning_rate: 1e-3\ndecay_epoch: 10\n"
            "overcommit: 1.1\nupload_epoch: 5\nsample_seed: 233\nuse_cuda: False\n"
            "num_workers: 1000\npartition: {dirichlet: {alpha: 0.3}}")
    found = conf(read(more, options=("rounds=7", "optimizer.momentum=0.5")))
    assert parameters(found["algorithm"], "overcommit", "local_steps") == ["fedavg", 1.1, 5]
    assert parameters(found["optimizer"], "lr", "momentum") == ["sgd", 0.01, 0.5]
    assert parameters(found["schedule"], "every", "floor") == ["step", 10, pytest.approx(0.1)]
    assert (found["seed"], found["num_workers"], found["rounds"]) == (233, 1000, 7)
    assert found["partition"]["alpha"] == 0.3


def test_options_that_change_nothing_and_a_client_count_from_the_command_line(read: Read) -> None:
    more = "num_classes: 62\nexploration_alpha: 0.3\ndata_map_file: /absent/train.csv"
    spec = read(more, options=("num_workers=500",))
    assert spec.job_conf["num_workers"] == 500
    assert all(f"{setting} -> no effect" in "\n".join(spec.notes) for setting in more.splitlines()[:2])
    for extra, options in (("", ()), ("\nmalicious_clients: 0.1", ("num_workers=500",))):  # a share needs the count
        with pytest.raises(InvalidSpec, match="write `num_workers"):
            read(more + extra, options)


def test_a_choice_may_be_written_as_ours(read: Read) -> None:
    spec = read("gradient_policy: {fedavg: {weighting: uniform}}")
    assert parameters(conf(spec)["algorithm"], "weighting", "clients_per_round") == ["fedavg", "uniform", 100]


def test_a_key_without_effect_names_the_default_choice(read: Read) -> None:
    notes = "\n".join(read("filter_less: 20\nyogi_eta: 0.003").notes)
    assert "no effect, partition is iid" in notes and "no effect, server_optimizer is average" in notes


def test_what_is_of_another_choice_is_left_out(read: Read) -> None:
    spec = read("optimizer: adam\nschedule: cosine\ndecay_factor: 0.9")
    assert conf(spec)["optimizer"]["lr"] == 0.001 and conf(spec)["optimizer"]["_name_"] == "adam"
    assert "decay_factor: 0.9 -> no effect, schedule is cosine" in "\n".join(spec.notes)


def test_a_spec_of_ours_is_left_alone(tmp_path: Path) -> None:
    """Its epochs are epochs, its host:n are processes on the CPU."""
    (tmp_path / "conf.yml").write_text(
        "job_name: ours\nps_ip: localhost\nworker_ips: ['localhost:2']\njob_conf: [algorithm: all_reduce, "
        "model: softmax, dataset: iris, num_workers: 2, epochs: 3, batch_size: 8]\n")
    spec = load(tmp_path / "conf.yml")
    assert spec.notes == [] and spec.worker_ips == [Worker("localhost", 2)] and conf(spec)["epochs"] == 3


@pytest.mark.parametrize("dialect", [kuiper_keys.OORT, kuiper_keys.FEDSCALE], ids=lambda dialect: dialect.name)
def test_every_key_leads_somewhere(dialect: kuiper_keys.Dialect) -> None:
    """A key leads to one of ours, and to parameters and choices that there are."""
    def parameter_is_there(group: str, name: str, choices: tuple[str, ...]) -> bool:
        table = registry.table(group)
        return all(name in table[choice] for choice in choices) if choices else any(name in one for one in table.values())

    for name, word in dialect.keys.items():
        group, _, parameter = word.to.partition(".")
        assert group in (*schema.SPEC, *schema.VALUES, *schema.GROUPS, ""), name
        assert word.to or word.says or word.remedy, name
        assert not parameter or parameter_is_there(group, parameter, word.of), name
        for meant in word.values.values():
            for to, choice in (meant if isinstance(meant, dict) else {word.to: meant}).items():
                chosen = next(iter(choice)) if isinstance(choice, dict) else choice
                assert to not in schema.GROUPS or chosen in registry.table(to), name
    known = {choice: conf for group in schema.GROUPS for choice, conf in registry.table(group).items()}
    assert all(set(values) <= known[choice].keys() for choice, values in dialect.parameters.items())


PATHS = {"FEDSCALE_HOME": "~/FedScale"}
MAP = "client_id,sample_path,label_name,label_id\n" + "".join(f"{row // 40},{row}.png,a,0\n" for row in range(200))
# Lines of job_conf in their words, and what they become: key of ours -> its value, for a choice its name.
FILES: dict[str, tuple[str, dict[str, Any]]] = {
    "oort": (
        "total_worker: 4\ndata_set: openImg\ndata_dir: $HOME/openimage\ndata_mapfile: MAP.csv\n"
        "client_path: $HOME/profiles\nuser_trace: $HOME/behave\nsample_mode: oort\nmodel: shufflenet_v2_x2_0\n"
        "gradient_policy: yogi\nround_penalty: 2.0\ntask: cv\nepochs: 1000",
        {"selector": "oort", "server_optimizer": "fedyogi_oort", "devices": "trace", "availability": "trace",
         "partition": "client_map", "num_workers": 5, "selector.alpha": 2.0, "partition.min_samples": 32, "seed": 233},
    ),
    "kuiper is oort": ("data_set: cifar10\nmodel: resnet18\nsample_mode: kuiper\nepochs: 9", {"selector": "kuiper"}),
    "prox": (
        "data_set: cifar10\nmodel: resnet18\nproxy_avg: True\nproxy_mu: 0.2\nepochs: 9",
        {"algorithm": "fedprox", "algorithm.proximal_mu": 0.2, "algorithm.local_steps": 20},
    ),
    "yogi's letters": (
        "data_set: cifar10\nmodel: resnet18\ngradient_policy: yogi\nyogi_beta: 0.99\nyogi_beta2: -1\nepochs: 9",
        {"server_optimizer.beta2": 0.99, "server_optimizer.beta1": 0.0},
    ),
    "speech": (
        "data_set: google_speech\ndata_dir: ~/speech\nmodel: resnet34\ntask: speech\nepochs: 9",
        {"dataset": "google_speech", "task": "speech", "model.name": "resnet34"},
    ),
    "texts": (
        "data_set: reddit\ndata_dir: ~/reddit\nmodel: albert-base-v2\ntask: nlp\nepochs: 9\nnum_workers: 50",
        {"dataset": "user_texts", "model": "pretrained", "model.name": "albert-base-v2", "dataset.masked": 0.1},
    ),
    "tags": (
        "data_set: stackoverflow\ndata_dir: ~/tags\nmodel: lr\ntask: tag-one-sample\nepochs: 9\nnum_workers: 50",
        {"dataset": "stackoverflow_tags", "model": "bag_of_words", "task": "tagging"},
    ),
    "malicious": (
        "data_set: cifar10\nmodel: resnet18\nmalicious_clients: 0.25\ntotal_worker: 10\nnum_workers: 42\nepochs: 9",
        {"num_byzantine": 10, "attack": "label_permutation", "algorithm.overcommit": 1.1},
    ),
    "random ratios": (
        "data_set: cifar10\nmodel: resnet18\nsequential: 1\nepochs: 9\ntotal_worker: 4", {"partition": "class_ratios"}
    ),
    "zipf": ("data_set: cifar10\nmodel: resnet18\nsequential: 2\nepochs: 9", {"partition.exponent": 5.0}),
    "rates": (
        "data_set: cifar10\nmodel: resnet18\nepochs: 9",
        {"optimizer.lr": 0.04, "schedule.every": 5, "schedule.ahead": 1, "algorithm.clients_per_round": 3},
    ),
    "no effect": (
        "data_set: cifar10\nmodel: resnet18\nepochs: 9\nnum_loaders: 4\ntest_bsz: 128\nps_port: 29501\n"
        "save_checkpoint: True\nwandb_token: ''\nbackend: gloo\nthreads: 2",
        {"threads": 2},
    ),
    "fedscale": (
        "data_set: femnist\ndata_dir: $FEDSCALE_HOME/femnist\ndata_map_file: MAP.csv\nnum_participants: 4\n"
        "device_conf_file: $FEDSCALE_HOME/capacity\ndevice_avail_file: $FEDSCALE_HOME/behave\nmodel: resnet18\n"
        "gradient_policy: fed-yogi\nsample_mode: oort\nrounds: 50\nfilter_less: 40",
        {"selector": "fedscale", "server_optimizer": "fedyogi_fedscale", "optimizer.lr": 0.05, "schedule.every": 10,
         "num_workers": 5, "dataset.root": "~/FedScale/femnist", "algorithm.overcommit": 1.3},
    ),
    "fedscale's letters": (
        "data_set: cifar10\nmodel: resnet18\nrounds: 9\ngradient_policy: fed-yogi\nyogi_beta: 0.8\nyogi_beta2: 0.95",
        {"server_optimizer.beta1": 0.8, "server_optimizer.beta2": 0.95, "server_optimizer.tau": 1e-8},
    ),
    "fedscale's prox": ("data_set: cifar10\nmodel: resnet18\nrounds: 9\ngradient_policy: fed-prox", {"algorithm": "fedprox"}),
    "fair": ("data_set: cifar10\nmodel: resnet18\nrounds: 9\ngradient_policy: q-fedavg", {"algorithm": "qfedavg"}),
    "asynchronous": (
        "data_set: cifar10\nmodel: resnet18\nrounds: 9\nnum_participants: 7\nmax_concurrency: 20\nmax_staleness: 5",
        {"algorithm": "fedbuff", "algorithm.buffer": 7, "algorithm.concurrency": 20, "algorithm.max_staleness": 5}
        | {"num_workers": 20},
    ),
    "private": (
        "data_set: cifar10\nmodel: resnet18\nrounds: 9\nnoise_factor: 0.1\nclip_threshold: 3.0",
        {"local_dp": "gaussian", "local_dp.noise": 0.1, "local_dp.clip": 3.0},
    ),
    "no data set": ("model: resnet18\nnum_participants: 4\nrounds: 9\ntask: cv", {"dataset": "cifar10"}),
    "on the cpu": ("data_set: cifar10\nmodel: resnet18\nepochs: 9\nuse_cuda: False", {"device": "cpu"}),
}


@pytest.mark.parametrize(("data_set", "wrong"), [("openImg", "is missing"), ("cifar10", "is empty, and there is no ")])
def test_a_missing_folder_of_data_has_their_name(
    data_set: str, wrong: str, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("KUIPER_DATA", raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    lines = f"job_name: j\ndata_set: {data_set}\nmodel: simple_cnn\nnum_workers: 3\nepochs: 1"
    job_conf = [yaml.safe_load(line) for line in lines.splitlines()]
    (tmp_path / "conf.yml").write_text(yaml.safe_dump({"ps_ip": "localhost", "job_conf": job_conf}))
    assert check(tmp_path / "conf.yml", simulate=True) == SpecError.exit_code
    said = capsys.readouterr().err
    assert f"conf.yml:3: job_conf.data_dir {wrong}" in said and "write `data_dir: ...`" in said


def test_there_are_twenty() -> None:
    assert len(FILES) == 20


@pytest.mark.parametrize("name", FILES)
def test_files_in_their_words(name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FEDSCALE_HOME", PATHS["FEDSCALE_HOME"])
    monkeypatch.setattr("kuiper.spec.kuiper_recipes.find_spec", lambda name: True)  # as with the extra `pretrained`
    (tmp_path / "MAP.csv").write_text(MAP)
    lines, expected = FILES[name]
    lines = lines.replace("MAP.csv", str(tmp_path / "MAP.csv"))
    top = {"ps_ip": "10.0.0.1", "worker_ips": ["10.0.0.2:[1,2]"], "exp_path": "$HOME/x"}
    if "rounds" in lines:
        top |= {"executor_entry": "executor.py", "aggregator_entry": "aggregator.py"}
    content = {**top, "job_conf": [yaml.safe_load(line) for line in ["job_name: theirs", *lines.splitlines()]]}
    (tmp_path / "conf.yml").write_text(yaml.safe_dump(content))
    spec = load(tmp_path / "conf.yml")
    found = conf(spec)
    for key, value in expected.items():
        group, _, parameter = key.partition(".")
        is_choice = not parameter and isinstance(found[group], dict)
        assert (found[group][parameter or "_name_"] if parameter or is_choice else found[group]) == value, key
    [worker] = spec.worker_ips
    assert worker == Worker("10.0.0.2", 3, () if name == "on the cpu" else (0, 1, 1))


@pytest.mark.parametrize(("lines", "message", "remedy"), [
    ("gradient_policy: yogi\nrounds: 5", "is 'yogi', and there is no such algorithm", "fed-yogi"),
    ("engine: tensorflow", "is 'tensorflow'", "TensorFlow is not there"),
    ("task: rl", "is 'rl'", "reinforcement learning"),
    ("use_container: docker", "is 'docker'", "processes run on the hosts themselves"),
    ("data_map_file: MAP", "names the clients: of the 2 in", "write `filter_less: 1`"),
    ("data_map_file: /nowhere/train.csv", "/nowhere/train.csv cannot be read here", "num_workers"),
    ("client_path: $FEDSCALE_HOME/x", "$FEDSCALE_HOME, which is not set here", "export FEDSCALE_HOME"),
    ("malicious_clients: 3", "is 3", "part of the clients"),
])  # fmt: skip
def test_what_cannot_be(
    read: Read, lines: str, message: str, remedy: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "map.csv").write_text("client_id,sample_path,label_name,label_id\n1,a,x,0\n2,b,x,0\n")
    monkeypatch.delenv("FEDSCALE_HOME", raising=False)
    with pytest.raises(InvalidSpec) as error:
        read(lines.replace("MAP", str(tmp_path / "map.csv")))
    assert message in str(error.value) and remedy in str(error.value)
