"""Replay a run as a simulation in the calling process, and compare its digests with the recorded ones."""

import os
import tempfile
from bdb import BdbQuit
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from kuiper import registry
from kuiper._base.versions import release
from kuiper.agent import inputs
from kuiper.agent.files import expanded
from kuiper.api.in_process import interpreter
from kuiper.api.in_process.comparison import Comparison, PastTheRecord, Replayed, Tell
from kuiper.api.in_process.job import module_names, run_here, simulation
from kuiper.api.in_process.post_mortem import causes
from kuiper.cluster.files import read_json
from kuiper.cluster.paths import RunPaths
from kuiper.cluster.prepare.code import pack_again
from kuiper.cluster.prepare.used_code import UsedCode
from kuiper.cluster.restart.earlier_run import record_of
from kuiper.cluster.runs import ledger
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.relocation import relocated_config
from kuiper.cluster.runs.run_state import PARENT, RunState
from kuiper.cluster.study.finding import SHOWN
from kuiper.compat.configs import upgraded_config
from kuiper.config import targets
from kuiper.config.artifact_manifest import REMOTE_CODE, edited_files
from kuiper.errors import KuiperError, SpecError, UsageError, ungrouped
from kuiper.identity.environment import drift, environment
from kuiper.kinds import kind_of
from kuiper.results.corrections import StoredRun, faults_of
from kuiper.results.corrections.tensor_rule import with_used_rule
from kuiper.results.degraded import absences
from kuiper.results.variables import REFERENCES, replaced_at, values_of
from kuiper.results.wandb_run import untracked
from kuiper.run import read_config
from kuiper.spec.placement import FIRST, PlacedProcess
from kuiper.spec.weights import weights_record

WALL_CLOCK = "the wall clock decided which updates counted (a quorum, a deadline, overcommit or asynchrony)"
UNKNOWN_CPU = (
    "it possibly ran on another CPU (only the names can be compared, and CPUs of one name may round differently)"
)


def jobs_of(run: str | Path) -> list[Job]:
    """Return the jobs that a name or run id stands for, without a study's scripts; none for a run directory."""
    is_folder = RunPaths(Path(run)).config.is_file() and Path(run, FIRST).is_dir()
    jobs = [] if is_folder else ledger.find(str(run))
    return [job for job in jobs if job.kind.has_checkpoints] or jobs[:1]


