"""The time for which rank 0 of a study's job waits for a host that an earlier job has lost."""

import json
import os
from types import SimpleNamespace

import pytest

from kuiper.link.transport.attendance import FAILED
from kuiper.runtime import lost_hosts

HOSTS, SILENCE, TIMEOUT = ["a", "a", "b", "b"], 30, 600
RESET = "lost the connection"


class Study:
    """Jobs that were queued at time 0, on a clock that only sleeping advances. Host b answers from `answers_at` on."""

    def __init__(self, folder, monkeypatch):
        self.folder, self.now, self.answers_at = folder, 1000.0, 0.0
        monkeypatch.setattr(lost_hosts, "time", SimpleNamespace(time=lambda: self.now, sleep=self.sleep))
        monkeypatch.setattr(lost_hosts, "is_refused", lambda address, port: self.now >= self.answers_at)
        thread = lambda target, args, daemon: SimpleNamespace(start=lambda: target(*args))
        monkeypatch.setattr(lost_hosts, "threading", SimpleNamespace(Thread=thread))

    def sleep(self, seconds):
        self.now += seconds

    def job(self, startup=0, queued=0, **about):
        (self.folder / "agent.json").write_text(json.dumps({"series": {"file": str(self.folder / "series.json")}}))
        os.utime(self.folder / "agent.json", (queued, queued))
        (self.folder / "proc.json").write_text(json.dumps({"started": self.now}))
        self.sleep(startup)
        config = {"job": about, "processes": [{"host": host} for host in HOSTS]}
        return lost_hosts.LostHosts(config, {"silence": SILENCE, "join_timeout": TIMEOUT}, self.folder, 0)

    def lose(self, reasons, is_stopping=False):
        handler = SimpleNamespace(attendance=SimpleNamespace(lost=lambda: reasons))
        self.job().update(SimpleNamespace(handler=handler, alive={1, 2, 3} - reasons.keys(), hosts={}, is_stopping=is_stopping))

    def wait(self, **values):
        """Return the seconds after which the next job gives b up; None if it waits as for any host."""
        job, began = self.job(**values), self.now
        job.begin_waiting(1)
        assert not job.why_absent(1)
        return self.now - began if job.why_absent(2) else None


@pytest.fixture
def study(tmp_path, monkeypatch):
    return Study(tmp_path, monkeypatch)


def test_a_host_that_answers_gets_the_time_of_a_slow_start_once(study):
    study.lose({2: RESET, 3: RESET})
    assert [study.wait(startup=100), study.wait(startup=100)] == [100 + SILENCE, 5]


@pytest.mark.parametrize(("outage", "seconds"), [(200, 200 + SILENCE), (10_000, TIMEOUT)])
def test_a_silent_host_is_awaited_by_one_job(study, outage, seconds):
    study.lose({2: RESET, 3: RESET})
    study.answers_at = study.now + outage
    assert [study.wait(), study.wait()] == [pytest.approx(seconds, abs=5), 5]


@pytest.mark.parametrize(("reasons", "is_stopping"), [({2: RESET}, False), ({2: RESET, 3: FAILED}, False), ({2: RESET, 3: RESET}, True)])
def test_a_host_with_a_sign_of_life_is_not_lost(study, reasons, is_stopping):
    study.lose(reasons, is_stopping)
    assert study.wait() is None


def test_a_loss_does_not_count_after_a_return_or_a_resume_or_with_recover(study):
    study.lose({2: RESET, 3: RESET})
    assert study.wait(queued=study.now + 1) is None and study.wait(recover={"attempts": 5}) is None
    study.lose({3: RESET})
    assert study.wait() is None


def test_a_host_is_not_given_up_once_one_of_its_processes_has_joined(study):
    study.lose({2: RESET, 3: RESET})
    (job := study.job()).begin_waiting(1)
    job.joined([2])
    assert not job.why_absent(3)
