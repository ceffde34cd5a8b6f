"""`check` still accepts the covering jobs of the last release, unless the changelog has their upgrade step."""

import json
import lzma

import pytest

from kuiper.config.compose import problems
from kuiper.config.load import load
from tests.combinations.files import write_files
from tests.compat.stored import RELEASES, VERSIONS

JOBS_PER_ROW = 100
JOBS = lzma.decompress((RELEASES / VERSIONS[-1] / "covering.jsonl.xz").read_bytes()).decode().splitlines()
ASKED: tuple[str, ...] = ("job_conf.f",)
"""The keys for which `check` now asks, where a job gave a wrong result."""


@pytest.mark.parametrize("first", range(0, len(JOBS), JOBS_PER_ROW))
def test_a_released_job_is_accepted_or_has_an_upgrade_step(first, tmp_path):
    write_files(tmp_path)
    for line in JOBS[first : first + JOBS_PER_ROW]:
        spec = json.loads(line.replace("ROOT", json.dumps(str(tmp_path))[1:-1]))
        found = problems(load(spec, simulate=True), True)
        assert not [problem for problem in found if problem.key not in ASKED], line
