"""`check` still accepts the covering jobs of each release, whatever today's generator makes of their choices."""

import json
import lzma

import pytest

from kuiper.config.compose import problems
from kuiper.config.load import load
from tests.combinations.files import write_files
from tests.compat.stored import RELEASES, VERSIONS

JOBS_PER_ROW = 100
CORRECTIONS = {}
"""The jobs that gave a wrong result and are refused now: {(version, line from 0): the entry of CHANGELOG.md}."""


def released_jobs():
    """Return the jobs of each release as (line number, spec). A job of several releases belongs to the newest."""
    jobs, seen = {}, set()
    for version in reversed(VERSIONS[VERSIONS.index("0.5.0") :]):
        lines = lzma.decompress((RELEASES / version / "covering.jsonl.xz").read_bytes()).decode().splitlines()
        assert len(lines) > 700
        jobs[version] = [(number, line) for number, line in enumerate(lines) if line not in seen]
        seen.update(lines)
    return jobs


JOBS = released_jobs()


@pytest.mark.parametrize(("version", "first"), [(version, first) for version in JOBS for first in range(0, len(JOBS[version]), JOBS_PER_ROW)])
def test_a_released_job_is_accepted_or_a_listed_correction(version, first, tmp_path):
    write_files(tmp_path)
    for number, line in JOBS[version][first : first + JOBS_PER_ROW]:
        spec = json.loads(line.replace("ROOT", json.dumps(str(tmp_path))[1:-1]))
        found = problems(load(spec, simulate=True), True)
        assert bool(found) == ((version, number) in CORRECTIONS), (number, line, found)
