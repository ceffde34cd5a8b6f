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


@pytest.mark.parametrize("version", VERSIONS[VERSIONS.index("0.5.0") :])
@pytest.mark.parametrize("part", range(PARTS))
def test_a_released_job_is_accepted_or_a_listed_correction(part, version, tmp_path):
    write_files(tmp_path)
    text = lzma.decompress((RELEASES / version / "covering.jsonl.xz").read_bytes()).decode()
    lines = text.replace("ROOT", json.dumps(str(tmp_path))[1:-1]).splitlines()
    assert len(lines) > 700
    for number in range(part, len(lines), PARTS):
        found = problems(load(json.loads(lines[number]), simulate=True), True)
        assert bool(found) == ((version, number) in CORRECTIONS), (number, lines[number], found)
