"""The README of an artifact."""

import re
import shlex
from collections.abc import Sequence

from kuiper.artifact.records import RunRecords
from kuiper.artifact.sources import Sources
from kuiper.artifact.specs import Specs
from kuiper.cluster.files import read_json
from kuiper.cluster.paths import ARTIFACT
from kuiper.config.artifact_manifest import REMOTE_CODE, SCRIPT, allow_options
from kuiper.config.public_data import NAMES as PUBLIC_DATASETS
from kuiper.identity.configuration import forked_at
from kuiper.record.metrics import read_metrics
from kuiper.results.variables import VARIABLE

_TEXT = """\
# {name}

This folder holds the results of {count}, with the spec and the code that were used. Run the commands {place}.

## Tables and figures

These commands read the records in `logs/` and run no code from this folder.{setup}

{tables}

## Verify the results

{method}

{commands}
{consent}
{promise}

{environments}

## Data

Datasets are not included.{data}
"""
_VARIABLES = """
## Environment variables

The values of these variables are not included. Export your own before you repeat the runs:

{names}
"""
_REPLAY = """\
`kuiper run` repeats the start of each run, and compares the model and the scores with the record.
Leave out `--until-step` to repeat whole runs, or name a single run. Any `submit` command trains new runs."""
_DIGESTS = " A replay compares the digests of the samples that it reads with these:\n\n"
_RERUN = """\
`kuiper submit` runs a script's jobs again. `report` then shows the new runs, so save the table first.
`--allow script` lets kuiper execute the command in the spec, so read the spec and the files that it runs."""
_OF_SCRIPT = "A script prints the same numbers if it seeds itself, and has the same versions, threads and hardware."
_ON_CPU = """\
Results are bitwise identical with the same versions on the same kind of processor. Elsewhere the replay reports how far
the scores differ."""
_ON_GPU = """\
Runs that used a GPU may round differently each time, even on the same card, so expect other digests of their models.
The replay says whether the scores agree, or how far they differ."""


def readme(parts: Sequence[Specs], runs: Sequence[RunRecords], sources: Sources) -> str:
    """Return the README of some jobs or studies, given all their runs."""
    modules = [name for part in parts for spec in part.specs.values() for name in spec.get("allow", ())]
    modules += [prefix for run in runs for prefix in run.config["job"]["allow"]]
    trained = [run for run in runs if run.job.kind.has_checkpoints]
    has_scripts = len(trained) < len(runs)
    modules += [REMOTE_CODE] * any(run.conf["model"].get("trust_remote_code", False) for run in trained)
    commands = [f"kuiper {command}" for part in parts for command in _commands(part, allow_options(modules))]
    if executables := sorted(sources.executables & sources.files.keys()):  # Some programs unpack without modes.
        commands.insert(0, shlex.join(["chmod", "+x", *executables]))
    promises = [_ON_GPU if any(map(_used_gpu, trained)) else _ON_CPU] * bool(trained) + [_OF_SCRIPT] * has_scripts
    specs = [(read_json(part.runs[0].job.paths.setup) or {}).get("spec", {}) for part in parts]
    required = {each for spec in specs for each in spec.get("requirements") or ()}
    requirements = sorted(each for each in required if not re.search(r"[/@:]|\.txt$", each))  # no URLs or paths
    environments = sorted(set(filter(None, map(_environment, runs))))
    environments += [f"- further packages: {', '.join(requirements)}"] * bool(requirements)
    if count := sources.with_older_code:
        environments.append(f"- {count} of the runs used earlier versions of the code, which are in `logs/.code`")
    missing = [f"    {path}    (for {key})" for path, key in sorted(sources.absent.items())]
    text = _TEXT.format(
        name=", ".join(part.name for part in parts),
        count="one run" if len(runs) == 1 else f"{len(runs)} runs",
        tables="\n".join(f"    kuiper {command}" for part in parts for command in _reports(part)),
        setup=" `setup/NAME.md` shows the\nconditions that each method had." * bool(trained),
        place="here" if sources.start == "." else f"in `{sources.start}`, where all paths below begin",
        method="\n\n".join([_REPLAY] * bool(trained) + [_RERUN] * has_scripts),
        commands="\n".join(f"    {command}" for command in commands),
        promise="\n".join(promises),
        consent="\n`--allow` lets kuiper run the Python files in this folder, so read them first.\n" * bool(modules),
        environments="\n".join(environments),
        data=_DIGESTS * bool(trained) + "\n".join(sorted(set(filter(None, map(_dataset, trained))))),
    )
    needs = f"{'New runs need' if has_scripts else 'A replay needs'} these files or folders here:"
    text += "\n".join(["", needs, "", *missing, ""]) * bool(missing)
    return text + _variables(runs, sources)


