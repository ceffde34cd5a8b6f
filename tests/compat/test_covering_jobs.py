"""`check` still accepts the covering jobs of each release, whatever today's generator makes of their choices."""

import json
import lzma

import pytest

from kuiper.config.compose import problems
from kuiper.config.load import load
from tests.combinations.files import write_files
from tests.compat.stored import RELEASES, VERSIONS

PARTS = 10
CORRECTIONS = {}
"""The jobs that gave a wrong result and are refused now: {(version, line from 0): the entry of CHANGELOG.md}."""


def released_jobs():
    """Return the spec of each distinct job, with the first release that has it and its line there."""
    jobs = {}
    for version in VERSIONS[VERSIONS.index("0.5.0") :]:
        lines = lzma.decompress((RELEASES / version / "covering.jsonl.xz").read_bytes()).decode().splitlines()
        assert len(lines) > 700
        jobs = {line: (version, number) for number, line in enumerate(lines)} | jobs
    return jobs


@pytest.mark.parametrize("part", range(PARTS))
def test_a_released_job_is_accepted_or_a_listed_correction(part, tmp_path):
    write_files(tmp_path)
    for line, origin in list(released_jobs().items())[part::PARTS]:
        spec = json.loads(line.replace("ROOT", json.dumps(str(tmp_path))[1:-1]))
        found = problems(load(spec, simulate=True), True)
        assert bool(found) == (origin in CORRECTIONS), (origin, line, found)
