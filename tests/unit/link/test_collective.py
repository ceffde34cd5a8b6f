"""The collective link without a group: its calls never wait for ever, and processes may not share a GPU."""

import threading

import pytest

from kuiper.config.compose import problems
from kuiper.config.load import load
from kuiper.errors import JobFailed, QuorumLost
from kuiper.link.transport.calls import Calls


@pytest.fixture
def calls() -> Calls:
    one = Calls()
    one.start()
    return one


def test_calls_run_in_order(calls: Calls) -> None:
    seen: list[int] = []
    futures = [calls.submit(lambda place=place: seen.append(place)) for place in range(100)]
    assert futures[-1].result(60) is None and seen == list(range(100))


def test_a_loss_ends_calls_that_would_never_return(calls: Calls) -> None:
    stuck, entered = threading.Event(), threading.Event()

    def collective() -> None:
        entered.set()
        stuck.wait()

    inside, behind = calls.submit(collective), calls.submit(lambda: None)
    assert entered.wait(60) and not inside.cancel()
    calls.fail(QuorumLost("rank 2 is gone"))
    calls.fail(QuorumLost("rank 3 is gone"))
    for future in (inside, behind, calls.submit(lambda: None)):
        with pytest.raises(QuorumLost, match="rank 2"):
            future.result(0)
    stuck.set()
    calls.join(60)
    assert not calls.is_alive()


def test_a_failed_collective_waits_for_who_is_gone(calls: Calls, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kuiper.link.transport.calls._REASON_SECONDS", 3600)
    failed = calls.submit(lambda: [].pop())
    threading.Timer(0.05, calls.fail, (QuorumLost("rank 1 is gone"),)).start()
    with pytest.raises(QuorumLost, match="rank 1"):
        failed.result(60)


def test_a_collective_that_fails_by_itself(calls: Calls, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kuiper.link.transport.calls._REASON_SECONDS", 0)
    with pytest.raises(JobFailed, match="pop from empty list"):
        calls.submit(lambda: [].pop()).result(60)


def test_a_shared_gpu_is_refused_with_the_reason() -> None:
    conf = {"algorithm": "parameter_server", "num_workers": 2, "dataset": "digits", "model": "softmax", "steps": 2}
    spec = {"job_name": "nccl", "ps_ip": "a", "job_conf": {**conf, "transport": "collective"}}
    assert not problems(load({**spec, "worker_ips": ["b:[1,1]"]}))
    [problem] = problems(load({**spec, "worker_ips": ["b:[0,2]"]}))
    assert "2 processes share GPU 1 of b: NCCL needs" in problem.message and "transport: mesh" in problem.remedy
