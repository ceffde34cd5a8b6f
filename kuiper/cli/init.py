"""kuiper init: start a project with a job spec and the Python files that it needs."""

import shlex
from pathlib import Path
from typing import Annotated

import typer

from kuiper.cli.options import AsJson, Quiet, Verbose
from kuiper.cli.shipped import copied_text, shipped_specs
from kuiper.display.output import note, print_json
from kuiper.errors import ConflictError, SpecError, UsageError

SCHEMA = Path(__file__).parents[1] / "spec" / "schema.json"
SIMULATION = """\
# Simulates all workers on this machine; `check` shows a summary, `submit` runs it.
job_name: {name}
mode: simulate
log_path: logs                       # run directories: <log_path>/<job_name>/<run_id>
"""
LOCAL = """\
# Trains on this machine; `check` shows a summary, `submit` runs it.
job_name: {name}
ps_ip: localhost                     # the server's host
worker_ips: [localhost:{processes}]            # processes that share the workers; localhost:[1,1]: one per GPU
log_path: logs                       # run directories: <log_path>/<job_name>/<run_id>
"""
CLUSTER = """\
# Trains on the hosts below. Edit their addresses and the user; then `doctor`, `trust`, `submit`.
job_name: {name}
ps_ip: 10.0.0.1                      # the server's host: its address as the workers see it
worker_ips: [10.0.0.2:2, 10.0.0.3:2] # host:2 is two processes, host:[1,1] one on each of two GPUs
# worker_ips: [{{host: 10.0.0.2, processes: 2, port: 2222, python: /opt/env/bin/python}}]
auth: {{ssh_user: me, ssh_private_key: ~/.ssh/id_ed25519}}
exp_path: ~/kuiper                   # on every host: code and run directories
log_path: logs                       # here: the record of each job, and what `collect` copies
# environment: auto                  # install the Python packages on every host
# data: [~/datasets/mine]            # copy these folders to every host
# setup_commands: [source /opt/env/bin/activate]   # in the shell that starts python on a host
# secrets: [WANDB_API_KEY]           # names only; values come from your environment at submit
"""
COMMON = """\
limits: {{duration: 1h}}   # end after an hour
recover: true                        # roll back after a crash, and replace dead hosts
job_conf:
  algorithm: parameter_server        # all_reduce, elastic_gossip, gossiping_sgd, fedavg
  num_workers: {workers}
  aggregator: average                # robust: median, trimmed_mean, multi_krum; only with a server
  num_byzantine: 0                   # how many of the workers attack
  # attack: sign_flip
  # byzantine_timing: device         # or first: with a quorum or overcommit, attackers then beat all honest workers
  # f: 2                             # attackers the aggregator tolerates; default: num_byzantine
  dataset: digits                    # built in; for mnist or cifar10, run `download` first
  partition: iid                     # {{dirichlet: {{alpha: 0.5}}}}: non-IID labels
  model: {{mlp: {{hidden: [64]}}}}
  optimizer: {{sgd: {{lr: 0.05, momentum: 0.9}}}}
  batch_size: 32
  steps: 200                         # or epochs: 5
  eval_interval: 20
  seed: 1                            # [1, 2, 3]: one job per seed
"""


