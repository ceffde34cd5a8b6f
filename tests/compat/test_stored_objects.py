"""Today's code forks and replays runs with attributes of nodes, frozen layers and default checkpoints.

`resume` runs the release's own code, so it cannot show that today's code reads these checkpoints.
"""

from pathlib import Path
from typing import Any

import pytest

from kuiper.api.in_process.replay import replay
from kuiper.cluster.prepare import run_files
from kuiper.record import load_perf
from tests.compat.make_runs import OWN_OBJECTS
from tests.compat.stored import VERSIONS, expected
from tests.support import fork_server
from tests.support.releases import assert_released_result, may_round_differently

pytestmark = pytest.mark.parametrize("version", VERSIONS[VERSIONS.index("0.8.0") :])


@pytest.mark.parametrize("name", OWN_OBJECTS)
def test_a_fork_has_the_released_scores_bytes_and_times(version: str, name: str, home: Path, command: Any, monkeypatch: Any) -> None:
    monkeypatch.setattr("sys.executable", str(fork_server.python()))
    monkeypatch.setattr(run_files, "WARM", None)  # Its jobs are forked from a warm process already.
    command(f"fork {name} --from-step 4 -o job_name=child")
    command("wait child")
    [run_dir] = (home / "logs/child").iterdir()
    entries = load_perf(run_dir / "ps/training_perf")["perf"].values()
    released = (expected(version)["evaluations"] | expected(version)["forks"])[name]
    for key in ("round", "bytes_in", "bytes_out"):
        assert [entry[key] for entry in entries] == released[key], key
    for key in ("loss", "top_1: ", "clock"):
        assert [entry[key] for entry in entries] == pytest.approx(released[key], rel=1e-5), key


def assert_replays(name: str, first: int, evaluations: list[int]) -> None:
    result = replay(name, first)
    assert result.first == first
    if result.difference and may_round_differently(result.caveats):
        assert result.difference["replayed"] is not None
        assert all(each["difference"] < 1e-5 for each in result.largest.values())
    else:
        assert (result.difference, result.equal) == (None, evaluations)


@pytest.mark.parametrize("name", OWN_OBJECTS)
def test_a_replay_from_the_beginning_equals_the_record(name: str, home: Path) -> None:
    assert_replays(name, 0, [0, 2, 4])


@pytest.mark.parametrize("name", [name for name in OWN_OBJECTS if name != "default_checkpoints"])  # A success deletes those.
def test_a_replay_from_the_checkpoint_equals_the_resumed_run(version: str, name: str, home: Path, command: Any) -> None:
    command(f"resume {name}")
    command(f"wait {name}")
    assert_released_result(version, *(home / "logs" / name).iterdir())
    assert_replays(name, 4, [6, 8])
