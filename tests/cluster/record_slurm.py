"""Record what this machine's Slurm answers to the launcher's questions, for tests/unit/control_plane/launchers/test_slurm.py.

    python -m tests.cluster.record_slurm
    tests/cluster/with_slurm.sh trixie python -m tests.cluster.record_slurm
"""

import json
import subprocess
from collections.abc import Sequence
from pathlib import Path

from kuiper.cluster.hosts.host import Result
from kuiper.cluster.launchers.slurm_commands import clean, jobs, partitions, recorded
from tests.cluster.slurm_lab import SlurmLab, version

RECORDS = Path(__file__).parents[1] / "unit" / "control_plane" / "launchers" / "slurm_answers"
DAY = "20261201-"
JOBS = {  # name -> options of sbatch, and the state that is waited for
    "done": (["-w", "n0", "--wrap=true"], "COMPLETED"),
    "failed": (["-w", "n0", "--wrap=exit 3"], "FAILED"),
    "cancelled": (["-w", "n0", "--wrap=scancel $SLURM_JOB_ID; sleep 999"], "CANCELLED"),
    "lost": (["-w", "n3", "--no-requeue", "--wrap=sleep 999"], "RUNNING"),
    "shrunk": (["-w", "n[0-2]", "--no-kill", "--wrap=sleep 999"], "RUNNING"),
    "held": (["--hold", "--wrap=true"], "PENDING"),
    "long": (["-p", "short", "--time=3-0", "--wrap=true"], "PENDING"),
}
NAMES = [DAY + name for name in JOBS]


def command(words: Sequence[str]) -> str:
    """A command without the shell that cleans its environment."""
    return " ".join(words[len(clean("")) - 1 :])


class Recorder:
    name = "lab"

    def __init__(self, lab: SlurmLab) -> None:
        self.lab, self.answers = lab, {}

    def run(self, words: Sequence[str], timeout: float) -> Result:
        said = subprocess.run(words, env=self.lab.env, capture_output=True, text=True, check=True).stdout
        self.answers[command(words)] = said.splitlines()
        return Result(0, said, "")


def record(lab: SlurmLab) -> dict[str, list[str]]:
    lab.run("scontrol", "create", "PartitionName=short", "Nodes=n[0-1]", "MaxTime=1-12", "Hidden=YES")
    lab.run("scontrol", "create", "PartitionName=closed", "Nodes=n3", "MaxTime=30", "State=DOWN")
    for name, (options, state) in JOBS.items():
        lab.run("sbatch", f"--job-name={DAY}{name}", "--output=/dev/null", *options)
        lab.until(lambda name=name, state=state: lab.job(DAY + name) == state, f"{name} is not {state}")
    lab.fail("n1")
    lab.fail("n3")
    lab.until(lambda: lab.job(f"{DAY}lost") == "NODE_FAIL" and lab.job(f"{DAY}long", "%r") != "None", "jobs do not change")
    recorder = Recorder(lab)
    jobs(recorder), partitions(recorder)
    lab.run("scancel", "--user=root")
    lab.until(lambda: len(recorded(recorder, NAMES)) == len(NAMES), "not all jobs are in the accounts")
    return recorder.answers


if __name__ == "__main__":
    cluster = SlurmLab.up(4, accounts=True)
    try:
        (RECORDS / f"{version()}.json").write_text(json.dumps(record(cluster), indent=2) + "\n")
    finally:
        cluster.down()