def init(
    path: Annotated[Path, typer.Argument(metavar="PATH", help="The file to write.")] = Path("conf.yml"),
    local: Annotated[
        int | None, typer.Option("--local", metavar="N", min=1, help="Train in N processes on this machine.")
    ] = None,
    as_json: AsJson = False,
    quiet: Quiet = False,
    verbose: Verbose = False,
    source: Annotated[
        str | None,
        typer.Option(
            "--from", metavar="NAME", help="simulation, study, method, defence, script, or any example or shipped spec."
        ),
    ] = None,
) -> None:
    """Write a commented job spec to start from.

    The spec is for a cluster, or with --local N for this machine. The job is named after the file.

    With --from simulation, study or method, it runs at once as a simulation. `method` also writes method.py, with a
    client's step and an aggregator, and its spec compares them with FedAvg. `defence` writes an aggregator and a study
    of it under strong attacks. `script` writes train.py, an ordinary program, and a study that runs it unchanged.
    Other names copy an example, such as moon, or a shipped spec, such as d_psgd.
    Oort's workloads are openimage, speech and stackoverflow. No file is overwritten.

    `logs/` is added to .gitignore.
    """
    from kuiper.cluster.files import make_folder, write_new
    from kuiper.cluster.paths import check_job_name

    if path.is_dir():
        raise UsageError(
            f"{path} is a folder", f"name a file in it: `kuiper init {shlex.quote(str(path / 'conf.yml'))}`"
        )
    try:
        name = check_job_name(path.stem)
    except SpecError as error:
        raise UsageError(f"the job gets the name of the file, and {error.message}", error.remedy) from error
    text, modules = _content(path, local, source)
    text = f"# yaml-language-server: $schema={SCHEMA.as_uri()}\n{text}"
    copies = {path.with_name(module.name): module.read_bytes() for module in modules}
    for copy, content in copies.items():
        if copy == path or (copy.exists() and copy.read_bytes() != content):
            elsewhere = shlex.quote(str(path.parent / f"new-{name}" / f"{name}.yml"))
            remedy = f"that file is kept; use another folder: `kuiper init {elsewhere} --from {source}`"
            raise ConflictError(f"{source} needs a file {copy} of its own", remedy)
    make_folder(path.absolute().parent)
    try:
        write_new(path, text.encode())
    except ConflictError as error:
        other = shlex.quote(str(path.with_stem(f"{path.stem}-2")))
        other += f" --from {source}" if source else f" --local {local}" if local else ""
        raise ConflictError(error.message, f"that file is kept; write another: `kuiper init {other}`") from error
    for copy in (copy for copy in copies if not copy.exists()):
        write_new(copy, copies[copy])
    _ignore_logs(Path.cwd() if (Path.cwd() / ".git").exists() and not path.is_absolute() else path.parent)
    if as_json:
        print_json({"path": str(path.absolute()), "job_name": name, "modules": [str(one.absolute()) for one in copies]})
        return
    print(path, *copies, sep="\n")
    if source and not quiet:
        simulate = "" if "\nmode: simulate" in text or source == "script" else " --simulate"
        note(f"now `kuiper submit {shlex.quote(str(path))}{simulate} --follow`")
    elif not quiet:
        first = "edit its addresses, then" if local is None else "now"
        note(f"{first} `kuiper check {shlex.quote(str(path))}`")


def _ignore_logs(folder: Path) -> None:
    """Add `logs/` to the .gitignore of a folder, unless that already has a rule for it."""
    path = folder / ".gitignore"
    try:
        rules = path.read_bytes() if path.exists() else b""
        if b"logs" not in (line.strip(b" !/*") for line in rules.splitlines()):
            with open(path, "ab") as file:
                file.write(b"logs/\n" if not rules or rules.endswith(b"\n") else b"\nlogs/\n")
    except OSError as error:
        note(f"warning: cannot add logs/ to {path}: {error.strerror}")


def _content(path: Path, local: int | None, source: str | None) -> tuple[str, list[Path]]:
    """Return the text of the new spec, and the Python files to copy beside it."""
    from kuiper.files.yaml_text import parse

    name = path.stem if parse(path.stem) == path.stem else f'"{path.stem}"'  # 2024 and null are no text in YAML
    if source and local:
        raise UsageError("--local and --from choose different specs", "give one of the two")
    if source in (None, "simulation"):
        template = (SIMULATION if source else LOCAL if local else CLUSTER) + COMMON
        return template.format(name=name, processes=local, workers=max(8, 2 * (local or 0))), []
    if source not in (specs := shipped_specs()):
        known = ", ".join(["simulation", *sorted(specs)])
        raise UsageError(f"--from is {source!r}, and kuiper has no such spec", f"choose one of {known}")
    return copied_text(specs[source], path, name), sorted(specs[source].parent.glob("*.py"))
