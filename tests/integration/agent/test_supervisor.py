"""The agent of one process, with real processes of a few lines of Python or sh."""

import json
import os
import shlex
import signal
import socket
import subprocess
import sys
import time

import pytest

from kuiper.agent import files, processes, supervisor
from tests.support.agents import RUN_ID, Case, sh, until


def test_a_run_that_succeeds_outlives_its_starter_and_is_started_once(case: Case) -> None:
    waits = [*sh('echo begin; until test -e "$0/go"; do sleep 0.05; done; echo end'), str(case.folder)]
    began = time.time()
    assert case.start(waits) == "ready"
    assert case.agent("start", str(case.folder)).stdout.strip() == "already supervised"
    proc, lock = case.json("proc.json"), case.json("agent.lock")
    assert processes.alive(proc) and processes.alive(lock)
    assert os.getsid(lock["pid"]) == lock["pid"] != os.getsid(0)
    assert began <= case.json("heartbeat")["time"] <= time.time()
    (case.folder / "go").touch()
    ended = case.ended()
    assert (ended["code"], ended["signal"], ended["reason"]) == (0, None, "finished")
    assert ended["first_error"] is None
    assert case.log == "begin\nend\n"
    assert case.agent("start", str(case.folder)).stdout.strip() == "already ended"
    assert case.log == "begin\nend\n"


def test_strings_reach_the_process_as_they_are(case: Case) -> None:
    hostile = ["a b", "$(touch hacked)", "; touch hacked", "'\"`touch hacked`", "new\nline", "", "ü\\", "-n"]
    code = "import json, os, sys; print(json.dumps([sys.argv[1:], os.environ['HOSTILE'], os.getcwd()]))"
    home = case.folder.parent
    argv = [sys.executable, "-c", code, *hostile]
    setup = ["export FROM_SETUP='it works'", "echo \"$FROM_SETUP, $# arguments\""]
    case.start(argv, env={"HOSTILE": "\n".join(hostile)}, cwd=str(home), setup_commands=setup)
    assert case.ended()["code"] == 0, case.log
    said, values = case.log.splitlines()
    assert said == "it works, 0 arguments"
    assert json.loads(values) == [hostile, "\n".join(hostile), str(home)]
    assert not list(home.rglob("hacked"))


def test_a_setup_command_that_fails_is_the_first_error(case: Case) -> None:
    case.start(sh("echo never"), setup_commands=["true", "test 1 = 2 # 'unbalanced", "echo never"])
    ended = case.ended()
    assert (ended["code"], ended["reason"]) == (1, "failed")
    case_2 = Case(case.folder.parent / "worker_1")
    case_2.start(sh("echo never"), setup_commands=["true", "cd /nowhere"])
    assert case_2.ended()["first_error"] == "setup command failed: cd /nowhere"
    assert "never" not in case.log + case_2.log


@pytest.mark.parametrize("line", ["exit 0", "exit 124", "set -u; echo $NOT_SET", "nowhere activate base", "source <(echo exit 9)"])
def test_a_setup_command_that_ends_the_shell_has_failed(line: str) -> None:
    """Whatever code it ends with: 0 is no success of the process, and others mean something to those who ask."""
    done = subprocess.run(supervisor.with_setup(["set -e", "false || true", line], ["echo", "never"]), capture_output=True, text=True)
    assert (done.returncode, done.stdout) == (1, "") and done.stderr.endswith(f"setup command failed: {line}\n")


def test_setup_commands_leave_standard_input_to_the_process() -> None:
    commands = ["cat", "read answer || true", "(exit 3) || true", "trap 'exit 4' EXIT", "set -e"]
    done = subprocess.run(supervisor.with_setup(commands, ["cat"], choose=True), input="for it\n", capture_output=True, text=True)
    assert (done.returncode, done.stdout, done.stderr) == (0, "for it\n", "")


@pytest.mark.parametrize(("setup", "choose", "taken"), [
    (["PATH={env}:$PATH"], True, "{env}/python3"),
    (["export PATH={old}:$PATH", "rm {env}/python3", "PATH={env}:$PATH"], True, "{old}/python3"),
    (["PATH={env}:$PATH"], False, "given"), (["export A=b"], True, "given"), (["PATH=$PATH:{env}"], True, "given"),
], ids=["activated", "the first", "the spec names one", "another matter", "behind"])
def test_setup_commands_may_choose_the_python(setup: list[str], choose: bool, taken: str, case: Case) -> None:
    """As activating an environment does, unless the spec names one."""
    folders = {name: case.folder.parent / name for name in ("env", "old", "bin")}
    for folder in folders.values():
        folder.mkdir()
        for name in ("python3", "python"):
            (folder / name).write_text("#!/bin/sh\necho $0\n")
            (folder / name).chmod(0o755)
    words = {name: shlex.quote(str(folder)) for name, folder in folders.items()}
    case.start(sh("echo given"), choose_python=choose, env={"PATH": f"{folders['bin']}:/usr/bin:/bin"},
               setup_commands=[command.format(**words) for command in setup])
    assert case.ended()["code"] == 0 and case.log.strip() == taken.format(**folders)


