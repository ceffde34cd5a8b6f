"""A stored search with `tune_on`, merged cells and skipped cells gives the table of its release."""

import csv
import zipfile

import pytest

from tests.compat.stored import RELEASES, VERSIONS, expected


@pytest.mark.parametrize("source", ["home", "artifact"])
@pytest.mark.parametrize("version", VERSIONS[VERSIONS.index("0.8.0") :])
def test_the_table_is_the_released_one(version, source, home, command, monkeypatch):
    if source == "artifact":
        with zipfile.ZipFile(RELEASES / version / "artifact.zip") as archive:
            archive.extractall(home / "unzipped")
        (home / "logs").rename(home / "hidden")
        [manifest] = (home / "unzipped").rglob("kuiper-artifact.json")
        monkeypatch.chdir(manifest.parent)
    command("report defence --format csv -o table.csv")
    with open("table.csv") as file:
        rows, released = list(csv.DictReader(file)), expected(version)["defence"]
    if VERSIONS.index(version) < VERSIONS.index("0.11.0"):  # Such runs keep their numbers, and gain a caveat.
        released = [row | {"caveats": "possibly wrong scores"} if row["mean"] else row for row in released]
    assert [{column: row[column] for column in released[0]} for row in rows] == released
