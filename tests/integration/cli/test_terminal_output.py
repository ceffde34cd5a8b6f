"""Laws over all commands: the output fits a terminal of 80 columns, and says each fact once."""

import io
import re
import shlex
import sys
from collections import Counter
from pathlib import Path

import pytest
import yaml

from kuiper.cli.app import VERBS
from kuiper.cluster.runs import ledger
from tests.support.commands import called

STUDY = "robust-aggregation-of-updates-under-strong-attacks"
JOB = "a-single-job-whose-name-is-also-much-longer-than-anybody-would-like-to-type"
CONF = {"algorithm": {"fedavg": {"clients_per_round": 4}}, "num_workers": 4, "dataset": "iris", "model": "softmax", "rounds": 2,
        "partition": {"dirichlet": {"alpha": 1}}, "checkpoint_interval": 1}
OWN = "def mean(updates, f):\n    return updates.mean(0)\n\ndef broken(updates, f):\n    raise ValueError('no way to aggregate')\n"
METHODS = {"FedAvg": {}, "Unweighted mean (ours)": {"aggregator": {"_target_": "own.mean"}}, "Broken": {"aggregator": {"_target_": "own.broken"}}}
LINES = f"""
init new.yml --from simulation | choices | choices aggregator -v | download nothing | completion perl | testers --help
topology ring | check study.yml | check job.yml -o job_conf.rouds=3 | plan study.yml | trust job.yml | setup job.yml | doctor job.yml
submit study.yml --follow | submit study.yml | status study.yml | wait study.yml | status study.yml -w | stop study.yml
collect study.yml | report study.yml | report study.yml --table | report study.yml --setup | plot study.yml --width column
submit job.yml | wait job.yml | submit job.yml --needed | status job.yml | logs job.yml | logs job.yml --phases | show job.yml
fork job.yml | resume job.yml | retry nothing | run job.yml | show job.yml {STUDY}/method=FedAvg,seed=1
list | list --all | clean job.yml --dry-run | report nothing --format nonsense | status nothing
"""
COMMANDS = [line.strip() for line in re.split(r"[|\n]", LINES) if line.strip()]
COPIED = re.compile(r" *(\S+|`[^`]*`\S*|((next|files|training_perf): )?(kuiper [a-z]+ [^`]*|\S+)|-o .*)")
"""A line that is only a name, a path or a command."""


class Terminal(io.StringIO):
    def isatty(self):
        return True


@pytest.fixture
def screen(monkeypatch):
    """Write the specs. Return a function that runs a command, and returns the lines that it leaves on the screen."""
    Path("own.py").write_text(OWN)
    shared = {"mode": "simulate", "job_conf": CONF}
    study = {"job_name": STUDY, "allow": ["own"], "study": {"methods": METHODS, "grid": {"seed": [1, 2]}}}
    Path("study.yml").write_text(yaml.safe_dump(shared | study, sort_keys=False))
    Path("job.yml").write_text(yaml.safe_dump(shared | {"job_name": JOB}))
    for name, value in {"COLUMNS": "80", "LINES": "60", "TERM": "xterm"}.items():
        monkeypatch.setenv(name, value)

    def run(line):
        with monkeypatch.context() as patch:
            patch.setattr(sys, "stdout", terminal := Terminal())
            patch.setattr(sys, "stderr", terminal)
            called(patch, *shlex.split(line))
        lines = [""]
        for part in re.split(r"(\n|\x1b\[[\d;?]*[A-Za-z])", terminal.getvalue().replace("\r", "")):
            if part == "\n":
                lines.append("")
            elif part == "\x1b[1A":  # A live display moves up, and erases its lines.
                lines.pop()
            elif part == "\x1b[2K":
                lines[-1] = ""
            elif not part.startswith("\x1b"):
                lines[-1] += part
        return [line.rstrip() for line in lines if line.strip()]

    yield run
    if active := [job.run_id for job in ledger.jobs() if job.final is None]:
        run(f"stop --grace 1 {' '.join(active)}")


def test_the_law_has_every_command():
    assert {line.split()[0] for line in COMMANDS} == set(VERBS)


def test_every_command_fits_80_columns_and_says_each_fact_once(screen):
    shown = {}
    for command in COMMANDS:
        lines = shown[command] = screen(command)
        print(f"$ {command}", *lines, sep="\n")
        if command == "submit study.yml":
            screen("wait study.yml")
    for command, lines in shown.items():
        text = " ".join(" ".join(lines).split())
        assert not [line for line in lines if len(line) > 80 and not COPIED.fullmatch(line)], command
        assert not [line for line in lines if line.count("`") % 2 or "…" in line], command
        assert len(re.findall(STUDY[:20], text)) == text.count(STUDY) and text.count(JOB[:20]) == text.count(JOB), command
        assert max(Counter(re.findall("jobs differ in|ValueError: no way", text)).values(), default=0) < 2, command
    assert all(fact in " ".join(shown["submit study.yml --follow"]) for fact in ("jobs differ in", "ValueError"))
    [job] = [line for line in shown["status job.yml"] if line.startswith("logs/")]
    assert Path(job, "config.yaml").exists()
    assert "\n".join(shown["list"]).count(STUDY) == 1 and "6 jobs" in " ".join(shown["list"])
