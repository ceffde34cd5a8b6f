"""A small server on localhost that speaks enough of wandb's protocol for the real client: GraphQL and the file stream.

A run's history is a file of lines. The client sends each batch with the offset of its first line, so a batch that is
sent twice is stored once. The server removes no duplicate steps: whatever a client appends is there to be counted.
"""

import base64
import gzip
import json
import os
import re
import threading
from collections.abc import Iterator
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import pytest

KEY = "0123456789abcdef" * 2 + "01234567"
ENTITY = "ann"
"""The default entity of the user with that key."""


@dataclass
class Run:
    lines: list[str] = field(default_factory=list)
    summary: str = "{}"
    exit_code: int | None = None
    tags: list[str] = field(default_factory=list)
    group: str | None = None
    name: str | None = None
    sweep: str | None = None
    config: str = "{}"
    stopped: bool = False
    """Set it to press the Stop button."""

    def points(self, name: str) -> list[tuple[int, float]]:
        """Step and value of each row that has a metric."""
        return [(row["step"], row[name]) for row in map(json.loads, list(self.lines)) if name in row]


class WandbServer(ThreadingHTTPServer):
    """
    Attributes:
        runs: by "entity/project/id".
        requests: the GraphQL operation or the path of each request.
        failures: how many of the next requests are answered with 503.
        elsewhere: what was asked of it as a proxy, for other hosts. It passes nothing on.
        command, trials: of a sweep; an idle agent gets the parameters of the next trial.
        pruned: ids of the trials that agents are told to stop.
        is_cancelled: True tells agents to exit.
    """

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.runs: dict[str, Run] = {}
        self.requests: list[str] = []
        self.failures: float = 0
        self.elsewhere: list[str] = []
        self.command: list[str] = []
        self.trials: dict[str, dict[str, Any]] = {}
        self.pruned: set[str] = set()
        self.is_cancelled = False

    def environment(self) -> dict[str, str]:
        """Variables that keep a client from contacting anything but this server."""
        return {
            "WANDB_BASE_URL": self.url, "WANDB_ERROR_REPORTING": "false", "HTTP_PROXY": self.url, "HTTPS_PROXY": self.url,
            "NO_PROXY": "127.0.0.1,localhost", "WANDB_X_DISABLE_STATS": "true", "WANDB_X_DISABLE_META": "true",
            "WANDB_X_STATS_COREWEAVE_METADATA_BASE_URL": self.url,
        }

    def handle_error(self, request: Any, client_address: Any) -> None:
        """A client that is killed resets its connections."""

    def graphql(self, name: str, given: dict[str, Any]) -> dict[str, Any]:
        entity, project = given.get("entity") or ENTITY, given.get("project")
        path = f"{entity}/{project}/{given.get('name')}"
        model = {"id": "p", "name": project, "entity": {"id": "e", "name": entity}}
        if name == "RunResumeStatus":
            run = self.runs.get(path)
            return {"model": {**model, "bucket": run and {
                "id": path, "name": given["name"], "summaryMetrics": run.summary, "historyLineCount": len(run.lines),
                "historyTail": json.dumps(run.lines[-1:]), "logLineCount": 0, "eventsLineCount": 0, "eventsTail": "[]",
                "config": "{}", "tags": [], "wandbConfig": '{"t": {}}'}}}
        if name == "UpsertBucket":
            path = given.get("id") or path
            entity, project, run_id = path.split("/")
            run = self.runs.setdefault(path, Run())
            run.group = given.get("groupName") or run.group
            run.name = given.get("displayName") or run.name
            run.sweep, run.config = given.get("sweep") or run.sweep, given.get("config") or run.config
            if given.get("tags") is not None:
                run.tags = given["tags"]
            return {"upsertBucket": {"inserted": not run.lines, "bucket": {
                "id": path, "name": run_id, "displayName": run_id, "historyLineCount": len(run.lines),
                "project": {"id": "p", "name": project, "entity": {"id": "e", "name": entity}}}}}
        if name == "CreateRunFiles":
            return {"createRunFiles": {"runID": "r", "uploadHeaders": [], "files": []}}
        if name == "RunStoppedStatus":
            return {"project": {"run": {"stopped": any(
                run.stopped for at, run in list(self.runs.items()) if at.endswith(f"/{given['runId']}"))}}}
        if name == "SweepWithRuns":
            return {"project": {"sweep": {
                "id": "s", "name": "s", "state": "RUNNING", "runs": {"edges": []}, "config": json.dumps({"command": self.command})}}}
        if name == "ServerFeaturesQuery":
            return {"serverInfo": {"features": []}}
        if name == "CreateAgent":
            return {"createAgent": {"agent": {"id": "a"}}}
        if name == "Heartbeat":
            return {"agentHeartbeat": {"agent": {"id": "a"}, "commands": json.dumps(self.commands(json.loads(given["runState"])))}}
        if "viewer" in name.lower() or "entity" in name.lower():
            return {"viewer": {"id": "u", "entity": ENTITY, "username": ENTITY, "name": ENTITY, "email": "", "admin": False,
                               "deletedAt": None, "flags": "{}", "teams": {"edges": []}, "apiKeys": {"edges": []}}}
        return {}

    def commands(self, running: dict[str, bool]) -> list[dict[str, Any]]:
        if self.is_cancelled:
            return [{"type": "exit"}]
        if running or not self.trials:
            return [{"type": "stop", "run_id": run_id} for run_id in self.pruned.intersection(running)]
        values = self.trials.pop(run_id := next(iter(self.trials)))
        return [{"type": "run", "run_id": run_id, "program": "", "args": {key: {"value": one} for key, one in values.items()}}]

    def stream(self, path: str, body: dict[str, Any]) -> Run:
        run, files = self.runs[path], body.get("files", {})
        if batch := files.get("wandb-history.jsonl"):
            run.lines[batch["offset"] : batch["offset"] + len(batch["content"])] = batch["content"]
        if batch := files.get("wandb-summary.json"):
            run.summary = batch["content"][-1]
        if body.get("complete"):
            run.exit_code, run.stopped = body.get("exitcode"), False
        return run


