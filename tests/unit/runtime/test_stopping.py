"""A stop reaches a main thread that is blocked."""

import signal
import threading

import pytest

from kuiper.runtime.checkpoint_policy import CheckpointPolicy
from kuiper.runtime.checkpoint_timer import CheckpointTimer
from kuiper.runtime.pulse import Pulse
from kuiper.runtime.stopping import Stopping


@pytest.mark.parametrize("missed", [0, 2])
def test_a_stop_ends_the_process_although_signals_fail_to_wake_it(missed, tmp_path, monkeypatch):
    timer = CheckpointTimer(CheckpointPolicy(30, 30), tmp_path, Pulse(None), is_optional=True)
    stopping = Stopping(timer, "round", save_model=lambda: None)
    sent, send = [], signal.pthread_kill

    def send_unreliably(*arguments):
        sent.append(arguments)
        if len(sent) > missed:
            send(*arguments)

    def handle(*_):
        if not stopping.begin():
            signal.signal(signal.SIGTERM, lambda *_: None)
            raise SystemExit

    monkeypatch.setattr(signal, "pthread_kill", send_unreliably)
    timer.start(0, model_bytes=0)
    threads, handler = set(threading.enumerate()), signal.signal(signal.SIGTERM, handle)
    try:
        with pytest.raises(SystemExit):
            signal.raise_signal(signal.SIGTERM)
            threading.Event().wait(60)
        while started := set(threading.enumerate()) - threads:  # No thread is left that could send another signal.
            if (thread := started.pop()).is_alive():
                thread.join()
    finally:
        stopping.close()
        signal.signal(signal.SIGTERM, handler)
    assert len(sent) > missed
