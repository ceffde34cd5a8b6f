"""The artifact that a release wrote gives the released numbers, and today's code replays it."""

import zipfile

import pytest

import kuiper
from kuiper.api.in_process.replay import jobs_of, replay
from tests.compat.stored import RELEASES, VERSIONS, expected


@pytest.mark.parametrize("version", VERSIONS[VERSIONS.index("0.7.0") :])
def test_an_artifact_opens_and_replays(version, tmp_path, monkeypatch):
    with zipfile.ZipFile(RELEASES / version / "artifact.zip") as archive:
        archive.extractall(tmp_path)
    [manifest] = tmp_path.rglob("kuiper-artifact.json")
    monkeypatch.chdir(manifest.parent)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    runs = kuiper.load("published")
    assert [list(run.loss) for run in runs] == [expected(version)["evaluations"][f"published/seed={seed}"]["loss"] for seed in (1, 2)]
    for job in jobs_of("published"):
        result = replay(job, 0, ["plain", "own_rounds"])
        assert not result.edited and (result.difference or result.equal == [0, 2, 4, 6, 8])
        differing = {name for name, each in result.largest.items() if not each["difference"] < 1e-5}  # Another processor may round differently.
        is_corrected = version == "0.7.0"  # Its clock charged `two_passes` for one pass.
        assert differing == ({"clock"} if is_corrected else set())
        assert not is_corrected or any("0.11.0 corrected" in caveat for caveat in result.caveats)
