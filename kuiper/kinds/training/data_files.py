"""Checks of the data files and traces that a training job reads on this machine."""

import os
from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kuiper.agent.inputs import first_missing
from kuiper.config.named_files import missing_beside_spec
from kuiper.config.public_data import download_command
from kuiper.config.sizes import has_client_datasets
from kuiper.errors import SpecError
from kuiper.files import traces
from kuiper.files.user_paths import data_folder, expanded, in_full, is_path
from kuiper.spec.client_count import samples_by_client
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.schema import Problem, shown

if TYPE_CHECKING:
    from kuiper.spec.job import Spec


def file_problems(spec: Spec, config: Mapping[str, Any]) -> Iterator[Problem]:
    """Check the files of the data set and of its partition, its clients, and the traces, if they are read here."""
    if all(process["host"] == LOCAL for process in config["processes"]):
        for group in ("dataset", "partition"):
            yield from _files_of(group, spec, config["conf"][group])
        yield from _hub_folders(spec, config["conf"])
        yield from client_problems(spec, config)
    yield from _traces(spec, config)


def _hub_folders(spec: Spec, conf: Mapping[str, Any]) -> Iterator[Problem]:
    """Check a folder that is named in place of a repository on the Hugging Face Hub."""
    for group, choice in (("model", "pretrained"), ("dataset", "huggingface")):
        name = str(conf[group].get("name")) if conf[group]["_name_"] == choice else ""
        if is_path(name) and not spec.setup_commands and not os.path.isdir(expanded(name)):
            wrong = f"is {shown(name)}, and there is no folder {expanded(name)}"
            yield Problem(spec.location("job_conf", group), f"job_conf.{group}.name", wrong, "correct the path")


def _files_of(group: str, spec: Spec, conf: Mapping[str, Any]) -> Iterator[Problem]:
    names_root = bool(os.environ.get("KUIPER_DATA"))
    for parameter, paths in {} if conf.get("download") else conf.get("_files_", {}).items():
        given, where = conf[parameter], spec.location("job_conf", group)
        if spec.setup_commands and (not names_root if given is None else given.startswith("~")):
            continue  # the commands may set it: export KUIPER_DATA=..., or HOME=...
        try:
            folder = data_folder(given) if parameter == "root" else in_full(parameter, given, group)
        except SpecError as error:
            yield Problem(where, "", error.message, error.remedy)
            continue
        missing = [first_missing(str(folder), entry) for entry in paths]
        if all(missing) and given is None and (key := missing_beside_spec(conf, spec.path.parent)):
            wrong = f"is {shown(conf[key])}, and there is no such file beside the spec"
            yield Problem(where, f"job_conf.{group}.{key}", wrong, "correct the name, or write its full path")
        elif all(missing):
            looked = " or ".join(str(folder / path) for path in missing)
            called, remedy = spec.missing(group, conf["_name_"], parameter)
            if given is None:
                remedy += ", or export KUIPER_DATA=..."
            if "download" in conf:
                remedy += ", or write `download: true`"
            if command := download_command(conf):
                remedy = f"run {command}; or {remedy}"
            wrong = f"is {shown(given)}, and there is no {looked}"
            yield Problem(where, called, wrong, remedy)


def _traces(spec: Spec, config: Mapping[str, Any]) -> Iterator[Problem]:
    """Check the traces of the virtual clock, which the first process reads, if that runs here."""
    conf = config["conf"]
    if conf["clock"] != "virtual" or config["processes"][0]["host"] != LOCAL:
        return
    for group in ("devices", "availability"):
        chosen = conf.get(group) or {}
        for parameter in chosen.get("_files_", ()):
            if spec.setup_commands and chosen[parameter].startswith("~"):
                continue  # the commands may set HOME
            try:
                path = in_full(parameter, chosen[parameter], group)
                _read_trace(group, path, os.path.getmtime(path) if path.exists() else 0.0)
            except SpecError as error:
                yield Problem(spec.location("job_conf", group), "", f"job_conf.{error.message}", error.remedy)


@cache
def _read_trace(group: str, path: Path, changed: float) -> None:
    """Read a trace once for all jobs of a command."""
    (traces.capacities if group == "devices" else traces.timelines)(path)


def client_problems(spec: Spec, config: Mapping[str, Any]) -> Iterator[Problem]:
    """Yield a problem if fewer clients than `num_workers` hold as many samples as `partition` asks for.

    A malformed file is a problem too. A missing file is reported by another check.
    """
    conf = config["conf"]
    file = None if has_client_datasets(conf) else _client_file(conf["dataset"], conf["partition"])
    try:
        sizes = _sizes(file, os.path.getmtime(file)) if file else []
    except OSError:
        return
    except SpecError as error:
        key = "partition.path" if "_client_map_" in conf["partition"] else "dataset.root"
        yield Problem(location_of(spec, config, key), "", f"job_conf.{key}: {error.message}", error.remedy)
        return
    nodes, partition = conf["num_workers"], conf["partition"]
    least, most = partition.get("min_samples", 1), partition.get("max_samples")
    few_enough = [size for size in sizes if most is None or size <= most]
    many_enough = [size for size in reversed(sizes) if size >= least]
    left = sum(size >= least for size in few_enough)
    if not sizes or left >= nodes:
        return
    remedies = [f"`num_workers: {left}`"] if left else []
    bounds = f"{least} samples or more" if most is None else f"{least} to {most} samples"
    wrong = f"{left} of the {len(sizes)} clients in {file} have {bounds}"
    if len(sizes) < nodes and left:
        key, wrong = "num_workers", f"is {nodes}, and {wrong}"
    else:
        key = "partition.min_samples" if len(few_enough) > left else "partition.max_samples"
        wrong = f"is {least if key.endswith('min_samples') else most}, and {wrong}, where num_workers is {nodes}"
        for name, counted in (("min_samples", few_enough), ("max_samples", many_enough)):
            if len(counted) > left:  # other clients take part if this bound is moved
                bound = counted[min(nodes, len(counted)) - 1]
                count = sum(size >= bound if name == "min_samples" else size <= bound for size in counted)
                remedies.append(f"`{name}: {bound}`, which leaves {count} clients")
    called = f"job_conf.{spec.document.words.get(key, key)}"
    yield Problem(location_of(spec, config, key), called, wrong, f"write {', or '.join(remedies)}")


def _client_file(dataset: Mapping[str, Any], partition: Mapping[str, Any]) -> Path | None:
    """Return the file that names the client of each sample, None where none is known."""
    if "_client_map_" in partition:
        return Path(expanded(partition[partition["_client_map_"]]))
    listings = dataset.get("_clients_", ()) if partition.get("_by_client_") else ()
    return next(filter(Path.is_file, (Path(expanded(dataset["root"]), name) for name in listings)), None)


@cache
def _sizes(file: Path, changed: float) -> list[int]:
    """Return the samples of each client, the most first; a file is read once for all jobs of a command."""
    return sorted(samples_by_client(str(file)).values(), reverse=True)


def location_of(spec: Spec, config: Mapping[str, Any], key: str) -> str:
    """Return the line of "seed", "model" or "model.name" in the spec."""
    group, _, parameter = key.partition(".")
    conf = config["conf"][group]
    name = conf.get("_name_", "") if isinstance(conf, Mapping) else ""
    paths = [("job_conf", key), ("job_conf", group, name, parameter), ("job_conf", group, parameter)]
    known = [path for path in paths if path in spec.document.locations]
    return spec.location(*known[0]) if known else spec.location("job_conf", group)
