"""The forms of `tracker`: a name, {name: options}, a list of those, and dotted keys such as `tracker.wandb.mode`."""

from collections.abc import Mapping
from typing import Any

from kuiper.spec import schema
from kuiper.spec.problems import Report
from kuiper.spec.schema import Key

OPTIONS: dict[str, dict[str, Key]] = {
    "wandb": {
        "mode": Key(
            "text",
            "write online to upload from the job, forward to upload from this machine, or offline",
            choices=("online", "offline", "forward"),
            null=True,
        ),
        "project": Key(
            "text",
            "the wandb project",
            pattern=r"[^/\\#?%:\x00-\x1f\x7f]{1,128}",
            shape="text of 1 to 128 characters without / \\ # ? % or :",
            null=True,
        ),
        "entity": Key("text", "the wandb team or user", pattern=r"[\w.@+-]+", shape="a team or user name", null=True),
        "name": Key("text", "the name of the run; in a study, the values of the axes follow it", null=True),
        "group": Key("text", "the group of the run; empty: the name of the job or study", null=True),
        "tags": Key("list", "more tags", items="text", pattern=r".{1,64}", shape="1 to 64 characters", null=True),
    },
    "tensorboard": {},
}
_EXAMPLE = "write `tracker: {wandb: {mode: online, project: NAME}}`, or the same with `mode: offline`"


def with_dotted_keys(job_conf: Mapping[str, Any]) -> Any:
    """Return the value of `tracker`; with dotted keys, a list that has one more item for each."""
    given, dotted = job_conf.get("tracker", []), []
    for key, value in job_conf.items():
        if key.startswith("tracker."):
            for part in reversed(key.split(".")[1:]):
                value = {part: value}
            dotted.append(value)
    return [*(given if isinstance(given, list) else [given]), *dotted] if dotted else given


def split(given: Any, report: Report) -> tuple[Any, dict[str, dict[str, Any]]]:
    """Return the names of the trackers, which the schema checks, and the checked options of those that have any."""
    if not isinstance(given, dict | list):
        return given, {}
    names: list[Any] = []
    chosen: dict[str, dict[str, Any]] = {}
    for item in given if isinstance(given, list) else [given]:
        if not isinstance(item, dict):
            names.append(item)
            continue
        for name, options in item.items():
            if name not in OPTIONS:
                dotted = f"{_EXAMPLE}; an override is tracker.wandb.{name}=VALUE"
                remedy = dotted if name in OPTIONS["wandb"] else schema.nearest(name, OPTIONS)
                report("tracker", f"names {schema.shown(name)}, which is not wandb or tensorboard", remedy)
            elif isinstance(options, dict | None):
                names.append(name)
                chosen.setdefault(name, {}).update(options or {})
            else:
                report("tracker", f"gives {name} {schema.shown(options)}, which is not a mapping of options", _EXAMPLE)
    checked = {name: _checked(name, options, report) for name, options in chosen.items()}
    return names, {name: options for name, options in checked.items() if options}


def _checked(name: str, options: Mapping[str, Any], report: Report) -> dict[str, Any]:
    keys = OPTIONS[name]
    for option, value in options.items():
        path = f"tracker.{name}.{option}"
        if option in ("key", "api_key", "token"):
            report(path, "would store a credential with the run", "run `wandb login`; write `secrets: [WANDB_API_KEY]`")
        elif option not in keys:
            report(path, f"is not an option of {name}", schema.nearest(option, keys))
        elif wrong := schema.check(keys[option], value)[1]:
            report(path, wrong, f"{option}: {keys[option].doc}")
    return {option: value for option, value in options.items() if value is not None}