def replay(
    run: str | Path | Job,
    step: int,
    allow: Sequence[str] = (),
    tell: Tell = lambda line: None,
    until: float | None = None,
) -> Replayed:
    """Simulate a run again from its nearest checkpoint at or before `step`, in a temporary folder.

    The replay continues after a difference, to the first evaluation after the last recorded step. An exception in the
    job is raised here.

    Args:
        run: a job, its name or its run id; or a run directory.
        allow: the modules that a run directory or an artifact may use, whose own `allow` is not trusted. Those of a
            run directory are imported from the working directory or the path.
        until: end once the evaluations up to this step are compared.

    Raises:
        UsageError: `run` is a study, or `step` is beyond its length.
        SpecError: the run has no record, uses a module that is not allowed, or drew from the operating system.
    """
    jobs = [run] if isinstance(run, Job) else jobs_of(run)
    job = jobs[0] if jobs else None
    if job and jobs[1:]:
        raise UsageError(f"{run} is a study, and a replay is of one run", f"name one job, such as {job.job_name}")
    if job:
        job.require_own()
    run = run.job_name if isinstance(run, Job) else run
    paths = RunPaths(job.run_dir if job else Path(run).absolute())
    config, state = relocated_config(paths.folder, read_config(paths.folder)), RunState(paths.folder, job)
    kind = kind_of(config)
    kind.require(kind.has_checkpoints, "replay it", f"`kuiper retry {config['job']['run_id']}` runs it again")
    config = config if "task" in config["conf"] else upgraded_config(config)
    config = _with_variables(config)
    _require_repeatable(str(run), config["conf"], state, step)
    is_trusted = job is not None and not job.is_from_artifact
    allowed = [prefix.rstrip(".") + "." for prefix in (*allow, *(config["job"]["allow"] if is_trusted else ()))]
    if not is_trusted:
        refuse_untrusted(config["conf"], allowed, is_artifact=job is not None)
    if job and job.is_from_artifact and config["job"].get("parent") and not (paths.folder / PARENT).is_dir():
        remedy = "the author can add it with `collect --checkpoints`"
        raise SpecError(f"{run} is a fork, and the artifact lacks the checkpoint that it began from", remedy)
    beside = _folder_of_modules(job, config) if job and allowed else Path.cwd()
    recorded = read_json(paths.environment) or state.json("../environment.json")
    found = [recorded, *(state.json("environment.json", name) for name in state.folders)]
    on_gpu = any(each.get("device", "cpu") != "cpu" for each in found)
    folder_of_code = beside if allowed else None
    now = pack_again(record_of(job) if job else read_json(paths.code) or {}, folder_of_code, allowed, paths.log_path)
    edited = sorted(UsedCode(paths.folder).changes(now))
    original = config
    caveats = [*_corrections(StoredRun(paths.folder, config)), *_caveats(config, state, found, on_gpu, edited)]

    with tempfile.TemporaryDirectory(prefix="kuiper-replay-") as temporary, ExitStack() as stack:
        folder = Path(temporary)
        (folder / FIRST).mkdir()
        final = state.events("end")
        first = state.copy_checkpoint(min(step, final[-1]["step"] - 1) if final else step, config, folder)
        config = untracked(_as_simulation(with_used_rule(config, state.events("start")), paths, on_gpu))
        config["job"] |= {"allow": allowed, "spec_folder": str(beside)}
        config["job"]["replay"] = {"folder": temporary, "step": first} if first else None
        first = first or config["job"].get("parent", {}).get("step", 0)
        result = Replayed(config["job"]["run_id"], registry.unit(config["conf"]), first, [], None, caveats)
        result.edited = edited_files(paths.log_path.parent, paths.folder)
        _announce(result, sorted(state.unreachable), tell)
        variables = recorded.get("variables") or {}
        name = "ATEN_CPU_CAPABILITY"
        stack.enter_context(interpreter.borrowed({name: variables[name]} if variables.get(name) else {}))
        if not on_gpu:
            stack.enter_context(interpreter.gpus_hidden(from_libraries=True))
        if allowed:
            stack.enter_context(interpreter.fresh_modules(beside, module_names(now.record)))
        comparison = Comparison(folder / FIRST / "metrics.jsonl", state, result, tell, until, original)
        failure = None
        try:
            run_here(simulation(config, folder), [comparison])
        except BaseException as error:
            if not any(isinstance(cause, PastTheRecord) for cause in causes(error)):
                error = ungrouped(error)
                if not job or is_trusted or not (failure := _missing_input(config["conf"], error)):
                    raise error from error.__cause__
        if failure:  # Raised here, it has no traceback of the user's loader.
            raise failure
        comparison.finish()
    return result


def _with_variables(config: dict[str, Any]) -> dict[str, Any]:
    """Return a configuration with values from this environment for the references that an artifact has kept."""
    references = config["job"].get(REFERENCES, {})
    kept = {key: references[key] for key, value in values_of(config).items() if str(value).startswith(references[key])}
    if not kept:
        return config
    from kuiper.config.tree import resolve  # imports Hydra

    conf = replaced_at(config["conf"], kept)
    for key, reason in resolve(conf).items():
        raise SpecError(reason, "export the variables that the artifact's README lists", key=key)
    return config | {"conf": conf}


def _require_repeatable(run: str, conf: Mapping[str, Any], state: RunState, step: int) -> None:
    """Raise an error if a run's draws cannot be repeated, or if it has no record or no such step."""
    for key in ("central_dp", "local_dp"):
        if conf.get(key, {}).get("randomness") == "system":
            remedy = f"submit the spec with `-o {key}.randomness=seed`, and replay that run"
            raise SpecError(f"is system in {run}, so its draws cannot be repeated", remedy, key=f"{key}.randomness")
    if not state.events("start"):
        raise SpecError(
            f"{run} has no record in {FIRST}/metrics.jsonl", "`kuiper collect` fetches it, if it has trained"
        )
    trained = max((event["step"] for event in state.events("step")), default=0) if state.events("end") else 0
    if 0 < (length := conf["steps"] or conf["rounds"] or trained) < step:
        raise UsageError(f"--from-step is {step}, and {run} has a length of {length}", f"give at most {length}")


def _folder_of_modules(job: Job, config: Mapping[str, Any]) -> Path:
    """Return the folder of the user's original files, for breakpoints; or else that of the run's copy."""
    original = record_of(job).get("beside")
    return Path(original if original and Path(original).is_dir() else config["job"]["spec_folder"])


