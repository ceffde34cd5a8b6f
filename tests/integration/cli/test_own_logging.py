"""A user's logging setup does not repeat kuiper's messages."""

import pytest

from tests.support.jobs import manager

SPEC = """
job_name: j
mode: simulate
allow: [mine]
job_conf: {algorithm: parameter_server, num_workers: 2, dataset: iris, model: {_target_: mine.model}, steps: 2}
"""
MINE = """
import logging, torch
logging.basicConfig(level=logging.INFO)

def model():
    logging.getLogger("kuiper.example").warning("from kuiper")
    logging.info("from the user")
    return torch.nn.Linear(4, 3)
"""


@pytest.mark.parametrize("command", ["run", "submit --follow"])
def test_basic_config_prints_only_the_users_messages(command, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "conf.yml").write_text(SPEC)
    (tmp_path / "mine.py").write_text(MINE)
    done = manager(*command.split(), str(tmp_path / "conf.yml"))
    [log] = tmp_path.glob("logs/j/*/ps/log")
    text = done.stderr + log.read_text()
    assert done.returncode == 0 and "from kuiper" in done.stderr
    assert "INFO:root:from the user" in text and "WARNING:kuiper" not in text
