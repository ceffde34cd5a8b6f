"""Availability: what a timeline says is looked up right, generated with the published statistics, and read from traces."""

import json
import os
import pickle
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from kuiper.cli.check import check
from kuiper.devices.availability import DAY, Availability, diurnal, trace
from kuiper.devices.profiles import trace as trace_devices
from kuiper.errors import SpecError
from kuiper.link.clock import VirtualClock
from tests.support.profiles import BATCH, LOCAL_STEPS


def test_lookups_are_those_of_the_definition() -> None:
    """active[i] <= t mod finish_time <= inactive[i], for any intervals: overlapping, empty, beyond the end."""
    rng = np.random.default_rng(1)
    for _ in range(60):
        lines, count, n = rng.integers(1, 5), rng.integers(1, 12), rng.integers(1, 9)
        period, owner = rng.integers(5, 40, lines), rng.integers(0, lines, count)
        begins = rng.integers(0, 40, count)
        ends, nodes = begins + rng.integers(-3, 12, count), np.arange(n)

        def there(node: int, time: float) -> bool:
            phase = time % period[node % lines]
            return bool(((owner == node % lines) & (begins <= phase) & (phase <= ends)).any())

        if not any(there(node, time) for node in nodes for time in range(40)):
            with pytest.raises(SpecError, match="no node is ever available"):
                Availability.of(begins, ends, owner, period, nodes % lines)
            continue
        made = Availability.of(begins, ends, owner, period, nodes % lines)
        for time in (0, 7.5, 33, 64.25, 119):
            assert made.available(nodes, time).tolist() == [there(node, time) for node in nodes]
            for node, leaves in zip(nodes, made.leaves(nodes, time), strict=True):
                seconds = range(int(np.ceil(time)), int(min(leaves, time + 80)))
                assert leaves > time if there(node, time) else leaves < 0
                assert all(there(node, second) for second in seconds)
                assert not there(node, time) or leaves == np.inf or not there(node, leaves)
            for wanted in (1, 3):
                when = made.when(nodes, time, wanted)
                assert when >= time and made.available(nodes, when).any()
                alone = wanted == 1 and not any(there(node, second) for node in nodes
                                                for second in range(int(np.ceil(time)), int(when)))
                assert wanted > 1 or when == time or alone


def test_a_diurnal_trace_has_the_published_statistics() -> None:
    """FedScale's phones: 0.21 of the time, 8 intervals in 6 days; and many more at night than by day."""
    made, nodes = diurnal(20_000, 1), np.arange(20_000)
    share = np.array([made.available(nodes, hour * 3600.0).mean() for hour in range(6 * 24)]).reshape(6, 24)
    assert share.mean() == pytest.approx(0.21, abs=0.01) and share.std(0).max() < 0.02  # all days alike
    assert share[:, 2].mean() > 7 * share[:, 14].mean() > 0
    assert len(made.begins) / 20_000 == pytest.approx(8, abs=1) and set(made.period) == {6 * DAY}
    fewer = diurnal(10, 1)
    assert (fewer.leaves(nodes[:10], 1e5) == made.leaves(nodes[:10], 1e5)).all()  # keyed by node
    assert (diurnal(100, 2).leaves(nodes[:100], 1e5) != made.leaves(nodes[:100], 1e5)).any()


PHONE = {"duration": 60, "active": [10, 70], "inactive": [20, 90], "finish_time": 100, "model": "CPH1801"}
NEVER = {"duration": 0, "active": [], "inactive": [], "finish_time": 50}
CSV = "client,active,inactive,finish_time\n7,10,20,100\n7,70,90,100\n9,0,30,50\n"
WRITE: dict[str, Callable[[Any], bytes]] = {
    "behave": lambda value: pickle.dumps(value, protocol=3), "behave.json": lambda value: json.dumps(value).encode(),
    "behave.csv": lambda value: value.encode()}


def write(folder: Path, name: str, value: Any) -> str:
    (folder / name).write_bytes(WRITE[name](value))
    return str(folder / name)


@pytest.mark.parametrize(("name", "entries", "there"), [
    ("behave", {3: PHONE, 1: NEVER}, [True, False, True]),  # in the order of the file
    ("behave.json", [PHONE, NEVER], [True, False, True]),
    ("behave.json", {"a": NEVER, "b": PHONE | {"inactive": [20]}}, [False, True, False]),  # until the end
    ("behave.csv", CSV, [True, True, True]),
])  # fmt: skip
def test_traces_of_availability(name: str, entries: Any, there: list[bool], tmp_path: Path) -> None:
    read = trace(3, 0, path=write(tmp_path, name, entries))
    assert read.available(np.arange(3), 1115.0).tolist() == there and not read.available(np.arange(3), 1045.0).any()