class _Handler(BaseHTTPRequestHandler):
    server: WandbServer

    def do_POST(self) -> None:
        self.path = self.path.removeprefix(self.server.url)  # Old versions of `wandb sync` ignore NO_PROXY.
        if not self.path.startswith("/"):
            return self.do_CONNECT()
        data = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        body = json.loads(gzip.decompress(data) if self.headers.get("Content-Encoding") == "gzip" else data)
        operation = re.search(r"(?:query|mutation)\s+(\w+)", body.get("query", ""))
        self.server.requests.append(operation[1] if operation else self.path)
        if self.server.failures > 0:
            self.server.failures -= 1
            return self.answer(503, {"error": "service unavailable"})
        if self.headers.get("Authorization") != "Basic " + base64.b64encode(f"api:{KEY}".encode()).decode():
            return self.answer(401, {"errors": [{"message": "user is not logged in"}]})
        if operation:
            return self.answer(200, {"data": self.server.graphql(operation[1], body.get("variables") or {})})
        run = self.server.stream(unquote(self.path).removeprefix("/files/").removesuffix("/file_stream"), body)
        self.answer(200, {"exitcode": None, "limits": {}, "stopped": run.stopped})

    def do_CONNECT(self) -> None:
        self.server.elsewhere.append(self.path)
        self.answer(403, {})

    do_GET = do_CONNECT

    def answer(self, code: int, content: dict[str, Any]) -> None:
        data = json.dumps(content).encode()
        self.send_response(code)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def log_message(self, *_: Any) -> None:
        pass


@pytest.fixture(autouse=True, name="server")
def serve(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[WandbServer]:
    """Run a server, and point this process's environment at it. Nobody is logged in."""
    for name in [name for name in os.environ if name.startswith("WANDB_") or name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    with WandbServer() as server:
        own = {f"WANDB_{kind}_DIR": str(tmp_path / "wandb-home") for kind in ("CONFIG", "CACHE", "DATA")}
        for name, value in {**server.environment(), **own, "NETRC": str(tmp_path / "netrc")}.items():
            monkeypatch.setenv(name, value)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
    assert not server.elsewhere


def log_in(server: WandbServer, key: str = KEY) -> None:
    """Write what `wandb login` writes."""
    Path(os.environ["NETRC"]).write_text(f"machine 127.0.0.1:{server.server_port}\n  login user\n  password {key}\n")
