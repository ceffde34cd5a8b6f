"""`check` warns of settings for which an algorithm has no guarantee."""

import pytest

from tests.support.jobs import manager, write_spec

BYZSGD = {"algorithm": {"byzsgd": {"model_rule": "median"}}, "aggregator": "median", "num_workers": 6, "num_servers": 4, "steps": 2}
ELASTIC = {"num_workers": 4, "steps": 2}


@pytest.mark.parametrize(("conf", "warned"), [
    (BYZSGD | {"f": 1}, []),
    (BYZSGD | {"f": 2, "quorum": 5}, ["2 of 6 workers"]),
    (BYZSGD | {"f_servers": 1}, ["1 of 4 servers"]),
    (BYZSGD | {"f_servers": 1, "num_servers": 5}, []),
    (ELASTIC | {"algorithm": {"elastic_gossip": {"alpha": 0.5}}}, []),
    ({"algorithm": {"qfedavg": {"q": 2}}, "num_workers": 20, "rounds": 2}, []),
])
def test_check_gives_the_warning_without_a_run(conf, warned, tmp_path):
    done = manager("check", str(write_spec(tmp_path, "job", conf | {"dataset": "digits", "model": "softmax"}, 0, mode="simulate")))
    found = [line for line in (done.stdout + done.stderr).splitlines() if line.startswith("warning")]
    assert done.returncode == 0 and len(found) == len(warned), done.stderr
    assert all(part in line for part, line in zip(warned, found, strict=True))