@pytest.mark.parametrize(("name", "devices", "ms"), [
    ("behave", {1: [153.0, 2209.61], 2: [7.0, 8.0]}, [153, 153, 153, 153]),  # Oort's keys: max(1, i mod n)
    ("behave", {key: {"computation": np.float64(ms), "communication": np.float32(2209.61)}
                for key, ms in {2: 9, 1: 7, 0: 153}.items()}, [153, 7, 9, 153]),  # FedScale's: i mod n
    ("behave.json", {"a": [153.0, 2209.61], "b": [7, 8]}, [153, 7, 153, 7]),
    ("behave.csv", "computation, communication\n153,2209.61\n7,8\n", [153, 7, 153, 7]),
])  # fmt: skip
def test_traces_of_devices(name: str, devices: Any, ms: list[float], tmp_path: Path) -> None:
    read = trace_devices(4, 0, path=write(tmp_path, name, devices))
    assert read.ms_per_sample.tolist() == ms and read.kbit_per_s[0] == pytest.approx(2209.61)


@pytest.mark.parametrize(("how", "seconds"), [
    ({}, 335), ({"clock_factor": 2.0}, 2 * 334.7), ({"variant": "oort", "clock_factor": 2.5 * 1.162}, 120)])
def test_both_formulas_give_the_published_time(how: dict[str, Any], seconds: float, tmp_path: Path) -> None:
    """A phone of Oort's trace trains 20 steps of 30 samples on shufflenet, and moves 65536 kbit each way."""
    profiles = trace_devices(1, 0, path=write(tmp_path, "behave", {1: [153.0, 2209.61]}), **how)
    node, clock = np.arange(1), VirtualClock(profiles)
    down = profiles.download(node, 65536 * 125)
    up = profiles.upload(node, down + profiles.compute(node, BATCH * LOCAL_STEPS), 65536 * 125)
    assert clock.workers == 1 and up == pytest.approx(seconds, abs=0.5)


def test_check_reads_traces_before_anything_starts(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Line and entry; on the wall clock traces have no effect, which is said."""
    bad, good = write(tmp_path, "behave", {5: [1.0, 0.0]}), write(tmp_path, "behave.json", [PHONE])
    (tmp_path / "conf.yml").write_text(
        "job_name: j\nps_ip: localhost\nworker_ips: [localhost]\njob_conf:\n  algorithm: fedavg\n  num_workers: 20\n"
        f"  model: softmax\n  dataset: digits\n  rounds: 1\n  devices: {{trace: {{path: {bad}}}}}\n"
        f"  availability: {{trace: {{path: {good}}}}}\n")
    assert check(tmp_path / "conf.yml", simulate=True) == SpecError.exit_code
    assert f"conf.yml:10: job_conf.devices.path: {bad}: entry 5 has 1 ms" in capsys.readouterr().err
    assert check(tmp_path / "conf.yml", ["devices=uniform"], simulate=True) == 0
    assert "no effect" not in capsys.readouterr().err
    assert check(tmp_path / "conf.yml") == 0
    assert "availability trace has no effect: the clock is wall" in capsys.readouterr().err


class Runs:
    def __reduce__(self) -> tuple[Any, ...]:
        return os.mkdir, ("ran",)


@pytest.mark.parametrize(("read", "entries", "says"), [
    (trace, {5: PHONE, 6: {"active": [1]}}, "entry 6 has no 'finish_time'"),
    (trace, {5: PHONE | {"active": [1, 2, 3, 4]}}, "entry 5 becomes active 4 times, and inactive 2 times"),
    (trace, {5: PHONE | {"active": [1, "x"]}}, "entry 5 has 'x', and needs numbers"),
    (trace, {5: NEVER}, "no device in it is ever available"),
    (trace, {5: Runs()}, "is no trace: it asks for posix.mkdir"),
    (trace, {}, "holds no entries by device"),
    (trace_devices, {5: [1.0, 2.0], 6: [1.0, 0.0]}, "entry 6 has 1 ms a sample and 0 kbit/s; both are above 0"),
    (trace_devices, {5: [1.0]}, "entry 5 has another form"),
    (trace_devices, {5: [1.0, float("nan")]}, "entry 5 has nan, and needs numbers"),
])  # fmt: skip
def test_a_malformed_trace_names_file_and_entry(
    read: Any, entries: Any, says: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with pytest.raises(SpecError) as caught:
        read(3, 0, path=write(tmp_path, "behave", entries))
    assert says in str(caught.value) and str(tmp_path / "behave") in str(caught.value)
    assert not (tmp_path / "ran").exists()
    with pytest.raises(SpecError, match=r"nowhere cannot be read: No such file"):
        read(3, 0, path=str(tmp_path / "nowhere"))


def test_a_node_stays_online_across_the_end_of_its_period(tmp_path: Path) -> None:
    path = tmp_path / "trace.csv"
    path.write_text("client,active,inactive,finish_time\n0,0,20,100\n0,70,100,100\n")
    made = trace(1, 0, path=str(path))
    assert [made.leaves(np.arange(1), time)[0] for time in (10, 80, 110, 180)] == pytest.approx([20, 120, 120, 220])