@pytest.mark.quick(rows=1)
def test_secrets_are_read_once_and_removed(case: Case) -> None:
    (case.folder / "secrets.json").write_text('{"TOKEN": "s3cret"}')
    case.start(sh('test "$TOKEN" = s3cret'))
    assert case.ended()["code"] == 0
    assert not (case.folder / "secrets.json").exists()


def test_what_cannot_be_started(case: Case) -> None:
    case.start(["/no/such/python"])
    ended = case.ended()
    assert ended["reason"] == "not started" and "/no/such/python" in ended["first_error"]


def test_a_killed_process_and_what_it_left_in_a_session_of_its_own(case: Case) -> None:
    case.start(sh("setsid sleep 600 & wait"))
    until(lambda: len(processes.marked(KUIPER_RUN=RUN_ID, KUIPER_PROCESS="ps")) == 3)
    os.kill(case.json("proc.json")["pid"], signal.SIGKILL)
    ended = case.ended()
    assert (ended["code"], ended["signal"], ended["reason"]) == (None, 9, "failed")
    assert processes.marked(KUIPER_RUN=RUN_ID) == []


@pytest.mark.parametrize("error_json", [None, {"type": "QuorumLost", "message": "2 of 3"}])
def test_the_first_error(case: Case, error_json: dict[str, str] | None) -> None:
    code = "def f():\n  raise ValueError('loss is nan')\n"
    script = code + (
        "import traceback\n"
        "try: f()\nexcept ValueError: traceback.print_exc(); print('bye'); raise SystemExit(7)"
    )
    if error_json:
        path = str(case.folder / "error.json")
        script = f"import json; json.dump({error_json!r}, open({path!r}, 'w'))\n" + script
    case.start([sys.executable, "-u", "-c", script])
    ended = case.ended()
    assert ended["code"] == 7
    assert ended["first_error"] == ("QuorumLost: 2 of 3" if error_json else "ValueError: loss is nan")


@pytest.mark.parametrize(("line", "name", "expected"), [
    ("loading the data", "KILL", None), ("wandb: Loaded credentials", "SEGV", None), ("double free", "ABRT", "double free")])
def test_the_last_line_is_quoted_only_if_it_can_be_the_cause(case: Case, line: str, name: str, expected: str | None) -> None:
    case.start(sh(f"ulimit -c 0; echo '{line}'; kill -{name} $$"))
    assert case.ended()["first_error"] == expected


def test_an_error_of_an_attempt_before_is_not_told_again(case: Case) -> None:
    case.start([*sh('cd "$0"; test -e tried && kill -9 $$; touch tried; echo "ValueError: loss is nan"; exit 1'), str(case.folder)], retry=1)
    ended = case.ended()
    assert (ended["signal"], ended["attempts"], ended["first_error"]) == (9, 2, None)


def test_nothing_is_started_again_once_the_server_has_finished(case: Case) -> None:
    (case.folder / "finished").touch()
    worker = Case(case.folder.with_name("worker_1"))
    worker.start(sh("kill -9 $$"), retry=1)
    assert (worker.ended()["signal"], worker.ended()["attempts"]) == (9, 1)


def test_the_heartbeat_tells_of_a_suspended_process(case: Case) -> None:
    case.start(sh("kill -STOP $$"))
    until(lambda: case.json("heartbeat")["suspended"])
    os.kill(case.json("proc.json")["pid"], signal.SIGCONT)
    assert case.ended()["code"] == 0


def test_a_slow_start_is_no_hang_unless_it_is_suspended(case: Case) -> None:
    case.start([*sh('sleep 1.6; touch "$0/slept"; kill -STOP $$'), str(case.folder)], hang=0.1)
    assert case.ended()["first_error"] == "suspension for 0.1 s (on_failure.hang)" and (case.folder / "slept").exists()


def test_retry(case: Case) -> None:
    case.start([*sh('cd "$0"; echo x >> tries; test $(wc -l < tries) = 2')[:3], str(case.folder)], retry=2)
    ended = case.ended()
    assert (ended["code"], ended["attempts"]) == (0, 2)


