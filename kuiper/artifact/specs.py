"""The spec of one job or study in an artifact. It is written from the records, and has no comments."""

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from copy import deepcopy
from pathlib import Path
from typing import Any

from kuiper._base.roles import WORKER
from kuiper._base.secrets import SHOWN_KEYS, masked
from kuiper.artifact.aliases import without_default_paths
from kuiper.artifact.experiment import axis_values, cell_of, experiment_of, without_variables
from kuiper.artifact.records import Files, RunRecords, encoded, some
from kuiper.artifact.sources import Sources
from kuiper.cluster.files import read_json
from kuiper.cluster.paths import ARTIFACT
from kuiper.cluster.runs.ledger import read_kept
from kuiper.cluster.runs.relocation import Relocation, recorded_spec
from kuiper.cluster.runs.studies import StudyRecord
from kuiper.errors import ConflictError
from kuiper.results import display_names
from kuiper.results.display_names import METHOD
from kuiper.spec import source
from kuiper.spec.schema import GROUPS, VALUES
from kuiper.spec.study import folder_name, short_values

_GLOBAL = "# @package _global_\n"


class Specs:
    """Adds the spec of some runs, the newest first, to the sources of an artifact.

    Attributes:
        name: that of the job or study.
        specs: the content of each spec, by its name.
        sweep: the arguments that the spec needs, such as `+experiment=a,b`.
    """

    def __init__(self, runs: Sequence[RunRecords], study: StudyRecord | None, sources: Sources) -> None:
        self.name, self.runs = study.name if study else runs[0].name, runs
        self._newest, self.study = runs[0], study
        self._sources, self._aliases = sources, sources.aliases
        self._stem = (recorded_spec(runs[0].job.paths) or Path("conf")).stem
        while f"{self._stem}.yml" in sources.files:  # Another study was submitted from the same file.
            self._stem += f"-{folder_name(self.name)}"
        self.specs: dict[str, dict[str, Any]] = {}
        self._cells = {run: cell_of(run, study) for run in runs}
        folders = {key: texts for key, texts in (study.axes if study else {}).items() if _is_folder_axis(key, runs[0])}
        self.sweep = [f"+{key}={','.join(texts)}" for key, texts in folders.items() if len(folders) == 1 and texts[1:]]
        if any(name.partition("/")[0] in folders for name in sources.files):  # Those files describe another study.
            self.sweep = []

    def of_run(self, run: RunRecords) -> Files:
        """Add the spec of a run. Return the records that describe it, by their names in its folder."""
        name = self._add_spec(run)
        files: Files = {"spec.yml": self._sources.files[name]}
        if setup := read_json(run.job.paths.setup):
            spec = {key: value for key, value in self.specs[name].items() if key != "study"} | {
                "job_conf": dict[str, Any]()
            }
            kept = some(setup, ("parallel",)) | {"path": str(ARTIFACT / name), "spec": spec}
            kept |= {"sweep": self.sweep} if self.sweep else {}
            if "job_conf" in setup:
                written = without_variables(_without_site(source.parse(setup["job_conf"], name).data), [run])
                job_conf = self._written(run, written, str(ARTIFACT)) | _trackers(run)
                kept |= {"job_conf": source.dump(job_conf), "options": [*some(job_conf, setup["options"])]}
            files["setup.json"] = encoded("setup.json", kept)
        return files

    def _written(self, run: RunRecords, settings: Any, folder: str = ".") -> Any:
        settings = masked(Relocation.of(run.job.run_dir).values(settings))
        return self._aliases.written(without_default_paths(settings), folder)

    def _add_spec(self, run: RunRecords) -> str:
        """Add the newest spec, and return its name. A sweep over files of several folders has one per combination."""
        swept = {axis: text for axis, text in self._cells[run].items() if _is_folder_axis(axis, run)}
        apart = {} if self.sweep else swept
        suffix = "".join(f"-{folder_name(text)}" for text in apart.values())
        if (name := f"{self._stem}{suffix}.yml") not in self.specs:
            spec = self.specs[name] = self._spec(self._runs_with(apart), name)
            spec["job_name"] += suffix
            for axis in apart:
                spec["study"]["grid"].pop(axis, None)
                spec["labels"] = {
                    key: text for key, text in spec.get("labels", {}).items() if key.split("=")[0] != axis
                }
            if apart and not any(spec["study"].values()):
                del spec["study"]
            self._sources.add_groups(run, spec)
            spec = spec if apart else self._with_file_names(spec)
            self._add_settings(name, spec | {"job_conf": {}} if self.sweep else spec)
        for axis, text in swept.items() if self.sweep else ():
            if (file := f"{axis}/{text}.yml") not in self._sources.files:
                variant = some(self._spec(self._runs_with(swept), name), ["job_conf"])
                self._sources.add_groups(run, variant)
                self._add_settings(file, variant, _GLOBAL)
        return name

    def _runs_with(self, labels: Mapping[str, str]) -> list[RunRecords]:
        return [run for run in self.runs if labels.items() <= self._cells[run].items()]

    def _add_settings(self, name: str, settings: Mapping[str, Any], header: str = "") -> None:
        text = (header + source.dump(settings)).encode()
        if self._sources.files.setdefault(name, text) != text:
            raise ConflictError(f"these studies used different versions of {name}", "write an archive for each")
        lost = [path for path, alias in self._aliases.paths.items() if str(path).count("${") > alias.count("${")]
        if lost:
            effect = "only a replay repeats" if self._newest.job.kind.has_checkpoints else "it does not repeat"
            self._sources.warnings.add(f"{name} lacks the values of {lost[0]} in each run, so {effect} them")

    def _with_file_names(self, spec: Mapping[str, Any]) -> dict[str, Any]:
        """Move the values of an axis to files such as `optimizer/fast.yml`, if only those give the jobs their names."""
        study, defaults = deepcopy(spec.get("study", {})), list[dict[str, str]]()
        known = axis_values(self.runs, self.study)
        for axis in (study.get("grid", {}), *study.get("together", ())):
            for key in (key for key in axis if key in (*VALUES, *GROUPS)):
                texts = self.study.axes.get(key, []) if self.study else some(self._newest.job.cell, [key]).values()
                values = {text: self._written(self._newest, known.get((key, text), text)) for text in texts}
                names = [next((text for text in values if values[text] == value), "?") for value in axis[key]]
                if names != short_values(axis[key]) and all(re.fullmatch(r"\w[\w.+=-]*", name) for name in names):
                    for name in names:
                        self._add_settings(f"{key}/{name}.yml", {"job_conf": {key: values[name]}}, _GLOBAL)
                    axis[key] = names
                    defaults.append({key: names[0]})
        return {"defaults": defaults, **spec, "study": study} if defaults else dict(spec)

    def _spec(self, runs: Sequence[RunRecords], name: str) -> dict[str, Any]:
        """Return the spec with its overrides applied, and with the aliases of its hosts."""
        run = runs[0]
        setup, text = read_json(run.job.paths.setup) or {}, read_kept(run.job.paths.spec).decode(errors="replace")
        if "experiment" in setup:
            data = setup["spec"] | experiment_of(runs, self.study)
            data |= {"job_name": self.study.name, "labels": {}} if self.study else {}
            data |= read_json(run.job.paths.log_path / data.get("job_name", "") / display_names.FILE) or {}
        else:
            data = source.parse(text, name).data
            if "\n# Submitted with\n" in text or "defaults" in data:
                self._sources.warnings.add(f"{name} lacks its overrides, which runs before 0.7.0 did not record")
        spec: dict[str, Any] = some(data, SHOWN_KEYS) | {"mode": run.job.mode, "data": run.data}
        spec.pop("ignore", None)  # The archive lacks those files anyway.
        if isinstance(spec["job_conf"], dict):  # In the format of Oort's scripts it is a list.
            spec["job_conf"] = _without_site(spec["job_conf"]) | _trackers(run)
        if study := spec.get("study"):
            spec["study"] = {key: value for key, value in study.items() if key != "on_workers"}
            spec["study"] |= {"grid": _without_site(study["grid"])} if study.get("grid") else {}
            spec["study"] |= {"together": [*map(_without_site, study["together"])]} if study.get("together") else {}
            if methods := study.get("methods"):
                spec["study"]["methods"] = {name: _without_site(each) for name, each in methods.items()}
        spec |= {key: self._written(run, spec[key]) for key in ("job_conf", "study") if spec.get(key)}
        spec |= {"labels": self._aliases.labels(spec["labels"])} if spec.get("labels") else {}
        for key, is_worker in (("ps_ip", False), ("worker_ips", True)) if run.job.mode == "cluster" else ():
            hosts = Counter(each["host"] for each in run.config["processes"] if (each["role"] == WORKER) == is_worker)
            spec[key] = [f"{self._aliases.host(host)}:{count}" for host, count in hosts.items()]
        return {key: spec[key] for key in (*SHOWN_KEYS[:3], "ps_ip", "worker_ips", *SHOWN_KEYS[3:]) if spec.get(key)}


def _without_site(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return keys of job_conf without those that describe the author's accounts and network."""
    return {key: value for key, value in settings.items() if key.partition(".")[0] not in ("tracker", "ports")}


def _trackers(run: RunRecords) -> dict[str, list[str]]:
    """Return the trackers without their options. The user's code may call wandb only in a job that has it."""
    return {"tracker": run.conf["tracker"]} if run.conf.get("tracker") else {}


def _is_folder_axis(axis: str, run: RunRecords) -> bool:
    if axis == METHOD and not any((run.job.project.folder / axis).glob("*.y*ml")):  # such as a package of that name
        return False
    return axis not in {*run.conf, *VALUES, *GROUPS} and (run.job.project.folder / axis).is_dir()
