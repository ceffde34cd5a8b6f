"""Searching a huge number of objects takes many seconds, so a pool does not repeat that search."""

from kuiper.boundary import watch
from kuiper.runtime.cores import Cores
from tests.support.jobs import events
from tests.support.simulating import simulate


def test_a_longer_job_searches_no_more_often_and_has_the_result_of_one_process(tmp_path, monkeypatch):
    searches, search = [], watch.Watch.__init__

    def counted(self, *arguments, **keywords):
        searches.append(self)
        search(self, *arguments, **keywords)

    monkeypatch.setattr(watch, "_MOST_OBJECTS", 5)
    monkeypatch.setattr(watch.Watch, "__init__", counted)
    conf = {"algorithm": {"fedavg": {"clients_per_round": 4, "local_steps": 1}}, "num_workers": 4, "dataset": "iris", "model": "softmax", "steps": None}
    counts = []
    for rounds in (1, 8):
        searches.clear()
        pooled = simulate(tmp_path / str(rounds), conf | {"rounds": rounds, "pool": 2}, pool=Cores(1))
        counts.append(len(searches))
    assert counts[0] == counts[1] and searches[-1].is_too_large
    alone = simulate(tmp_path / "alone", conf | {"rounds": 8, "pool": None})
    assert events(pooled, "evaluation")[-1]["digest"] == events(alone, "evaluation")[-1]["digest"]
