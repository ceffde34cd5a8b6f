"""Today's code reads the description that a release left on a host for other machines."""

import pytest

from kuiper.agent.look import described_runs
from kuiper.cluster.runs import ledger
from kuiper.cluster.runs.description import parse
from tests.compat.stored import FORMER_HOST, VERSIONS


@pytest.mark.parametrize("version", VERSIONS[VERSIONS.index("0.8.0") :])
def test_a_description_names_its_run_and_hosts(home):
    [(folder, entry)] = described_runs(str(home / "former_host")).items()
    run, [job] = parse("moved", folder, entry), ledger.find("moved")
    assert (run.job_name, run.run_id, run.fields["created"]) == ("moved", job.run_id, job.created)
    assert run.processes == {"ps": FORMER_HOST, "worker_1": FORMER_HOST}
