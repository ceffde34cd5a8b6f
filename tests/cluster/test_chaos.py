"""A short version of evals/hosts/chaos.py: the two families with client state, and the faults that are noticed soon."""


from evals.hosts import chaos


def test_a_study_survives_faults_without_a_command(network, tmp_path):
    faults = "kill worker", "fill", "damage"
    outcome = chaos.run(network, tmp_path, 1, ["scaffold", "server_update"], seeds=1, faults=faults, spares=1)
    assert not outcome.wrong, (outcome, [log.read_text() for log in tmp_path.glob("logs/*/*/*/watcher.log")])
    assert (len(outcome.faults), outcome.equal) == (len(faults), 2)
