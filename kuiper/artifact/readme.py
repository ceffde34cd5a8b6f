"""The README of an artifact."""

from __future__ import annotations

import shlex
from collections.abc import Sequence

from kuiper.artifact.records import RunRecords
from kuiper.artifact.sources import Sources
from kuiper.cluster.files import read_json
from kuiper.config.artifact_manifest import REMOTE_CODE, allow_options
from kuiper.config.public_data import NAMES as PUBLIC_DATASETS

_TEXT = """\
# {name}

This folder holds the results of {count}, with the spec and the code that were used. Run the commands here.

## Tables and figures

These commands read the records in `logs/` and run no code from this folder.

    kuiper report {name}            # report.html
    kuiper report {name} --table    # table.tex
    kuiper plot {name}

## Verify the results

The first command repeats the start of each run, and compares the model and the scores with the record.
Leave out `--until-step` to repeat whole runs, or name a single run. Any `submit` command trains new runs.

    kuiper run {name} --from-step 0 --until-step {step}{allow}
{submit}
{consent}
Results are bitwise identical with the same versions on the same kind of processor. Elsewhere the replay reports how far
the scores differ.

{environments}

## Data

Datasets are not included. A replay compares the digests of the samples that it reads with these:

{data}
"""


def readme(name: str, runs: Sequence[RunRecords], sources: Sources, first_step: int) -> str:
    """Return the README.

    Args:
        first_step: a step by which every run has been evaluated after its start.
    """
    modules = [name for spec in sources.specs.values() for name in spec.get("allow", ())]
    modules += [prefix for run in runs for prefix in run.config["job"]["allow"]]
    modules += [REMOTE_CODE] * any(run.conf["model"].get("trust_remote_code", False) for run in runs)
    allow = allow_options(modules)
    specs = [] if runs[0].config["job"].get("parent") else sorted(sources.specs)  # A spec does not describe a fork.
    sweep = ["-m", *sources.sweep] if sources.sweep else []
    environments = sorted(set(filter(None, map(_environment, runs))))
    environments += [f"- further packages: {', '.join(sources.requirements)}"] * bool(sources.requirements)
    if count := sources.with_older_code:
        environments.append(f"- {count} of the runs used earlier versions of the code, which are in `logs/.code`")
    missing = [f"    {path}    (for {key})" for path, key in sorted(sources.absent.items())]
    text = _TEXT.format(
        name=name,
        count="one run" if len(runs) == 1 else f"{len(runs)} runs",
        submit="\n".join(f"    kuiper submit {shlex.join([spec, *sweep])} --simulate -f{allow}" for spec in specs),
        step=first_step,
        allow=allow,
        consent="\n`--allow` lets kuiper run the Python files in this folder, so read them first.\n" * bool(modules),
        environments="\n".join(environments),
        data="\n".join(sorted(set(filter(None, map(_dataset, runs))))),
    )
    return text + "\n".join(["", "A replay needs these files or folders here:", "", *missing, ""]) * bool(missing)


def _environment(run: RunRecords) -> str:
    found = read_json(run.job.paths.environment) or {}
    versions = [f"{name} {found.get('packages', {}).get(name)}" for name in ("kuiper", "torch", "numpy")]
    device = found.get("device") if found.get("device", "cpu") != "cpu" else found.get("cpu")
    return f"- {', '.join(versions)}, Python {found.get('python')}, on {device}" if found else ""


def _dataset(run: RunRecords) -> str:
    name, held = run.conf["dataset"]["_name_"], (read_json(run.job.run_dir / "data.json") or {}).get("held", {})
    source = (
        f"`kuiper download {name}`" if name in PUBLIC_DATASETS else f"loaded by `{run.conf['dataset']['_target_']}`"
    )
    digests = ", ".join(f"{part} {digest}" for part, digest in held.get("ps", {}).items())
    return f"- `{name}` ({source}): {digests}" if digests else ""