def _announce(result: Replayed, unreachable: Sequence[str], tell: Tell) -> None:
    for host in unreachable:
        tell(f"warning: {host} cannot be reached, so only the files that were collected from it are used")
    tell(f"replaying {result.run_id} from " + (f"{result.unit} {result.first}" if result.first else "the beginning"))
    for caveat in result.caveats:
        if caveat != UNKNOWN_CPU:  # Equal results are still likely, so it is only shown beside a difference.
            tell(f"equal results cannot be expected: {caveat}")


def _missing_input(conf: Mapping[str, Any], error: BaseException) -> SpecError | None:
    """Explain a failure by the files that are absent. This is no check in advance, since a loader may download them."""
    paths = [expanded(each["path"]) for each in inputs.sources(conf).values() if each["path"]]
    opened = [str(each.filename) for each in causes(error) if isinstance(each, FileNotFoundError) and each.filename]
    missing = opened[:1] or [path for path in paths if not os.path.exists(path)]
    if not missing or not isinstance(error, Exception) or isinstance(error, KuiperError | BdbQuit):
        return None
    remedy = "put the data there; an artifact has no datasets or large files, and its README lists them"
    return SpecError(f"the replay needs {', '.join(missing)}, which is missing ({error!r})", remedy)


def refuse_untrusted(conf: Mapping[str, Any], allow: Sequence[str], is_artifact: bool) -> None:
    """Raise SpecError if a configuration from elsewhere would run code that the user has not allowed."""
    allowed, origin = [f"{name.rstrip('.')}." for name in allow], "an artifact" if is_artifact else "a run directory"
    needed = [f"{target}" for target in targets.mentioned(dict(conf))]
    needed += [REMOTE_CODE] if conf["model"].get("trust_remote_code") else []
    if refused := [target for target in needed if not target.startswith((*targets.ALLOWED, *allowed))]:
        options = " ".join(f"--allow {name}" for name in dict.fromkeys(each.partition(".")[0] for each in refused))
        raise SpecError(
            f"this run uses {', '.join(refused)}, and {origin} cannot allow code itself",
            f"if you trust that code, run this command in the folder that has it, and add {options}",
        )


def _as_simulation(config: Mapping[str, Any], paths: RunPaths, on_gpu: bool) -> dict[str, Any]:
    """Return a run's configuration for one process on this machine that keeps nothing."""
    job = config["job"] | {"mode": "simulate", "retry": 0, "recover": None, "pause_at": None}
    job.pop("default_checkpoints", None)
    conf = config["conf"] | {"pool": None, "checkpoint_interval": None, "save_model": "none"}
    if job.get("weights") and not os.path.exists(job["weights"]["file"]):
        job["weights"] = weights_record(conf["init_from"]) or job["weights"]
    if job.get("parent") and (paths.folder / PARENT).is_dir():
        job["parent"] = job["parent"] | {"folder": str(paths.folder / PARENT)}
    here = PlacedProcess(FIRST, "localhost", device="auto" if on_gpu else "cpu")
    return {**config, "job": job, "conf": conf, "processes": [here.record()]}


def _corrections(run: StoredRun) -> list[str]:
    """Name the corrections that affect a run, and that only its replay will have."""
    corrections = [fault.correction for fault in faults_of(run)]
    newer = [each for each in corrections if release(each.release) > release(run.version)]
    return [f"kuiper {each.release} corrected {each.subject}" for each in newer]


def _caveats(
    config: Mapping[str, Any],
    state: RunState,
    environments: Sequence[Mapping[str, Any]],
    on_gpu: bool,
    edited: list[str],
) -> Iterator[str]:
    conf, algorithm = config["conf"], config["conf"]["algorithm"]
    here, recorded = environment(), [each for each in environments if each]
    if other := dict.fromkeys(line for each in recorded for line in drift(each, here)):
        yield f"it ran with another CPU or other libraries ({'; '.join(other)})"
    elif not recorded or not all(each.get("cpu_kind") for each in (here, *recorded)):
        yield UNKNOWN_CPU
    if on_gpu:
        yield "it ran on a GPU"
    races = algorithm.get("asynchronous") or registry.overcommit(conf) > 1 or algorithm.get("_clock_") == "virtual"
    timed = conf["quorum"] or conf["deadline"] or races or conf.get("selector", {}).get("_name_") == "oort"
    if conf["clock"] == "wall" and timed:
        yield WALL_CLOCK
    if absences(state.record):
        yield "it is degraded"
    if edited:
        more = f" and {len(edited) - SHOWN} more files" if len(edited) > SHOWN else ""
        yield f"it ran other code ({', '.join(edited[:SHOWN])}{more})"
