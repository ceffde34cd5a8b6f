"""The options of `tracker`, the login of wandb, and what `submit` says about them."""

import json
import os
from pathlib import Path
from typing import Any

import pytest

from kuiper.cluster.credentials import secret_values
from kuiper.cluster.hosts.connect import LocalHost
from kuiper.cluster.prepare.compose import spec_hash
from kuiper.cluster.runs.ledger import HostRun, Job
from kuiper.cluster.watch.dashboards import forecast
from kuiper.config.compose import compose, dump
from kuiper.config.load import load
from kuiper.errors import SpecError
from kuiper.results.wandb_run import WandbRun
from kuiper.spec.address import Address
from kuiper.spec.placement import PlacedProcess
from kuiper.spec.schema import InvalidSpec
from tests.wandb_server import KEY, WandbServer, log_in, serve  # noqa: F401 - the fixture `server`

SPEC = """
job_name: j
ps_ip: localhost
worker_ips: [localhost]
job_conf: {algorithm: parameter_server, num_workers: 2, model: softmax, dataset: iris, steps: 2, tracker: %s}
"""
ONLINE = "{wandb: {mode: online}}"
NAMED = ["WANDB_API_KEY"]


def composed(folder: Path, tracker: str, *overrides: str) -> dict[str, Any]:
    (folder / "conf.yml").write_text(SPEC % tracker)
    return compose(load(folder / "conf.yml", overrides))


@pytest.mark.parametrize(("tracker", "overrides", "names", "options"), [
    ("wandb", [], ["wandb"], None),
    ("{wandb: {mode: online, project: p, entity: e}}", [], ["wandb"], {"mode": "online", "project": "p", "entity": "e"}),
    ("[{wandb: {project: p}}, tensorboard]", [], ["wandb", "tensorboard"], {"project": "p"}),
    ("{wandb: , tensorboard: {}}", [], ["wandb", "tensorboard"], None),
    ("none", ["tracker.wandb.mode=online"], ["wandb"], {"mode": "online"}),
    ("{wandb: {mode: online, project: p}}", ["tracker.wandb.mode=offline"], ["wandb"], {"mode": "offline", "project": "p"}),
    (ONLINE, ["tracker=none"], [], None),
])
def test_forms(tracker: str, overrides: list[str], names: list[str], options: Any, tmp_path: Path) -> None:
    config = composed(tmp_path, tracker, *overrides)
    assert (config["conf"]["tracker"], config["job"].get("wandb")) == (names, options)


@pytest.mark.parametrize(("tracker", "says"), [
    ("{wandb: {mode: live}}", "tracker.wandb.mode is 'live', and must be one of online, offline, forward"),
    ("{wandb: {projet: p}}", "did you mean 'project'?"),
    ("{wandb: {project: a/b}}", "without / \\ # ? % or :"),
    ("{wandb: {entity: 3}}", "tracker.wandb.entity is 3"),
    ("{wandb: {api_key: hidden}}", "run `wandb login`"),
    ("{wandb: online}", "write `tracker: {wandb: {mode: online"),
    ("{mode: online}", "write `tracker: {wandb: {mode: online"),
    ("{wand: {}}", "did you mean 'wandb'?"),
    ("{tensorboard: {mode: online}}", "is not an option of tensorboard"),
])
def test_wrong_options(tracker: str, says: str, tmp_path: Path) -> None:
    with pytest.raises(InvalidSpec) as caught:
        composed(tmp_path, tracker)
    assert says in str(caught.value) and "conf.yml:5" in str(caught.value) and "hidden" not in str(caught.value)


def test_going_online_does_not_run_finished_jobs_again(tmp_path: Path) -> None:
    configs = [composed(tmp_path, tracker) for tracker in ("wandb", ONLINE)]
    assert len({spec_hash(load(tmp_path / "conf.yml"), config) for config in configs}) == 1


@pytest.mark.parametrize(("mode", "environ", "uploads"), [
    (None, {}, False),
    (None, {"WANDB_API_KEY": KEY}, True),
    (None, {"WANDB_MODE": "online"}, True),
    ("online", {}, True),
    ("online", {"WANDB_MODE": "offline"}, False),
    ("online", {"WANDB_MODE": "disabled"}, False),
    ("offline", {"WANDB_API_KEY": KEY, "WANDB_MODE": "online"}, False),
])
def test_when_a_run_uploads(mode: str | None, environ: dict[str, str], uploads: bool) -> None:
    assert WandbRun.of({"job": {"wandb": {"mode": mode}}}, environ).uploads == uploads


