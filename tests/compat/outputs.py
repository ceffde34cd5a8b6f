"""Tables, figures and reports of stored and synthetic studies, as texts that `test_outputs.py` pins.

After an intended change, `python -m tests.compat.outputs` prints the differences and stores the new texts.
"""

import difflib
import io
import json
import lzma
import os
import re
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout, suppress
from pathlib import Path

import pytest
from matplotlib.figure import Figure

import kuiper
from kuiper.analysis.report.content import compose
from kuiper.analysis.report.write import write
from kuiper.analysis.tables import text
from kuiper.cli.app import run as run_command
from kuiper.errors import UsageError
from tests.compat import stored
from tests.support.noisy_studies import synthetic_study

PINS = Path(__file__).with_name("outputs.json.xz")
RELEASE = "0.9.0"
STORED = {
    "study": [],
    "reused": ["report --table --at last:2", "plot --y loss --band std"],
    "race": ["report --table --target 40"],
    "local_update train_step": [],
    "published": ["plot --x bytes --width column"],
    "case_tuned": ["report --table --rows algorithm.proximal_mu", "plot --x algorithm.proximal_mu"],
    "defence": ["plot --x num_byzantine --worst-over attack", "report --table --columns attack --worst-over attack"],
    "parent fork": ["plot --best-so-far --target 40"],
    "federated personalised": [],
    "case_equal_steps case_unequal_steps": [],
    "gossip peer_update": ["plot --x step"],
    "case_tuned federated": [],
}
"""Jobs of the stored release, and the commands that run on them in addition to `COMMANDS`."""
COMMANDS = [
    "report --table -o out.tex", "report --table -o out.csv", "report --setup -o out.tex", "report --setup -o out.csv",
    "report -o out.html", "plot", "plot --json",
]

RULES, ATTACKS, SEEDS = ["average", "median", "krum"], ["alie", "ipm"], ["1", "2", "3"]
RATES, BASELINE = ["0.01", "0.1", "1"], {"aggregator": "average"}
SYNTHETIC = {
    "attacks": (
        {"axes": {"aggregator": RULES, "attack": ATTACKS, "seed": SEEDS}},
        [{"std": True}, {"worst_over": "attack"}, {"columns": "attack", "worst_over": "attack", "at": "last:2"},
         {"rows": "aggregator", "columns": ""}, {"worst_over": "seed"}, {"value": "nothing"}],
    ),
    "lost_seeds": (
        {"axes": {"aggregator": RULES, "attack": ATTACKS, "seed": SEEDS}, "fates": {1: "diverged", 5: "failed", 8: "missing"}},
        [{"worst_over": "attack"}, {"target": 50}, {"value": "loss"}, {"baseline": BASELINE, "target": 40}],
    ),
    "stop_at": (
        {"axes": {"aggregator": RULES, "seed": SEEDS}, "stop_at": 60},
        [{"baseline": BASELINE}, {"baseline": BASELINE, "value": "time_to_target"}, {"target": 80}, {"at": "time:100"}],
    ),
    "budgets": (
        {"axes": {"aggregator": RULES, "seed": SEEDS[:2]}},
        [{"at": "time:200"}, {"at": "bytes:90kB"}, {"at": "best"}, {"at": "best_validation"}, {"value": "clock", "baseline": BASELINE},
         {"baseline": BASELINE, "at": "time:200"}, {"value": "top_1", "target": 50}],
    ),
    "tuned": (
        {"axes": {"aggregator": RULES, "optimizer.lr": RATES, "seed": SEEDS[:2]}, "tune": {"over": "optimizer.lr"}},
        [{"columns": "optimizer.lr"}, {"baseline": BASELINE}],
    ),
    "tuned_under_attack": (
        {"axes": {"aggregator": RULES[:2], "attack": ATTACKS, "optimizer.lr": RATES[:2], "seed": SEEDS[:2]},
         "tune": {"over": "optimizer.lr", "worst_over": "attack"}, "fates": {2: "diverged"}},
        [{"worst_over": "attack"}],
    ),
    "tuned_by_time": (
        {"axes": {"aggregator": RULES[:2], "optimizer.lr": RATES, "seed": SEEDS}, "stop_at": 60,
         "tune": {"over": "optimizer.lr", "by": "time_to_target"}},
        [{"baseline": BASELINE}, {"value": "bytes_to_target"}],
    ),
    "tuned_on_test": (
        {"axes": {"aggregator": RULES[:2], "optimizer.lr": RATES[:2], "seed": SEEDS[:1]},
         "tune": {"over": "optimizer.lr", "by": "top_1"}, "fates": {2: "failed", 3: "failed"}},
        [{"target": 50}],
    ),
}
"""The arguments of `synthetic_study`, and those of the tables in addition to the default one."""


