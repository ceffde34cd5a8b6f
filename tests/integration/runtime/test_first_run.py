"""Kernels and bytecode are compiled when they are first needed, and only once."""

import os
import shutil
import subprocess
import sys

from tests.support.jobs import ROOT

PROGRAM = """
import cache
from included import FACTOR

@cache.njit()
def scaled(x):
    return FACTOR * x

def adder(n):
    return cache.cfunc(lambda x: x + n, "int64(int64)")

print(scaled(3), scaled(0.25), adder(1).ctypes(10), adder(2).ctypes(10), "compiled", len(scaled.stats.cache_misses))
"""


def test_copies_share_kernels_unless_an_included_file_differs(tmp_path):
    def start(name, factor=2, cache=tmp_path / "cache"):
        (folder := tmp_path / name).mkdir()
        shutil.copy(ROOT / "kuiper/aggregation/kernels/cache.py", folder)
        (folder / "main.py").write_text(PROGRAM)
        (folder / "included.py").write_text(f"FACTOR = {factor}")
        env = {**os.environ, "NUMBA_CACHE_DIR": str(cache)}
        return subprocess.Popen([sys.executable, folder / "main.py"], env=env, stdout=subprocess.PIPE, text=True)

    def result(process):
        values, count = process.communicate()[0].split(" compiled ")
        return values, int(count)

    values, counts = zip(*map(result, [start("first"), start("concurrent")]), strict=True)
    assert set(values) == {"6 0.5 11 12"} and sum(counts) == 2
    os.truncate(next(tmp_path.rglob("*scaled*.nbc")), 100)
    assert result(start("damaged")) == ("6 0.5 11 12", 1)
    assert result(start("edited", factor=3)) == ("9 0.75 11 12", 2)
    assert result(start("unwritable", cache=os.devnull)) == ("6 0.5 11 12", 2)
    assert len(list(tmp_path.glob("unwritable/**/*.nbc"))) == 4


def test_a_job_compiles_only_its_own_kernels_and_keeps_its_bytecode(tmp_path):
    shutil.copytree(ROOT / "kuiper", tmp_path / "kuiper", ignore=shutil.ignore_patterns("__pycache__"))
    env = {**os.environ, "PYTHONDONTWRITEBYTECODE": "1", "NUMBA_CACHE_DIR": str(tmp_path), "XDG_STATE_HOME": str(tmp_path)}
    job = [ROOT / "configs/quickstart.yml", "-o", "aggregator=average", "-o", f"log_path={tmp_path / 'logs'}"]
    command = [sys.executable, "-m", "kuiper.cli", "submit", *job, "--simulate", "--smoke", "--follow"]
    subprocess.run(command, cwd=tmp_path, env=env, check=True)
    assert {path.name.partition("-")[0] for path in tmp_path.rglob("*.nbc")} == {"compiled.combine", "compiled.moments"}
    assert [path.relative_to(tmp_path).parts[0] for path in tmp_path.rglob("runtime/__pycache__/process.*")] == ["logs"]
