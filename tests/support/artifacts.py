"""Write an artifact as its author does, and open it as a stranger does."""

import json
import zipfile
from pathlib import Path

from tests.support.jobs import manager


def says(*arguments, code=0):
    done = manager(*arguments)
    assert done.returncode == code, done.stdout + done.stderr
    return done


def written(job, path, *options):
    """Return what `collect --artifact --json` says."""
    return json.loads(says("collect", job, "--artifact", str(path), "--json", *options).stdout)


def contents(path):
    """Return the files of an archive by their names below its one folder."""
    with zipfile.ZipFile(path) as archive:
        return {name.partition("/")[2]: archive.read(name) for name in archive.namelist()}


def traces(path, markers):
    """Return the pairs of a marker and a file that has it in its name or content."""
    return sorted((marker, name) for name, data in contents(path).items() for marker in markers if marker.encode() in name.encode() + data)


def unpacked(path, folder, monkeypatch):
    """Unpack an archive, and continue in its folder with an empty state folder."""
    with zipfile.ZipFile(path) as archive:
        archive.extractall(folder)
    [project] = Path(folder).iterdir()
    monkeypatch.setenv("XDG_STATE_HOME", str(folder.with_name(f"{folder.name}-state")))
    monkeypatch.chdir(project)
    return project
