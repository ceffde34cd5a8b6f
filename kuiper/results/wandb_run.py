"""The settings of a job's wandb run, as the submitter predicts them and the job applies them."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

KEY = "WANDB_API_KEY"
FROM_LOGIN = "KUIPER_WANDB_LOGIN"
"""Variable that is set beside a key that `submit` took from `wandb login`. Such a key alone turns no upload on."""
STATE = "wandb.json"
"""File in rank 0's folder: {url} once the run has been online, {offline: the reason} after a fallback, and
{forwarded: the size of metrics.jsonl} once the submitter has sent all of it, or {unsent: why} while it cannot."""
FORWARD = "forward"
"""The mode in which the submitter uploads the metrics that it fetches, and the job itself does not use wandb."""
OFFLINE_RUNS = "wandb/offline-run-*"
"""Folders in rank 0's folder that `wandb sync` uploads."""
STOP_REQUEST = "wandb.stop"
"""File in rank 0's folder by which the forwarding process passes wandb's Stop button on to the watcher."""
NO_UPLOAD = ("offline", "dryrun", "disabled")
TRIAL_VARIABLES = ("WANDB_SWEEP_ID", "WANDB_RUN_ID", "WANDB_SWEEP_PARAM_PATH")
"""With these, every `wandb.init` opens the trial's run, whatever id it is given."""


def without_service(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the environment for a process that outlives this one, and so cannot share its wandb service."""
    of_service = "WANDB_SERVICE", "WANDB_X_REQUIRE_LEGACY_SERVICE"  # Old versions of `wandb agent` set the second.
    return {name: value for name, value in environ.items() if name not in of_service}


def is_forwarded(config: Mapping[str, Any]) -> bool:
    """Tell if the submitter sends the metrics of a job with this configuration."""
    return bool(config.get("job", {}).get("wandb", {}).get("mode") == FORWARD)


def trackers_of_job(config: Mapping[str, Any]) -> list[str]:
    """Return the trackers that a job runs itself."""
    names = config.get("conf", {}).get("tracker") or ()
    return [name for name in names if not (name == "wandb" and is_forwarded(config))]


def untracked(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return a configuration whose job runs no tracker, and still lets the user's code call wandb if it could."""
    names = [name for name in config["conf"].get("tracker") or () if name == "wandb"]
    return {**config, "job": config["job"] | {"wandb": {"mode": FORWARD}}, "conf": config["conf"] | {"tracker": names}}


def with_variables(options: Mapping[str, Any], environ: Mapping[str, str]) -> dict[str, Any]:
    """Return the options of wandb with the name, group and tags of its variables. The options win, and tags add up."""
    tags = [*options.get("tags", ()), *map(str.strip, environ.get("WANDB_TAGS", "").split(","))]
    found = {"name": environ.get("WANDB_NAME"), "group": environ.get("WANDB_RUN_GROUP"), **options}
    found["tags"] = list(dict.fromkeys(filter(None, tags)))
    return {name: value for name, value in found.items() if value}


def group_of(job: Mapping[str, Any], options: Mapping[str, Any]) -> str:
    """Return the group of a job's run, given the `job` section of its configuration and `with_variables`."""
    return str(options.get("group") or job.get("series") or job["job_name"])


def name_of(job: Mapping[str, Any], options: Mapping[str, Any]) -> str:
    """Return the name of a job's run, given the arguments of `group_of`."""
    values = ",".join(f"{axis}={value}" for axis, value in (job.get("cell") or {}).items())
    return " ".join(filter(None, [options.get("name"), values])) or f"{job['job_name']} {job['run_id']}"


def script_variables(config: Mapping[str, Any], environ: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that give a script's own `wandb.init` the job's group and name, and the spec's mode."""
    job, options = config["job"], with_variables(config["job"].get("wandb", {}), environ)
    found = {"WANDB_RUN_GROUP": group_of(job, options), "WANDB_NAME": name_of(job, options)}
    is_chosen = options.get("mode") not in (None, FORWARD)
    return found | ({"WANDB_MODE": WandbRun.of(config, environ).mode} if is_chosen else {})


def readable_settings(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of a job under the names of overrides, such as {"optimizer": "sgd", "optimizer.lr": 0.1}."""
    return _flattened(config["conf"], "")


def _flattened(settings: Mapping[str, Any], prefix: str) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for key, value in settings.items():
        if str(key).startswith("_") or value is None:
            continue
        name = f"{prefix}{key}"
        if not isinstance(value, Mapping):
            found[name] = [_name_of(each) or each for each in value] if isinstance(value, list) else value
            continue
        if chosen := _name_of(value):
            found[name] = chosen
        found |= _flattened(value, f"{name}.")
    return found


def _name_of(value: Any) -> str | None:
    """Return the name of a choice or of the user's function; None for any other value."""
    return value.get("_name_") or value.get("_target_") if isinstance(value, Mapping) else None


def forwarded_bytes(folder: Path) -> int | None:
    """Return the size that metrics.jsonl in rank 0's folder had when all of it was forwarded; None before that."""
    try:
        return int(json.loads((folder / STATE).read_bytes())["forwarded"])
    except OSError, ValueError, KeyError:
        return None


class WandbRun(NamedTuple):
    """Arguments of `wandb.init`. Without an entity, the server takes the user's default."""

    mode: str
    project: str
    entity: str | None

    @classmethod
    def of(cls, config: Mapping[str, Any], environ: Mapping[str, str]) -> WandbRun:
        """Combine the spec's options with wandb's variables. The spec wins, but either can forbid uploads."""
        options, mode = config["job"].get("wandb", {}), environ.get("WANDB_MODE")
        if mode not in NO_UPLOAD:
            exported = environ.get(KEY) and FROM_LOGIN not in environ
            mode = options.get("mode") or mode or ("online" if exported else "offline")
        project = options.get("project") or environ.get("WANDB_PROJECT") or "kuiper"
        return cls(mode, project, options.get("entity") or environ.get("WANDB_ENTITY") or None)

    @property
    def uploads(self) -> bool:
        """True if metrics are sent to a server while the job runs."""
        return self.mode not in NO_UPLOAD
