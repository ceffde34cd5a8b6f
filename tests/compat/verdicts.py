"""Record what today's code concludes about the stored runs of all releases.

    python -m tests.compat.verdicts

It writes releases/VERSION/verdicts.json. Run it after adding a correction, and check that only affected runs change.
"""

import hashlib
import json
import os
import tempfile
from pathlib import Path
from typing import Any
from unittest import mock

from kuiper.artifact.rerun import as_they_ran
from kuiper.cluster.prepare import releases
from kuiper.cluster.prepare.code import pack
from kuiper.cluster.prepare.compose import composed, spec_hash
from kuiper.cluster.runs import ledger
from kuiper.cluster.runs.watch import observe
from kuiper.cluster.study.finding import Finding
from kuiper.cluster.study.reuse import search
from kuiper.config.load import load
from kuiper.identity.configuration import configuration_key, hashed_sections
from kuiper.spec.job import Spec
from tests.compat.stored import RELEASES, RUN_ID, VERSIONS, unpack


def verdicts(home: Path) -> dict[str, dict[str, Any]]:
    """Return the identity, caveats and reuse verdicts of each run in an unpacked home folder, by job name."""
    ledger.register(home / "logs")
    jobs = [job for job in ledger.jobs() if job.run_dir.is_relative_to(home / "logs")]
    found = {job.job_name: {"identity": _identity(job, home), "caveats": status.caveats}
             for job, status in zip(jobs, observe(jobs), strict=True)}
    digest = releases.package_digest(pack().record["files"])
    paths = [path for path in sorted(home.glob("specs/*.yml")) if path.stem != "moved"]  # It names a host that does not exist.
    submits = [(spec, composed(spec, spec.mode == "simulate")) for spec in map(_upgraded_spec, paths)]
    for _, wanted in submits:  # A study may have reused the runs of any other.
        _give_local_hashes(jobs, wanted)
    for spec, wanted in submits:
        for key, accept_code in (("reuse", False), ("reuse with --accept-code", True)):
            with mock.patch.dict(releases.RELEASES, today=digest):  # Users get a release, also if this checkout is none.
                findings = search(wanted, accept_code, partial=bool(spec.study and spec.study.search))
            for finding in findings:
                found.setdefault(finding.spec.job_name, {})[key] = _verdict(finding)
    return dict(sorted(found.items()))


def _upgraded_spec(path: Path) -> Spec:
    """Return a stored spec after the upgrade steps: it writes the old defaults, and has today's spellings."""
    jobs = ledger.find(path.stem)
    if "task" in ledger.config_of(jobs[0])["conf"]:
        return as_they_ran(load(path, ["study.search.halving=null"] if path.stem == "search" else []), jobs)
    # The runs of 0.1.0 are never reused, whatever their defaults were.
    return load(path, ["algorithm=parameter_server", "worker_momentum=0.9"] if path.stem == "byzantine" else [])


def _identity(job: ledger.Job, home: Path) -> str:
    config = ledger.config_of(job)
    text = configuration_key(config) + json.dumps(hashed_sections(config), sort_keys=True)
    return hashlib.sha256(RUN_ID.sub(b"", text.replace(str(home), "~").encode())).hexdigest()[:12]


def _give_local_hashes(jobs: list[ledger.Job], wanted: list[Any]) -> None:
    """Replace the stored hashes, which cover the paths of another home folder."""
    by_name = {job.job_name: job for job in jobs}
    for spec, config in wanted:
        if job := by_name.get(spec.job_name):
            stored = ledger.config_of(job)
            as_released = {key: value for key, value in config["job"].items() if key in stored["job"]}
            job.spec_hash = spec_hash(spec, config | {"job": as_released, "conf": stored["conf"]})
            job.save()


def _verdict(finding: Finding) -> str:
    """Describe a finding without the names of kuiper's files, which each release changes."""
    obstacles = list(dict.fromkeys("other code" if each.startswith("kuiper/") else each for each in finding.obstacles))[:3]
    parts = [
        finding.need.value,
        "degraded" if finding.degraded else "",
        f"wrong: {finding.fault}" if finding.wrong else "",
        "other code" if finding.files else "",
        *finding.keys,
        "continued" if finding.resumable else "",
        f"not continued: {', '.join(obstacles) or finding.doubt}" if finding.interrupted and not finding.resumable else "",
    ]
    return "; ".join(filter(None, parts))


if __name__ == "__main__":
    for version in VERSIONS:
        with tempfile.TemporaryDirectory() as folder:
            unpack(version, Path(folder))
            os.environ |= {"HOME": folder, "XDG_STATE_HOME": f"{folder}/state"}
            os.chdir(folder)
            lines = [f" {json.dumps(name)}: {json.dumps(each)}" for name, each in verdicts(Path(folder)).items()]
        (RELEASES / version / "verdicts.json").write_text("{\n" + ",\n".join(lines) + "\n}\n")
