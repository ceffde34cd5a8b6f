"""The files and the generated jobs, made once per test process and only if a test needs them."""

import gc

import pytest

from tests.combinations.covering import Covering, stored
from tests.combinations.files import write_files


@pytest.fixture(scope="session")
def root(tmp_path_factory):
    write_files(folder := tmp_path_factory.mktemp("combinations"))
    return folder


@pytest.fixture(scope="session")
def covering(root):
    return Covering(root, known=stored())


@pytest.fixture(autouse=True)
def many_jobs_in_one_process(root, monkeypatch):
    monkeypatch.setenv("KUIPER_CACHE", str(root / "cache"))
    monkeypatch.setattr(gc, "freeze", lambda: None)  # or no job's objects would ever be freed