def test_the_login_is_a_secret_only_by_name_and_turns_no_upload_on(server: WandbServer, monkeypatch: pytest.MonkeyPatch) -> None:
    log_in(server)
    assert secret_values([]) == {} and secret_values(["HOME"]) == {"HOME": os.environ["HOME"]}
    values = secret_values(NAMED)
    assert (values["WANDB_API_KEY"], values["WANDB_BASE_URL"]) == (KEY, server.url)
    assert not WandbRun.of({"job": {}}, values).uploads
    monkeypatch.setenv("WANDB_API_KEY", "exported")
    assert secret_values(NAMED) == {"WANDB_API_KEY": "exported"}


@pytest.mark.parametrize("machine", ["api.wandb.ai", "api.forge.coreweave.com"])
def test_the_login_of_the_hosted_service_is_found(machine: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("WANDB_BASE_URL")
    Path(os.environ["NETRC"]).write_text(f"machine other login a password b\nmachine {machine} login user password {KEY}\n")
    values = secret_values(NAMED)
    assert values["WANDB_API_KEY"] == KEY and "WANDB_BASE_URL" not in values


@pytest.mark.parametrize("netrc", [b"", b"default login ann password other", b"machine api.wandb.ai password cloud", b"\xff\0 {"])
def test_no_other_password_is_taken_for_the_key(netrc: bytes) -> None:
    Path(os.environ["NETRC"]).write_bytes(netrc)
    with pytest.raises(SpecError, match="WANDB_API_KEY not in the environment") as caught:
        secret_values(NAMED)
    assert "wandb login" in caught.value.remedy


@pytest.mark.parametrize(("tracker", "host", "secrets", "state", "project", "advice"), [
    ("none", "localhost", [], "logged in", "", ""),
    ("wandb", "localhost", [], "logged in", "", "runs, write `tracker: {wandb: {mode: online}}`"),
    ("wandb", "localhost", [], "logged out", "", "run `wandb login` and write `tracker: {wandb: {mode: online}}`"),
    ("wandb", "away", [], "logged in", "", "{mode: online}}` and `secrets: [WANDB_API_KEY]`"),
    ("wandb", "away", NAMED, "logged in", "", "wandb logs offline"),
    ("{wandb: {mode: offline}}", "localhost", [], "logged in", "", ""),
    (ONLINE, "localhost", [], "logged in", "/ann/kuiper", ""),
    (ONLINE, "away", NAMED, "logged in", "/ann/kuiper", ""),
    (ONLINE, "away", [], "logged in", "", "uses the login on away"),
    (ONLINE, "localhost", [], "logged out", "", "run `wandb login`"),
    (ONLINE, "localhost", [], "down", "", "`kuiper status j` shows the URL"),
    ("{wandb: {mode: online, entity: team, project: p}}", "localhost", [], "down", "/team/p", ""),
])
def test_what_submit_says(tracker: str, host: str, secrets: list[str], state: str, project: str, advice: str,
                          tmp_path: Path, server: WandbServer, monkeypatch: pytest.MonkeyPatch) -> None:
    if state != "logged out":
        log_in(server)
    server.failures = int(state == "down")
    job = Job(tmp_path, "j", "1", "cluster", 0.0, 1.0, [PlacedProcess("ps", host)], [HostRun(Address(host), str(tmp_path))])
    monkeypatch.setattr(Job, "host", lambda *_: LocalHost(host))
    job.paths.config.write_text(dump(composed(tmp_path, tracker)))
    (tmp_path / "ps").mkdir()
    (tmp_path / "ps" / "agent.json").write_text(json.dumps({"secrets": secrets, "setup_commands": []}))
    found = forecast(job)
    assert found.url(job) == (project and f"{server.url}{project}/runs/1")
    assert advice in found.advice and bool(advice) == bool(found.advice)
    assert ("wandb login" in found.advice) == (state == "logged out")
    assert tracker == ONLINE or not server.requests
