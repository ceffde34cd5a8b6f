"""`list`, `status` and `stop` run without slow imports."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from kuiper.cluster.runs.watch import look
from kuiper.results.corrections import CURRENT_RULES
from kuiper.spec.address import Address
from tests.support.commands import ended

ROOT = Path(__file__).parents[3]
SLOW = {"hydra", "fabric", "paramiko", "cryptography", "numpy", "torch",
        "kuiper.cluster.submit", "kuiper.config.compose", "kuiper.config.metadata", "kuiper.spec.job"}
MAIN = """
import atexit, sys
from kuiper.cli import main
atexit.register(lambda: print("imported:", *sys.modules, file=sys.stderr))
main()
"""


@pytest.fixture(autouse=True)
def recorded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    config = ended(tmp_path, "mine").run_dir / "config.yaml"  # An older run's is parsed to look for corrected results.
    config.write_text(f"job:\n  rules: {CURRENT_RULES}\n{config.read_text()}")


@pytest.mark.parametrize(("line", "also_without"), [
    ("list", {"yaml"}), ("status mine", set()), ("status mine --json", {"yaml", "rich"}), ("stop mine", {"yaml", "rich"})])
def test_a_quick_command_imports_nothing_slow(line: str, also_without: set[str]) -> None:
    done = subprocess.run([sys.executable, "-c", MAIN, *line.split()], capture_output=True, text=True)
    assert done.returncode == 0 and "id-mine" in done.stdout, done.stderr
    imported = set(done.stderr.partition("imported:")[2].split())
    assert "kuiper.cluster.runs.watch" in imported
    assert not imported & (SLOW | also_without)


def test_a_reader_that_has_gone_is_no_error() -> None:
    reading, writing = os.pipe()
    os.close(reading)
    with open(writing, "w") as pipe:
        done = subprocess.run([sys.executable, "-m", "kuiper.cli", "list", "--json"], stdout=pipe, stderr=subprocess.PIPE)
    assert (done.returncode, done.stderr) == (0, b"")


def test_a_command_goes_on_when_the_reader_of_its_notes_has_gone() -> None:
    reading, writing = os.pipe()
    os.close(reading)
    program = "from kuiper.display.progress import Lines; say = Lines(); say('one'); say('two'); print('started')"
    with open(writing, "w") as pipe:
        done = subprocess.run([sys.executable, "-c", program], stdout=subprocess.PIPE, stderr=pipe)
    assert (done.returncode, done.stdout) == (0, b"started\n")


@pytest.mark.parametrize("record", ['{"pid": 1}', '{"pid": "x"}', '{"node": "other"}'])
def test_a_damaged_process_record_is_reported_without_a_traceback(tmp_path: Path, record: str) -> None:
    (tmp_path / "agent.lock").write_text(record)
    assert str(look(Address("localhost"), [str(tmp_path)])).startswith("localhost: the agent cannot look")
