"""Modules that `allow` names and that lie on PYTHONPATH travel with a job, with what they import and read."""

from pathlib import Path

import pytest

from kuiper.cluster.prepare import own_modules
from kuiper.cluster.prepare.code import pack
from kuiper.cluster.prepare.own_modules import path_module_files
from kuiper.config import modules
from kuiper.errors import SpecError
from kuiper.kinds import project

LIBRARY = {
    "mine.py": "import numpy, json\nimport helper\nTABLE = __file__, 'table.json'\n\ndef mine(rows, f): return rows[0]\n",
    "helper.py": "def late():\n    from tools.deep import x\n", "table.json": "[1]", "notes.txt": "", "unused.py": "",
    "tools/__init__.py": "", "tools/deep.py": "import kuiper.errors, missing_here", "tools/words.txt": "a",
    "tools/.hidden": "", "bare/one.py": "", "bare/data.bin": "",
    "env/lib/python3/site-packages/installed.py": "",
}  # fmt: skip
BESIDE = {"beside.py": "import bare.one\nimport installed\n", "script.py": "import unused\n"}


def fill(folder: Path, files: dict[str, str]) -> Path:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return folder


@pytest.fixture
def library(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """On PYTHONPATH, with a virtual environment below it whose packages count as installed."""
    library = fill(tmp_path / "library", LIBRARY)
    monkeypatch.setenv("PYTHONPATH", f"/nowhere:{library}:")
    monkeypatch.syspath_prepend(str(library / "env/lib/python3/site-packages"))
    monkeypatch.syspath_prepend(str(library))
    return library


@pytest.mark.parametrize(("allow", "elsewhere"), [
    (["mine."], {"mine.py", "helper.py", "table.json", "tools/__init__.py", "tools/deep.py", "tools/words.txt"}),
    (["beside."], {"bare/one.py"}),
    (["tools.deep."], {"tools/__init__.py", "tools/deep.py", "tools/words.txt"}),
    (["numpy.", "json.", "installed.", "no_such."], set()),
])
def test_they_lie_beside_the_package(allow: list[str], elsewhere: set[str], library: Path, tmp_path: Path) -> None:
    folder = fill(tmp_path / "spec", BESIDE)
    assert path_module_files(folder, allow).keys() == elsewhere
    assert modules.is_own(library / "tools" / "deep.py", folder)
    assert not modules.is_own(library / "env/lib/python3/site-packages/installed.py", folder)


def test_an_edit_there_changes_the_digest(library: Path, tmp_path: Path) -> None:
    before = pack(path_module_files(tmp_path / "spec", ["mine."])) if (tmp_path / "spec").mkdir() is None else None
    assert before is not None
    (library / "unused.py").write_text("x = 1")
    assert pack(path_module_files(tmp_path / "spec", ["mine."])).digest == before.digest
    (library / "tools" / "deep.py").write_text("x = 1")
    assert pack(path_module_files(tmp_path / "spec", ["mine."])).digest != before.digest


def test_too_much_for_code_is_named(library: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(project, "MAX_BYTES", 1 << 20)
    with open(library / "tools" / "table.npz", "wb") as file:
        file.truncate(3 << 20)
    (tmp_path / "spec").mkdir()
    with pytest.raises(SpecError, match=r"not beside the spec has 3 MiB.*tools/table\.npz"):
        pack(path_module_files(tmp_path / "spec", ["mine."]))


@pytest.mark.parametrize(("source", "names"), [
    ("import os, a.b as c,d", {"a", "d"}),
    ("import os, \\\n    a", {"a"}),
    ("try: import a\nexcept ImportError: pass", {"a"}),
    ("import os; from a.b import (c,\n d)", {"a"}),
    ("\ufefffrom a import*", {"a"}),
    ("# from here\ndef f():\r\n\timport a  # b, c", {"a"}),
    ("from . import a\nfrom .b import c", set()),
    ('"""\nimport a\n"""', set()),
])
def test_every_way_to_write_an_import_is_found(source: str, names: set[str], tmp_path: Path) -> None:
    fill(tmp_path, {"first.py": "import os", "second.py": source})
    assert own_modules.imported_packages([tmp_path / "first.py", tmp_path / "second.py"]) == {"os", *names}


def test_modules_without_a_further_import_are_not_parsed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fill(tmp_path, {f"{number}.py": f"import os\nfrom torch.nn import Layer{number}\nfrom . import other" for number in range(50)})
    parsed = []
    monkeypatch.setattr(own_modules, "parsed", lambda file: parsed.append(file) or modules.parsed(file))
    assert own_modules.imported_packages(tmp_path.glob("*.py")) == {"os", "torch"} and len(parsed) == 1
