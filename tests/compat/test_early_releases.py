"""A run from before 0.11.0 keeps its numbers, names its release wherever it is read, and is never reused."""

import statistics

import pytest

import kuiper
from kuiper.cluster.prepare.compose import composed, spec_hash
from kuiper.cluster.runs import ledger
from kuiper.cluster.study.finding import Need
from kuiper.cluster.study.reuse import search
from kuiper.config.load import load
from kuiper.results.caveats import CaveatWarning, caveats_in
from kuiper.results.corrections import POSSIBLY_WRONG
from tests.compat.stored import VERSIONS, expected

EARLY = VERSIONS[: VERSIONS.index("0.11.0")]


@pytest.mark.quick(rows=1)
@pytest.mark.filterwarnings("ignore::kuiper.results.caveats.CaveatWarning")
@pytest.mark.parametrize("version", EARLY)
def test_every_run_is_marked_and_a_table_keeps_its_numbers(version, home):
    for config in home.glob("logs/*/*/config.yaml"):
        assert "it began under kuiper 0." in caveats_in(config.parent)[POSSIBLY_WRONG]
    scores = [each["top_1: "][-1] for name, each in expected(version)["evaluations"].items() if name.startswith(("study/", "study-"))]
    [entry] = kuiper.table(kuiper.load("study")).cells.values()
    assert entry.mean == pytest.approx(statistics.mean(scores))


@pytest.mark.parametrize("version", ["0.4.0", "0.10.0"])
def test_every_reader_names_the_release(version, home, command):
    reason = f"kuiper {version}"
    with pytest.warns(CaveatWarning, match=reason):
        runs = kuiper.load("finished")
    with pytest.warns(CaveatWarning, match=reason):
        runs.model()
    for line in ("status finished", "show finished", "plot finished -o a.svg", "report finished --format csv -o a.csv"):
        assert reason in str(command(line)), line


@pytest.mark.parametrize("version, need", [("0.10.0", Need.AGAIN), ("0.11.0", Need.DONE)])
def test_it_is_not_reused_even_if_its_code_is_accepted(version, need, home):
    ledger.register(home / "logs")
    [job], wanted = ledger.find("finished"), composed(load(home / "specs/finished.yml"), simulate=True)
    job.spec_hash = spec_hash(*wanted[0])  # The stored one is that of another home folder.
    job.save()
    [found] = search(wanted, accept_code=True)
    assert found.need is need and (need is Need.DONE or version in found.because)


@pytest.mark.parametrize("version", ["0.4.0"])
def test_the_release_is_known_before_the_records_are_fetched(home):
    [run_dir] = (home / "logs/finished").iterdir()
    (run_dir / "environment.json").unlink()
    assert "kuiper 0.4.0" in caveats_in(run_dir)[POSSIBLY_WRONG]
