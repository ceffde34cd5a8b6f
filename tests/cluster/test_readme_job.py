"""The README's main job, with the spec and the commands that the README shows, on three SSH hosts and on Slurm."""

import shlex
from pathlib import Path
from typing import Any

import pytest
import yaml
from PIL import Image

from kuiper.record import load_perf
from tests.cluster.jobs import nothing_left, status
from tests.cluster.lab import Lab
from tests.cluster.slurm_lab import SlurmLab
from tests.support.faults import wait_for
from tests.support.jobs import manager
from tests.support.pages import blocks

pytestmark = pytest.mark.usefixtures("forked_jobs")

TARGET = 90


def readme_job() -> tuple[str, list[list[str]], str]:
    """Return the README's conf.yml, the arguments of the commands that run it on hosts, and the output that it shows."""
    found = blocks("README.md")
    first = next(index for index, (_, text) in enumerate(found) if text.startswith("# conf.yml\n"))
    spec, _simulation, on_hosts, shown = (text for _, text in found[first : first + 4])
    commands = [shlex.split(line, comments=True) for line in on_hosts.splitlines()]
    assert all(words[:2] == ["python", "manager.py"] for words in commands)
    return spec, [words[2:] for words in commands], shown


def run_commands(commands: list[list[str]]) -> dict[str, str]:
    """Run the commands in order, and return the output of each subcommand. Before `status`, wait until the job has reached the target."""
    printed = {}
    try:
        for arguments in commands:
            if arguments[0] == "status":
                wait_for(lambda: (status("demo")["evaluation"] or {}).get("top_1", 0) >= TARGET)
            done = manager(*arguments)
            assert done.returncode == 0, f"{arguments}\n{done.stdout}{done.stderr}"
            printed[arguments[0]] = done.stdout
    except BaseException:
        manager("stop", "demo")
        raise
    return printed


def assert_stopped_and_plotted(job: dict[str, Any], printed: dict[str, str]) -> None:
    assert [job["state"], *(process["state"] for process in job["processes"])] == ["STOPPED"] * 4
    nothing_left(job)
    evaluations = load_perf(Path(job["run_dir"], "ps", "training_perf"))["perf"].values()
    assert max(each["top_1: "] for each in evaluations) >= TARGET
    assert f"{TARGET} %" in printed["plot"] and "not reached" not in printed["plot"]
    with Image.open("demo.png") as image:
        assert image.format == "PNG"


@pytest.mark.in_ci
def test_the_readme_job_runs_unchanged_on_three_ssh_hosts(lab: Lab, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    spec, commands, shown = readme_job()
    Path("conf.yml").write_text(spec)
    names = ["node1", "node2", "node3"]
    config = tmp_path / "home" / ".ssh" / "config"
    config.parent.mkdir(parents=True)
    config.write_text("".join(
        f"Host {name}\n  HostName {host.address}\n  Port {host.port}\n  User {lab.user}\n  IdentityFile {lab.key}\n"
        for name, host in zip(names, lab.hosts, strict=False)
    ))
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    Path("state/kuiper/known_hosts").unlink()  # The README's own `trust` must accept the keys.

    printed = run_commands(commands)

    job = status("demo")
    assert_stopped_and_plotted(job, printed)
    assert [process["host"] for process in job["processes"]] == names
    # The last five lines are the heading of the table, the name and host of each process, and the line on checkpoints.
    assert [line.split()[:2] for line in printed["status"].splitlines()[-5:]] == [line.split()[:2] for line in shown.splitlines()[-5:]]


@pytest.mark.slurm
@pytest.mark.in_ci
def test_the_readme_job_runs_on_slurm_with_the_launcher_of_the_manual(slurm: SlurmLab) -> None:
    text, commands, _ = readme_job()
    spec = yaml.safe_load(text) | yaml.safe_load(blocks("docs/slurm.md")[0][1])
    del spec["ps_ip"]
    spec["launcher"]["slurm"] |= {"partition": "all", "memory": "2G", "workers": len(spec.pop("worker_ips"))}  # as this cluster has them
    Path("conf.yml").write_text(yaml.safe_dump(spec))

    printed = run_commands([arguments for arguments in commands if arguments[0] != "trust"])  # There are no SSH hosts.

    job = status("demo")
    assert_stopped_and_plotted(job, printed)
    assert {process["host"] for process in job["processes"]} <= set(slurm.nodes)
