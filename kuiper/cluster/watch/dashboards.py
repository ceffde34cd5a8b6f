"""The wandb run of a job as the submitter sees it: its URL, or the offline folders that are still to be uploaded."""

import json
import os
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote

from kuiper._base.versions import release
from kuiper.cluster.credentials import BASE_URL, CLOUD, Login, has_login, login_secrets, own_server, stored_login
from kuiper.cluster.files import read_json
from kuiper.cluster.launchers.choice import request_of
from kuiper.cluster.runs.ledger import Job, config_of
from kuiper.errors import HostError
from kuiper.files.yaml_text import parse
from kuiper.results.wandb_run import FORWARD, KEY, OFFLINE_RUNS, STATE, WandbRun
from kuiper.results.wandb_sync import OFFLINE_COPY, UPLOADED, is_partly_synced, offline_logs, record_stamp
from kuiper.results.wandb_trial import trial_of
from kuiper.spec.hostnames import LOCAL
from kuiper.work.folder import WORK

_DEFAULT_SERVER = "https://api.wandb.ai"
_ASK_SECONDS = 3.0
_ONLINE = "`tracker: {wandb: {mode: online}}`"
_SECRET = f"`secrets: [{KEY}]`"


class Forecast(NamedTuple):
    """The wandb project that a job will upload to, and advice for the user; either may be empty."""

    project_url: str = ""
    advice: str = ""

    def url(self, job: Job) -> str:
        """Return the URL of a job's run, "" if it is not known."""
        return self.project_url and f"{self.project_url}/runs/{trial_of(config_of(job)).get('id', job.run_id)}"


def forecast(job: Job) -> Forecast:
    """Predict what the wandb tracker of a job that was just submitted will do. It has not started yet."""
    first = job.processes[0]
    try:
        if b"wandb" not in (text := job.paths.config.read_bytes()):  # most jobs need no parser
            return Forecast()
        config, order = parse(text), json.loads(job.host(first).get(job.at(first).agent))
    except OSError, HostError:
        return Forecast()
    if "wandb" not in config["conf"]["tracker"]:
        return Forecast()
    chosen = config["job"].get("wandb", {}).get("mode")
    if chosen == "offline":
        return Forecast()
    if mode := order.get("env", {}).get("WANDB_MODE"):
        cause = f"WANDB_MODE is {mode}" if os.environ.get("WANDB_MODE") else f"of `wandb {mode}`"
        return Forecast(advice=f"wandb uploads nothing, because {cause}")
    later = f"`kuiper status {job.series or job.job_name}` shows the URL once an online run has started"
    if chosen == FORWARD:
        return _forwarded(WandbRun.of(config, os.environ), job, later)
    secret = "" if first.host == LOCAL or KEY in order["secrets"] else f" and {_SECRET}"
    login = "" if has_login() else "run `wandb login` and "
    go_online = f"to upload while a job runs, {login}write {_ONLINE}{secret}"
    if any("wandb" in command.lower() for command in order["setup_commands"]):
        return Forecast(advice=f"wandb: {later}" + ("" if chosen else f"; {go_online}"))
    environ = _environment(config, order["secrets"], first.host)
    run = WandbRun.of(config, environ)
    if run.uploads:
        return _online(run, environ, first.host, later)
    return Forecast(advice=f"wandb logs offline; {go_online}")


def _forwarded(run: WandbRun, job: Job, later: str) -> Forecast:
    """Predict the project of a run that this machine uploads."""
    if not has_login():
        return Forecast(advice="warning: wandb has no login on this machine to forward metrics; run `wandb login`")
    url, advice = _online(run, os.environ, LOCAL, later)
    watch = f"wandb gets the metrics while `--follow` or `kuiper wait {job.series or job.job_name}` runs"
    return Forecast(url, "\n".join(filter(None, [watch, advice])))


