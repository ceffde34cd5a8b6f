"""The cases of `evals.speed.features`: an input, and the work on it as a command, as a Python call and by hand."""

import json
import os
import subprocess
import sys
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path

import networkx as nx
import numpy as np
import pandas as pd
import torch
from scipy.sparse.linalg import eigsh

import kuiper
from evals.speed import feature_inputs as inputs
from kuiper import aggregation, attacks, cli
from kuiper.data import partition
from kuiper.data.table.files import table

LATE_IMPORTS = "torch._dynamo", "sklearn.datasets", "numba", "matplotlib.pyplot", "dp_accounting", "kuiper.run"
"""Libraries that commands and jobs import only when they need them."""
for name in (*LATE_IMPORTS, "kuiper.api.in_process.job", "kuiper.cli.app", "kuiper.runtime.process"):
    import_module(name)

Work = Callable[[int], object]
"""Takes the size of the input, which is in the working directory."""


@dataclass(frozen=True)
class Case:
    """A line of the table. `size` is that of the large input. The Python call runs before the command."""

    feature: str
    size: int
    grows: str
    make: Work
    command: Work | None = None
    python: Work | None = None
    by_hand: tuple[str, Work] | None = None


def command(line: str) -> Work:
    """Return a kuiper command as work. {n} is the size, {more} is n + 2, and {hundredth} is n / 100."""

    def work(n: int) -> None:
        sys.argv = ["kuiper", *line.format(n=n, more=n + 2, hundredth=n // 100).split()]
        cli.main()

    return work


def shell(line: str) -> Work:
    return lambda n: subprocess.run(line, shell=True, check=True)


def on_slurm(work: Work) -> Work:
    def with_stand_in(n: int) -> None:
        inputs.use_stand_in_slurm()
        work(n)

    return with_stand_in


def check(n: int) -> None:
    kuiper.check("job.yml")


def simulate(n: int) -> None:
    kuiper.simulate("job.yml", in_process=True)


def without(*keys: str) -> tuple[str, Work]:
    """Return the same job without some keys, for a feature that has no counterpart by hand."""

    def work(n: int) -> None:
        spec = json.loads(Path("job.yml").read_text())
        conf = {key: value for key, value in spec["job_conf"].items() if key not in keys}
        kuiper.simulate(spec | {"job_name": "without", "job_conf": conf}, in_process=True)

    return "the job without it", work


def plan_copy(n: int) -> None:
    subprocess.run(["cp", "-a", ".", f"../copy-{n}"], check=True)
    os.chdir(f"../copy-{n}")
    command("plan job.yml")(n)


def read_metrics(n: int) -> None:
    pd.read_json(next(Path("logs/job").glob("2*/ps/metrics.jsonl")), lines=True)


def read_csv(n: int) -> pd.DataFrame:
    return pd.read_csv("in.csv")


def rows_by(column: str) -> tuple[str, Work]:
    return "pandas", lambda n: read_csv(n).groupby(column).indices


def last_scores(n: int) -> None:
    read_csv(n).groupby(["method", "seed"]).tail(1).groupby("method").accuracy.agg(["mean", "sem"])


def load_table(n: int) -> None:
    options = json.loads(Path("job.yml").read_text())["job_conf"]["dataset"]["table"]
    table(seed=1, root=str(Path.cwd()), **options)


def standardize(n: int) -> None:
    frame = pd.get_dummies(read_csv(n), dtype=float)
    torch.tensor(((frame - frame.mean()) / frame.std()).to_numpy(np.float32))


def tokenize(n: int) -> None:
    texts = [text.lower().split() for text in read_csv(n).text]
    common = Counter(word for text in texts for word in text).most_common(10000)
    ids = {word: number for number, (word, _) in enumerate(common)}
    torch.tensor([[ids.get(word, 1) for word in text] for text in texts])


def dirichlet(n: int) -> None:
    draws = inputs.draws()
    partition.dirichlet(draws.integers(0, 10, 100 * n), n, draws)


def split_by_dirichlet(n: int) -> None:
    draws = inputs.draws()
    labels, parts = draws.integers(0, 10, 100 * n), []
    for label in range(10):
        samples = draws.permutation(np.flatnonzero(labels == label))
        parts.append(np.split(samples, (draws.dirichlet([0.5] * n).cumsum()[:-1] * len(samples)).astype(int)))
    [np.concatenate(each) for each in zip(*parts, strict=True)]


def spectral_gap(graph: nx.Graph) -> None:
    eigsh(nx.to_scipy_sparse_array(graph, dtype=float), k=2, tol=1e-3, return_eigenvectors=False)


def all_attacks(n: int) -> None:
    honest, own, rule = torch.randn(20, n), torch.randn(5, n), aggregation.make("median", f=5)
    for name in ("alie", "ipm", "min_max", "min_sum", "mimic", "fang_trimmed_mean", "gaussian", "sign_flip"):
        attacks.make(name, n=25, f=5)(honest, own=own)
    attacks.make("optimal_alie", n=25, f=5, rule=rule)(honest)


RUN, CHECK, BUILD = command("run job.yml"), command("check job.yml"), command("check job.yml --build")
CASES = [
    Case(
        "`logs`",
        2000,
        "steps",
        inputs.long_run,
        command("logs job"),
        by_hand=("`sort -m`", shell("sort -m logs/job/2*/ps/log*")),
    ),
    Case(
        "`logs --phases`",
        2000,
        "steps",
        inputs.long_run,
        command("logs job --phases"),
        lambda n: kuiper.load("job").steps(),
        ("pandas", read_metrics),
    ),
    Case("`show`", 2000, "steps", inputs.long_run, command("show job")),
    Case("Replay", 2000, "steps", inputs.long_run, command("run job --from-step 0")),
    Case(
        "`fork`",
        2000,
        "steps",
        inputs.long_run,
        command("fork job steps={more} job_name=forked --follow"),
        lambda n: kuiper.fork("job", [f"steps={n + 2}"]).wait(),
    ),
    Case("`resume`", 2000, "steps", inputs.long_run, command("resume job steps={more} --follow")),
    Case("`list`", 100, "runs", inputs.many_runs, command("list --all")),
    Case("`collect`", 100, "runs", inputs.many_runs, command("collect job")),
    Case(
        "Artifact",
        100,
        "runs",
        inputs.many_runs,
        command("collect job --artifact ../paper-{n}.zip"),
        by_hand=("`tar`", shell("tar czf ../paper.tgz .")),
    ),
    Case("Copy a project, and `plan`", 100, "runs", inputs.many_runs, plan_copy),
    Case("`clean`", 100, "runs", inputs.many_runs, command("clean job --yes")),
    Case("The race", 40, "candidates", inputs.race, command("submit job.yml --follow")),
    Case("Scripts as methods", 100, "methods", inputs.methods, command("plan job.yml"), check),
    Case("Slurm: `submit`", 100, "jobs", inputs.slurm_study, on_slurm(command("submit job.yml"))),
    Case("Slurm: `status`", 100, "jobs", inputs.slurm_study, on_slurm(command("status job"))),
    Case("Device trace", 200_000, "rows", inputs.device_trace, CHECK, check, ("pandas", read_csv)),
    Case("Availability trace", 200_000, "rows", inputs.availability_trace, CHECK, check, rows_by("client")),
    Case(
        "Training with an availability trace",
        200_000,
        "rows",
        inputs.availability_trace,
        RUN,
        simulate,
        without("availability"),
    ),
    Case("Client map", 200_000, "rows", inputs.client_map, BUILD, check, rows_by("client_id")),
    Case(
        "`testers`",
        100_000,
        "rows",
        inputs.class_counts,
        command("testers in.csv --want 0={hundredth} --want 5={hundredth}"),
    ),
    Case(
        "Graph file",
        10_000,
        "nodes",
        inputs.graph_file,
        CHECK,
        check,
        ("NetworkX", lambda n: nx.read_edgelist("in.txt")),
    ),
    Case(
        "`topology`",
        110_000,
        "nodes",
        inputs.nothing,
        command("topology random_regular -n {n}"),
        by_hand=("NetworkX and SciPy", lambda n: spectral_gap(nx.random_regular_graph(4, n))),
    ),
    Case("Dirichlet partition", 10_000, "clients", inputs.dirichlet, BUILD, dirichlet, ("NumPy", split_by_dirichlet)),
    Case("Table of numbers", 100_000, "rows", inputs.numeric_table, BUILD, load_table, ("pandas", standardize)),
    Case("Table of texts", 50_000, "rows", inputs.text_table, BUILD, load_table, ("pandas and `split`", tokenize)),
    Case(
        "Predict on raw rows",
        100_000,
        "rows",
        inputs.trained_on_table,
        None,
        lambda n: kuiper.load("job").preprocessing()("in.csv"),
        ("pandas", standardize),
    ),
    Case("Oort's OpenImage layout", 10_000, "images", inputs.openimage, RUN, simulate),
    Case(
        "Results in CSV",
        200_000,
        "rows",
        inputs.csv_results,
        command("report in.csv --table -o table.md"),
        lambda n: kuiper.table(kuiper.load("in.csv")),
        ("pandas", last_scores),
    ),
    Case(
        "Saved model",
        30_000_000,
        "parameters",
        inputs.saved_model,
        None,
        lambda n: kuiper.load("parent").model(),
        ("`torch.load`", lambda n: torch.load("weights.pt")),
    ),
    Case("Oort's selector", 100_000, "clients", inputs.oort, RUN, simulate, without("selector")),
    Case("Central DP", 200, "rounds", inputs.central_dp, RUN, simulate, without("central_dp")),
    Case("Local DP", 200, "rounds", inputs.local_dp, RUN, simulate, without("local_dp")),
    Case("Exchanges", 300, "clients", inputs.exchanges, RUN, simulate),
    Case("`fedbuff`", 100_000, "clients", inputs.fedbuff, RUN, simulate),
    Case("BatchNorm per client", 300, "clients", inputs.batch_norm, RUN, simulate),
    Case("Attacks", 500_000, "parameters", inputs.attacked, RUN, all_attacks),
    Case("TensorBoard", 500, "steps", inputs.tensorboard, RUN, simulate, without("tracker")),
    Case("wandb, offline", 500, "steps", inputs.wandb, RUN, simulate, without("tracker")),
]