def describe(figure: Figure) -> str:
    """Return the texts of a figure and the points of its lines."""
    lines = [each.get_text() for each in [*figure.texts, *(one for legend in figure.legends for one in legend.get_texts())]]
    for axes in figure.axes:
        lines += [axes.get_title("left"), axes.get_xlabel(), axes.get_ylabel(), *(each.get_text() for each in axes.texts)]
        drawn = [line for line in axes.lines if line.get_transform() is axes.transData]
        lines += [" ".join(f"{x:.4g},{y:.4g}" for x, y in line.get_xydata()) for line in drawn]
    return "".join(f"figure: {' '.join(line.split())}\n" for line in lines if line)


@contextmanager
def captured() -> Iterator[io.StringIO]:
    """Collect what is printed, and describe figures in place of rendering them, which depends on Matplotlib's version."""
    output = io.StringIO()

    def savefig(figure: Figure, file, **options) -> None:
        output.write(describe(figure))
        file.write(b"<svg></svg>")

    with pytest.MonkeyPatch.context() as patch, redirect_stdout(output), redirect_stderr(output):
        patch.setattr(Figure, "savefig", savefig)
        yield output


def command_output(line: str, jobs: str) -> str:
    """Run a command in the current folder, and return what it printed, drew and wrote."""
    name, *options = line.split()
    with captured() as output, pytest.MonkeyPatch.context() as patch, suppress(SystemExit):
        patch.setattr(sys, "argv", ["kuiper", name, *jobs.split(), *options])
        patch.setenv("COLUMNS", "200")
        run_command()
    return output.getvalue() + _take_files(Path.cwd())


def _take_files(folder: Path) -> str:
    files = sorted(folder.glob("out.*"))
    content = "".join(file.read_text() for file in files)
    for file in files:
        file.unlink()
    return re.sub(r"(?s)<style>.*?</style>|<details>.*?</details>", "", content)


def stored_outputs(jobs: str, home: Path) -> dict[str, str]:
    """Return the outputs for jobs of the stored release, which is unpacked in the current folder `home`."""
    return {line: normalized(command_output(line, jobs), home) for line in [*COMMANDS, *STORED[jobs]]}


def synthetic_outputs(name: str, folder: Path) -> dict[str, str]:
    arguments, tables = SYNTHETIC[name]
    runs, found = synthetic_study(folder, **arguments), {}
    for options in [{}, *tables]:
        try:
            made = kuiper.table(runs, **options)
            found[f"table {options}"] = "".join(text(made, form) for form in ("md", "latex", "csv"))
        except UsageError as error:
            found[f"table {options}"] = f"{error.message}: {error.remedy}"
    with captured() as output:
        print(describe(kuiper.plot(runs, target=50)))
    found["plot"] = output.getvalue()
    for form, ending, baseline in (("md", "md", None), ("latex", "tex", BASELINE)):
        with captured() as output:
            write(compose(runs, name, baseline=baseline), folder / f"out.{ending}", form)
        found[f"report {form}"] = output.getvalue() + _take_files(folder)
    return {key: normalized(each, folder) for key, each in found.items()}


def normalized(output: str, folder: Path) -> str:
    """Remove paths, run ids and the last digits of floats."""
    output = re.sub(r"\d{8}(?=-\d{6}-[0-9a-f]{4})", "DATE", output.replace(str(folder), "FOLDER"))
    return re.sub(r"\d+\.\d{9,}(e-\d+)?", lambda found: f"{float(found[0]):.7g}", output)


def pinned() -> dict[str, dict[str, str]]:
    return json.loads(lzma.decompress(PINS.read_bytes()))


def differences(old: dict[str, str], new: dict[str, str]) -> str:
    """Return a unified diff of the outputs for one study; "" if they are equal."""
    return "\n".join(
        line for key in {**old, **new}
        for line in difflib.unified_diff(old.get(key, "").splitlines(), new.get(key, "").splitlines(), key, "now", n=0, lineterm="")
    )


def main() -> None:
    old = pinned() if PINS.exists() else {}
    with tempfile.TemporaryDirectory() as temporary:
        home = Path(temporary).resolve()
        stored.unpack(RELEASE, home)
        os.chdir(home)
        os.environ.update(HOME=str(home), XDG_STATE_HOME=str(home / "state"))
        new = {jobs: stored_outputs(jobs, home) for jobs in STORED}
        new |= {name: synthetic_outputs(name, home / name) for name in SYNTHETIC}
    for name, outputs in new.items():
        if changed := differences(old.get(name, {}), outputs):
            print(f"=== {name}\n{changed}")
    PINS.write_bytes(lzma.compress(json.dumps(new).encode(), preset=9 | lzma.PRESET_EXTREME))


if __name__ == "__main__":
    main()