def _online(run: WandbRun, environ: Mapping[str, str], host: str, later: str) -> Forecast:
    """Predict the project of an online run on a host. `later` says how to find a URL that cannot be predicted."""
    stored, server = stored_login(), own_server()
    key = environ.get(KEY) or (stored.key if stored and host == LOCAL else "")
    if not key and host == LOCAL:
        remedy = f"write {_SECRET}" if KEY in os.environ else "run `wandb login`"
        return Forecast(advice=f"warning: wandb has no login and will log offline; {remedy}")
    if key and host != LOCAL and server and server not in CLOUD and BASE_URL not in environ:
        return Forecast(advice=f"warning: {host} gets your wandb key without its server; add {BASE_URL} to `secrets`")
    server = server or (stored.server if stored else _DEFAULT_SERVER)
    entity = run.entity or (key and _default_entity(Login(server, key)))
    advice = [] if key else [f"wandb uses the login on {host}, or logs offline without one; {_SECRET} sends yours"]
    if not entity:
        return Forecast(advice="\n".join([*advice, f"wandb: {later}"]))
    app = CLOUD.get(server) or server.replace("://api.", "://app.")
    return Forecast(f"{app}/{quote(entity)}/{quote(run.project)}", "\n".join(advice))


def _environment(config: Mapping[str, Any], secrets: Sequence[str], host: str) -> dict[str, str]:
    """Return the variables that rank 0 gets from this machine."""
    withheld = request_of(config["job"].get("launcher", {})).withheld
    inherited = {name: value for name, value in os.environ.items() if host == LOCAL and name not in withheld}
    named = {name: os.environ[name] for name in secrets if name in os.environ}
    return {**inherited, **login_secrets(secrets), **named}


def _default_entity(login: Login) -> str:
    """Ask the server for the user's default entity; "" if it does not answer in time."""
    import base64
    import urllib.request

    found = []

    def ask() -> None:
        with suppress(Exception):  # of any kind: the job itself reports a server that fails
            query = json.dumps({"query": "query Viewer { viewer { entity } }"}).encode()
            request = urllib.request.Request(f"{login.server}/graphql", query, {"Content-Type": "application/json"})
            credential = base64.b64encode(f"api:{login.key}".encode()).decode()
            request.add_unredirected_header("Authorization", f"Basic {credential}")
            with urllib.request.urlopen(request, timeout=_ASK_SECONDS) as answer:
                found.append(str(json.load(answer)["data"]["viewer"]["entity"] or ""))

    asking = threading.Thread(target=ask, daemon=True)  # the timeout of urlopen does not cover name resolution
    asking.start()
    asking.join(_ASK_SECONDS)
    return found[0] if found else ""


def unsynced(job: Job) -> list[Path]:
    """List the offline runs of a job on this machine that `wandb sync` has yet to upload."""
    folder = job.paths.process(job.processes[0].name).folder
    runs = [] if _is_beyond_sync(folder) else sorted(folder.glob(OFFLINE_RUNS))
    for work in (job.run_dir / WORK, *job.run_dir.glob(f"*/{WORK}")):  # Those of a script's own `wandb.init`.
        runs += sorted(work.glob(f"**/{OFFLINE_RUNS}"))
    return [run for run in runs if not any(run.glob("*.wandb.synced"))]


def is_incomplete(job: Job) -> bool:
    """Return True if wandb lacks steps of an offline run that must be uploaded from the job's record."""
    folder = job.paths.process(job.processes[0].name).folder
    stamp = folder / UPLOADED
    return _is_beyond_sync(folder) and not (stamp.exists() and stamp.read_bytes() == record_stamp(folder))


def is_uploaded(job: Job) -> bool:
    """Return True if the offline runs of a job are on this machine, and wandb has all their steps."""
    has_logs = bool(offline_logs(job.paths.process(job.processes[0].name).folder))
    return has_logs and not unsynced(job) and not is_incomplete(job)


def _is_beyond_sync(folder: Path) -> bool:
    logs = offline_logs(folder)
    if any(OFFLINE_COPY in log.stem for log in logs):
        return True
    if len(logs) > 1:  # Old versions of wandb write the log of a resumed job over the earlier steps.
        from importlib.metadata import PackageNotFoundError, version

        with suppress(PackageNotFoundError):
            if release(version("wandb")) < (0, 31):
                return True
    return any(is_partly_synced(log) or (folder / UPLOADED).exists() for log in logs)


def fallback_reason(job: Job) -> str:
    """Return why an online run went offline, according to the files on this machine; "" if it did not."""
    return str((read_json(job.paths.process(job.processes[0].name).folder / STATE) or {}).get("offline", ""))
