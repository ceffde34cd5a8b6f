"""Between unedited releases only corrections rerun a job. An edit of kuiper still does."""

import json
import os
import re
import subprocess
import sys

import pytest

import kuiper
from kuiper.cluster.prepare.code import pack
from kuiper.cluster.prepare.releases import RELEASES, package_digest
from tests.support.copies import copy_repository
from tests.support.jobs import ROOT, write_spec

CONF = {"algorithm": "parameter_server", "aggregator": "median", "num_workers": 3, "dataset": "iris", "model": "softmax", "steps": 2}
PIN = """
from kuiper.cluster.prepare import code, releases
with open(releases.__file__, "a") as file:
    print(f"RELEASES[{len(releases.RELEASES)}] = {releases.package_digest(code.pack().record['files'])!r}", file=file)
"""
CORRECTION = """
TABLE += (Correction("99.0.0", "the median", "the median was wrong", lambda run: Affected.YES, is_marked=False),)
"""


def test_this_version_has_a_digest():
    assert kuiper.__version__ in RELEASES, f"add {package_digest(pack().record['files'])} to RELEASES"


@pytest.mark.full_run
def test_the_digest_of_a_release_is_that_of_its_final_code():
    if re.findall(r"(?m)^## (.*)", (ROOT / "CHANGELOG.md").read_text())[0] != kuiper.__version__:
        pytest.skip("the changelog has unreleased changes")
    assert RELEASES[kuiper.__version__] == package_digest(pack().record["files"])


def test_a_new_release_reruns_only_what_it_corrects(tmp_path):
    clone = tmp_path / "clone"
    copy_repository(clone, "kuiper")
    spec = write_spec(tmp_path, "job", CONF, 0, mode="simulate", study={"grid": {"seed": [1]}})

    def python(*words):
        env = {**os.environ, "PYTHONPATH": str(clone), "PYTHONSAFEPATH": "1"}
        return subprocess.run([sys.executable, *map(str, words)], env=env, stdout=subprocess.PIPE, text=True, check=True).stdout

    def append(name, text):
        with open(clone / "kuiper" / name, "a") as file:
            file.write(text)

    def planned():
        return " ".join(python("-m", "kuiper.cli", "plan", spec).split())

    python("-c", PIN)
    [first] = json.loads(python("-m", "kuiper.cli", "submit", spec, "--follow", "--json"))
    append("__init__.py", "__version__ = '98.0.0'\n")
    assert "again" not in planned()
    append("aggregation/median.py", "EDITED = True\n")
    assert "again kuiper/aggregation/median.py" in planned()
    python("-c", PIN)
    assert [job["run_id"] for job in json.loads(python("-m", "kuiper.cli", "submit", spec, "--json"))] == [first["run_id"]]
    append("results/corrections/__init__.py", CORRECTION)
    python("-c", PIN)
    assert "the median was wrong" in planned()