def test_the_limit_of_a_hang_follows_the_longest_computation(case: Case) -> None:
    case.start([*sh("""echo '{"longest": 0.2}' > "$KUIPER_PULSE"; sleep 600""")], hang=0.1, hang_factor=10)
    assert case.ended()["first_error"] == "no progress for 2 s (recover)"


def test_a_new_checkpoint_refills_the_restarts_of_rank_0(case: Case) -> None:
    """The budget comes with its one restart used. Only the first two attempts get further."""
    used = {"checkpoint": 5, "blamed": [["worker_1"]]}
    script = 'mkdir -p "$0/checkpoint"; test $KUIPER_ATTEMPT -gt 1 || touch "$0/checkpoint/1$KUIPER_ATTEMPT.checkpoint"; exit 1'
    case.start([*sh(script), str(case.folder)], retry=1, failures=used)
    assert case.ended()["attempts"] == 3 and case.json("proc.json")["failures"] == {"checkpoint": 11, "blamed": [["ps"]]}


def test_a_stop_ends_the_pause_between_two_attempts(case: Case) -> None:
    case.start(sh("exit 1"), retry=9, failures={"checkpoint": 0, "blamed": [["ps"]] * 4})
    until(lambda: not processes.alive(case.json("proc.json")))
    case.stop()
    assert (case.ended()["reason"], case.ended()["attempts"]) == ("stopped", 1)


@pytest.mark.parametrize(("listens", "attempts"), [(True, 2), (False, 1)])
def test_no_process_restarts_after_a_server_on_another_host_has_ended(listens: bool, attempts: int, case: Case) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        files.write(endpoint := str(case.folder / "server.json"), {"host": "127.0.0.1", "port": server.getsockname()[1]})
        case.start([*sh('until test -e "$0/go"; do sleep 0.05; done; exit 4'), str(case.folder)], retry=1, server=endpoint)
        if not listens:
            server.shutdown(socket.SHUT_RD)  # it keeps the port, and refuses connections
        (case.folder / "go").touch()
        assert case.ended()["attempts"] == attempts


@pytest.mark.parametrize(("code", "told"), [(1, True), (3, True), (4, False), (100, False), (0, False)])
def test_the_server_is_told_of_a_process_that_failed_by_itself(code: int, told: bool, case: Case) -> None:
    """Also of one that is not started again, as a data set is missing; not where the job has failed."""
    case.start([*sh(f'test $# = 0 || exec touch "$0/told"; exit {code}'), str(case.folder)],
               server=str(case.folder / "endpoint.json"), final_codes=[3, 100], retry=0)
    assert case.ended()["code"] == code
    assert (case.folder / "told").exists() == told


def test_what_is_reserved_is_written_in_place(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    """As on a full disk: a new file cannot be begun."""
    path = case.folder / "exit.json"
    files.reserve(str(path))
    place = os.stat(files.RESERVED % path).st_ino
    monkeypatch.setattr(os, "urandom", bytes)
    (case.folder / f".exit.json.{bytes(8).hex()}.tmp").mkdir()  # where a new file would begin
    files.persist(str(path), {"code": 1}, tries=1)
    assert case.json("exit.json") == {"code": 1} and os.stat(path).st_ino == place


def test_duration(case: Case) -> None:
    for duration in (0.5, 5, 50):  # on a busy machine it may be over before the shell ignores SIGTERM
        trial = Case(case.folder.with_name(f"ps_{duration}"))
        trial.start(sh("trap '' TERM; echo ignored; sleep 600 & wait; sleep 600"), duration=duration, grace=0.5)
        ended = trial.ended()
        if "ignored" in trial.log:
            break
    assert (ended["reason"], ended["signal"], ended["error_cause"]) == ("duration", 9, "duration")
    assert f"{duration} s" in ended["first_error"]


def test_the_log_is_rotated_while_it_is_written(case: Case) -> None:
    code = "import os, sys, time\nwhile not os.path.exists(sys.argv[1]): print('x' * 99, flush=True); time.sleep(0.01)"
    case.start([sys.executable, "-c", code, str(case.folder / "log.1")], log_bytes=1000, log_keep=2)
    assert case.ended()["code"] == 0
    logs = sorted(path.name for path in case.folder.glob("log*"))
    assert logs == ["log", "log.1"]
    assert len(case.log) < len((case.folder / "log.1").read_text()) and set(case.log) <= {"x", "\n"}
