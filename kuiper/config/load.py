"""A job spec, read and checked as a whole."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from kuiper._base.score.names import TUNING_COSTS, is_maximized, is_minimized, named_metric
from kuiper.compat.keys import with_defaults
from kuiper.config import advice
from kuiper.config.artifact_manifest import REMOTE_CODE, SCRIPT, require_consent
from kuiper.config.choices import catalogue
from kuiper.config.locality import runs_here
from kuiper.errors import UsageError
from kuiper.spec import source
from kuiper.spec.attack_search import is_attack_key, is_for_attacker, weakest_attack_warnings
from kuiper.spec.job import Spec
from kuiper.spec.reader import read
from kuiper.spec.schema import InvalidSpec, Problem
from kuiper.spec.study_search import zipped_with

IN_PYTHON = "spec"
"""Name of a spec that was given as a mapping, in messages."""


def load(
    path: str | Path | Mapping[str, Any],
    overrides: Sequence[str] = (),
    simulate: bool = False,
    servers: Path | None = None,
    workers: Path | None = None,
    axes: Sequence[str] = (),
    arguments: Sequence[str] = (),
    multirun: bool = False,
    document: source.Document | None = None,
    allow: Sequence[str] = (),
) -> Spec:
    """Read a spec; compose job_conf only where there are problems, to list all of them at once.

    Args:
        path: of conf.yml; or its content, for which the working directory is the folder of the spec.
        overrides: "key=value", the value in YAML.
        simulate: the job will run in one process whatever `mode` says; hosts may be missing.
        servers, workers: host files (see spec/hostfile.py) instead of ps_ip and worker_ips.
        axes: "key=a,b,c", keys of job_conf to compare, in place of those in the spec's grid.
        arguments: overrides in Hydra's syntax. They may be sweeps if `multirun` is set.
        document: the content to use in place of the file's.
        allow: the modules that the user allows if the spec belongs to an artifact.

    Raises:
        InvalidSpec: with all that is wrong, job_conf included.
        UsageError: an option is not of the form key=value.
    """
    if not isinstance(path, str | Path | Mapping):
        raise UsageError(f"{path!r} is no spec", "give the path of a conf.yml, or a mapping with its content")
    for text in arguments:
        if "=" not in text and not text.startswith("~"):
            raise UsageError(f"the argument {text!r} has no '='", "give one spec, then overrides such as seed=3")
    if document is None:
        document = source.written(_resolved(path), IN_PYTHON) if isinstance(path, Mapping) else source.load(path)
    path = Path(IN_PYTHON if isinstance(path, Mapping) else path)
    _refuse_top_level_command(document)
    files = {"servers": servers, "workers": workers}
    spec, problems, told = read(
        path, document, overrides, axes, simulate, files,
        choices=lambda: catalogue(path.parent).files,
        advise=lambda name, job_conf: advice.for_top_level(name, job_conf, catalogue(path.parent)),
        arguments=arguments, multirun=multirun,
    )  # fmt: skip
    remote = [REMOTE_CODE] if "trust_remote_code" in str(spec.document.data) else []
    require_consent(spec.path.parent, [*spec.allow, *remote, *[SCRIPT] * spec.by_kind()[-1].is_script], allow)
    if spec.allow:
        from kuiper.config import own_code  # A script starts faster without it.

        own_code.permit(spec, runs_here(spec, simulate or spec.mode == "simulate"))
    if spec.study and (spec.study.methods or not spec.is_script):
        from kuiper.config.searched_keys import check_tune_on, with_applicable_keys
        from kuiper.config.study_cells import with_runnable_cells  # imports Hydra

        spec = with_runnable_cells(with_applicable_keys(spec, simulate), simulate)
        check_tune_on(spec)
    if problems:
        from kuiper.config import compose  # imports Hydra

        more = compose.problems(spec.each()[0], simulate)
        raise InvalidSpec([*problems, *(problem for problem in more if problem.key not in told)])
    return _with_criterion(spec, simulate)


def _refuse_top_level_command(document: source.Document) -> None:
    """Answer the top-level keys with which other launchers name a program. Training's keys would only add noise."""
    data = document.data if isinstance(document.data, dict) else {}
    for key in ("command", "script", "program", "entrypoint"):
        if key in data and "algorithm" not in str(data.get("job_conf")):
            given = data[key].get("command") if isinstance(data[key], dict) else data[key]
            command = " ".join(given.split()) if isinstance(given, str) else "python main.py"
            command = f"python {command}" if command.partition(" ")[0].endswith(".py") else command
            remedy = f"write it as job_conf.script, with its settings in script.flags:{source.script_lines(command)}"
            raise InvalidSpec([Problem(document.location(key), key, "is not a key of the top level", remedy)])


def _with_criterion(spec: Spec, simulate: bool) -> Spec:
    """Let `by` default to the first job's primary metric on the validation set, and recognize an attacker's search."""
    study = spec.study
    if study is None or not (study.search or study.tune):
        return spec
    from kuiper.config import compose
    from kuiper.config.bounds.ending import must_fall
    from kuiper.config.bounds.metrics import primary_name

    search, tune = study.search, study.tune or {}
    keys, by = (list(search.space), search.by) if search else ([tune["over"]], tune["by"])
    conf, problems = compose.attempt(spec.each()[0], simulate)  # Problems are reported later, for all jobs at once.
    is_open = problems or (spec.each()[0].is_script and not conf["primary_metric"])
    by = by or f"validation_{('top_1' if is_open else primary_name(conf)).removeprefix('validation_')}"
    name, minimize = named_metric(by) or ("", None)
    lower = None if problems else must_fall(with_defaults(conf), name)
    if name in TUNING_COSTS:
        lower = True
    elif lower is None and (is_minimized(name) or is_maximized(name)):
        lower = is_minimized(name)
    notes = [*spec.notes, *(f"warning: {line}" for line in weakest_attack_warnings(keys, name, minimize, lower))]
    if not search:
        return replace(spec, study=replace(study, tune={**tune, "by": by}), notes=notes)
    search = replace(search, by=by, for_attacker=is_for_attacker(keys, minimize, lower))
    if search.for_attacker and is_attack_key(search.worst_over):  # Otherwise the weakest attack would decide.
        notes.append(f"the attacker's search chooses values for each {search.worst_over}, so it ignores worst_over")
        search = replace(search, worst_over=None, methods=[*search.methods, *zipped_with(study, search.worst_over)])
    return replace(spec, study=replace(study, search=search), notes=notes)


def _resolved(value: Any, depth: int = 0) -> Any:
    """Replace the configs of a caller's Hydra application by plain data, interpolated in that application."""
    from omegaconf import OmegaConf
    from omegaconf.errors import OmegaConfBaseException

    if OmegaConf.is_config(value):
        try:
            return OmegaConf.to_container(value, resolve=True)
        except OmegaConfBaseException as error:
            message = f"cannot be resolved: {str(error).splitlines()[0]}"
            remedy = r"name a key of your own config, or write \${key} for a key of job_conf"
            raise InvalidSpec([Problem(IN_PYTHON, str(error.full_key), message, remedy)]) from error
    if isinstance(value, Mapping) and depth < 4:  # down to the parameters of a choice; a mapping may hold itself
        return {key: _resolved(item, depth + 1) for key, item in value.items()}
    return value