def _variables(runs: Sequence[RunRecords], sources: Sources) -> str:
    """Return the section that lists the variables which the runs and the YAML files read; "" without any."""
    files = [content for name, content in sources.files.items() if name.endswith((".yml", ".yaml"))]
    texts = [each if isinstance(each, bytes) else each.read_bytes() for each in files]
    names = sorted(set(VARIABLE.findall(str([texts, [run.conf for run in runs]]))) - {""})
    return _VARIABLES.format(names="\n".join(f"    {name}" for name in names)) if names else ""


def _reports(part: Specs) -> list[str]:
    axes = [key for key, values in part.study.axes.items() if values[1:]] if part.study else []
    worst = " --worst-over attack" if "attack" in axes else ""
    figure = f" --x num_byzantine{worst}" if "num_byzantine" in axes else ""
    return [
        f"report {part.name}",
        f"report {part.name} --table{worst}",
        *[f"report {part.name} --setup"] * any(run.job.kind.has_settings for run in part.runs),
        f"plot {part.name}{figure}",
    ]


def _commands(part: Specs, allow: str) -> list[str]:
    specs = [] if part.runs[0].config["job"].get("parent") else sorted(part.specs)  # A spec does not describe a fork.
    sweep = ["-m", *part.sweep] if part.sweep else []
    submits = [f"submit {shlex.join([spec, *sweep])} --simulate -f" for spec in specs]
    steps = [_first_step(run) for run in part.runs if run.job.kind.has_checkpoints]
    replays = [f"run {part.name} --from-step 0 --until-step {max(steps)}{allow}"] if steps else []
    consent = allow * bool(steps) + allow_options([SCRIPT] * (len(steps) < len(part.runs)))
    return [*replays, *(submit + consent for submit in submits)]


def _first_step(run: RunRecords) -> int:
    """Return the step of the first evaluation after a run's start; 0 without one."""
    path, start = run.job.paths.process(run.job.processes[0].name).metrics, max(forked_at(run.config), 0)
    events = read_metrics(path) if path.exists() else ()
    return next((event["step"] for event in events if event["event"] == "evaluation" and event["step"] > start), 0)


def _used_gpu(run: RunRecords) -> bool:
    paths = run.job.paths.environment, *run.job.run_dir.glob("*/environment.json")
    return any((read_json(path) or {}).get("device", "cpu") != "cpu" for path in paths)


def _environment(run: RunRecords) -> str:
    found = read_json(run.job.paths.environment) or {}
    known = found.get("packages", {}) | {"Python": found.get("python")}
    versions = [f"{name} {known[name]}" for name in ("kuiper", "torch", "numpy", "Python") if known.get(name)]
    device = found.get("device") if found.get("device", "cpu") != "cpu" else found.get("cpu")
    return f"- {', '.join([*versions, f'on {device}'])}" if found else ""


def _dataset(run: RunRecords) -> str:
    name, held = run.conf["dataset"]["_name_"], (read_json(run.job.run_dir / "data.json") or {}).get("held", {})
    source = f"loaded by `{run.conf['dataset']['_target_']}`"
    if name in PUBLIC_DATASETS:
        root = str(run.conf["dataset"].get("root") or "").removeprefix(f"{ARTIFACT}/")
        source = f"the author's copy in `{root}`" if root else f"`kuiper download {name}`"
    digests = ", ".join(f"{part} {digest}" for part, digest in held.get("ps", {}).items())
    return f"- `{name}` ({source}): {digests}" if digests else ""
