"""Reading nvidia-smi, choosing cards, and what `submit` and `doctor` make of them."""

import json
import os
import subprocess
import uuid
from pathlib import Path
from typing import Any

import pytest
import torch
import yaml

from kuiper.agent import cards as cards_module
from kuiper.agent import survey
from kuiper.agent.cards import NO_CARD, STARTED, WHOLE, Claim, Reading, claims, key_of, place, usable, user_name
from kuiper.agent.protocol import FIXED, MEASURED, NEVER
from kuiper.cluster.commands.doctor import _card
from kuiper.cluster.submit import submit
from kuiper.config.load import load
from kuiper.errors import SpecError
from kuiper.learner.device import device_of, fallback_warning
from tests.support.cards import NO_PID, Smi, gpu_order

ME, OTHER = os.getuid(), 3999999
MINE = Claim("GPU-a", ME, 3000, 1)
RUNNING = [MINE, Claim(STARTED, ME, 0, MINE.key)]
EXCLUSIVE, MPS = "Exclusive_Process", f"GPU-a, {NO_PID}, 30, nvidia-cuda-mps-server\n"


@pytest.fixture(autouse=True)
def _no_mps_daemon(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CUDA_MPS_PIPE_DIRECTORY", str(tmp_path))


def card(used: int = 0, index: int = 0, display: str = "Disabled", mode: str = "Default", busy: int | str = 0, total: int = 10000) -> str:
    return f"{index}, GPU-{'abc'[index]}, {total}, {used}, {total - used}, {mode}, {display}, [N/A], {busy}\n"


def hidden(*memories: int) -> str:
    return "".join(f"GPU-a, {NO_PID + number}, {memory}, [Not Found]\n" for number, memory in enumerate(memories))


def cards(listed: str, running: str = "", *claimed: Claim) -> Any:
    return Reading(lambda query, _: listed if "query-gpu" in query else running).cards(set(claimed))


def placed(found: Any, *orders: Any) -> list[int | None] | str:
    result = place(found, orders)
    return result if isinstance(result, str) else [one and one["index"] for one, _ in result]


@pytest.mark.parametrize(("listed", "running", "claimed", "outcome"), [
    (card(), "", [], [0]),
    (card(500), "GPU-a, OWN, 500, python\n", [], [0]),
    (card(7000), "GPU-a, OWN, 7000, python\n", [], "GPU 0 has 3000 of the 4000 MiB needed"),
    # Hidden processes and unlisted memory, as of a notebook in a container, block a card only while it computes.
    (card(420), hidden(420), [], [0]),
    (card(420, busy="[N/A]"), hidden(420), [], [0]),
    (card(2000), "", [], [0]),
    (card(7000), hidden(7000), [], "GPU 0 has 3000 of the 4000 MiB needed"),
    (card(500, busy=90), hidden(500), [], "GPU 0 is used by an unknown user"),
    (card(500, busy=90), f"GPU-a, {NO_PID}, [N/A], /opt/a, b/python\n", [], "GPU 0 is used by an unknown user"),
    (card(2000, busy=90), "", [], "GPU 0 is used by an unknown user"),
    (card(500, busy=30), f"GPU-a, {NO_PID}, 300, /usr/libexec/gnome-remote-desktop-daemon\n", [], [0]),
    (card(2000, display="Enabled", busy=30), "", [], [0]),
    # Our own processes may be the ones that compute.
    (card(2000, busy=90), "", RUNNING, [0]),
    (card(3500, busy=90), hidden(3000, 500), RUNNING, [0]),
    (card(3500, busy=90), hidden(500) + "GPU-a, OWN, 3000, python\n", [], [0]),
    (card(4000, busy=90), hidden(4000), RUNNING, [0]),
    # A job that is still starting is none of the hidden processes.
    (card(3000, busy=90), hidden(3000), [MINE], "GPU 0 is used by an unknown user"),
    (card(4000), hidden(4000), [MINE], "GPU 0 has 3000 of the 4000 MiB needed"),
    (card(30, busy=90), MPS, [], [0]),
    (card(30, mode=EXCLUSIVE), MPS, [MINE], [0]),
    (card(500, mode=EXCLUSIVE), "GPU-a, OWN, 500, python\n", [], "GPU 0 is in exclusive mode, and another process has it"),
    (card(), "", [MINE, MINE._replace(key=2), MINE._replace(key=3)], "GPU 0 has 1000 of the 4000 MiB needed"),
    (card(), "", [MINE._replace(user=OTHER)], f"GPU 0 is used by {OTHER}"),
    (card(mode="Exclusive_Process"), "", [MINE], "GPU 0 runs another job of yours"),
    ("0, GPU-a, [N/A], [N/A], [N/A], Default, Disabled, [N/A], [N/A]\n", "", [], [0]),
    ("0, GPU-a, [N/A], [N/A], [N/A], Default, Disabled, [N/A], [N/A]\n", "", [MINE], "GPU 0 runs another job of yours"),
])
def test_whether_a_card_fits(listed: str, running: str, claimed: list[Claim], outcome: Any) -> None:
    assert placed(cards(listed, running.replace("OWN", str(os.getpid())), *claimed), gpu_order(4000)) == outcome
    assert placed(cards(listed, running, *claimed), gpu_order(4000, waits=False)) == [0]


def test_memory_that_a_process_uses_is_not_counted_again_for_its_claim() -> None:
    markers = {"KUIPER_RUN": "run", "KUIPER_PROCESS": "ps"}
    with subprocess.Popen(["cat"], env=os.environ | markers, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        os.write(process.stdin.fileno(), b".")
        process.stdout.read(1)
        [found] = cards(card(2000), f"GPU-a, {process.pid}, 2000, cat\n", MINE._replace(key=key_of(markers)))
    assert (found["free"], found["available"], found["users"]) == (8000, 7000, [user_name(ME)])


def test_only_a_process_with_a_claim_announces_its_context(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KUIPER_RUN", str(uuid.uuid4()))
    monkeypatch.setattr(cards_module, "_held", held := [])
    claim = Claim(f"GPU-{uuid.uuid4()}", ME, 3000, key_of(os.environ))

    def users() -> list[str]:
        return cards(*(text.replace("GPU-a", claim.uuid) for text in (card(500, busy=90), hidden(500))), *claims())[0]["users"]

    cards_module.announce_context()
    with claim.hold():
        assert "an unknown user" in users()
        cards_module.announce_context()
        with held.pop():
            assert users() == [user_name(ME)]


def test_compute_modes_limit_the_processes_of_a_card(tmp_path: Path) -> None:
    exclusive, prohibited = card(mode=EXCLUSIVE) + card(0, 1, mode=EXCLUSIVE), cards(card(mode="Prohibited") + card(500, 1))
    assert placed(cards(exclusive), *[gpu_order()] * 3) == [0, 1, None]
    assert placed(prohibited, gpu_order(), gpu_order()) == [1, 1] and placed(prohibited, gpu_order(index=0)) == [None]
    (tmp_path / "control").touch()  # of the MPS daemon, whose server has not started yet
    assert placed(cards(exclusive), *[gpu_order()] * 3) == [0, 1, 0]


def test_a_process_that_the_compute_mode_leaves_no_card_says_so(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(survey, "DRIVER", str(tmp_path))
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "0")
    monkeypatch.setenv("KUIPER_GPU", NO_CARD)
    assert device_of([{"host": "node", "device": "auto"}], 0) == "cpu" and "compute mode" in fallback_warning()
    with pytest.raises(SpecError, match="is cuda, and on node the compute mode"):
        device_of([{"host": "node", "device": "cuda"}], 0)


def test_a_small_display_card_is_taken_only_by_name_or_alone() -> None:
    small = card(display="Enabled", total=2048)
    assert placed(cards(small + card(0, 1)), gpu_order(), gpu_order()) == [1, 1]
    assert placed(cards(small + card(0, 1)), gpu_order(index=0)) == [0]
    assert placed(cards(small), gpu_order()) == [0]
    assert sorted(placed(cards(card(display="Enabled") + card(0, 1)), gpu_order(), gpu_order())) == [0, 1]


def test_processes_spread_over_the_cards_that_fit() -> None:
    found = cards(card(500, busy=90) + card(0, 1) + card(100, 2), hidden(500))
    assert placed(found, *[gpu_order(4000)] * 4) == [1, 2, 1, 2]
    assert placed(found, gpu_order(), gpu_order(index=1)) == [2, 1]
    assert placed(found, gpu_order(index=0)) == "GPU 0 is used by an unknown user"
    assert placed(found, gpu_order(waits=False)) == [1]
    assert isinstance(placed(found, *[gpu_order(4000)] * 5), str)
    assert placed(cards(card(), "", MINE), gpu_order(alone=True)) == "GPU 0 runs another job of yours"


@pytest.mark.parametrize(("peak", "claim"), [(400, 500), (3600, 4500), (4000, 4500), (5000, 5000), (5001, WHOLE), (20000, WHOLE)])
def test_a_claim_is_the_peak_plus_a_quarter_while_two_fit_and_the_whole_card_beyond_half(peak: int, claim: int) -> None:
    order = gpu_order(peak, is_peak=True)
    [(_, claimed)] = place(cards(card()), [order])
    assert claimed == claim
    assert (placed(cards(card(), "", MINE._replace(memory=claim)), order) == [0]) == (claim != WHOLE)


def test_a_large_job_waits_for_the_card_that_can_hold_it() -> None:
    found = cards(card() + card(0, 1, total=40000), "", Claim("GPU-b", ME, WHOLE, 1))
    assert placed(found, gpu_order(15000, is_peak=True)) == "GPU 0 has 10000 of the 15000 MiB needed; GPU 1 runs another job of yours"


def test_memory_that_the_driver_does_not_list_is_not_counted_again_for_a_claim() -> None:
    assert [cards(card(2000), "", *claimed)[0]["available"] for claimed in (RUNNING, [MINE])] == [7000, 5000]


def test_a_job_shares_a_card_with_its_own_processes_that_another_queue_has_started() -> None:
    server, worker, other = (key_of({"KUIPER_RUN": run, "KUIPER_PROCESS": name}) for run, name in [("a", "ps"), ("a", "worker_1"), ("b", "ps")])
    reading, held = Reading(lambda query, _: card() if "query-gpu" in query else ""), {Claim("GPU-a", ME, WHOLE, server)}
    assert [placed(reading.cards(held, key), gpu_order(alone=True)) for key in (worker, other)] == [[0], "GPU 0 runs another job of yours"]


def test_a_job_that_does_not_wait_for_others_still_waits_for_its_own_study() -> None:
    found = cards(card() + card(0, 1), "", Claim("GPU-a", ME, WHOLE, 1), Claim("GPU-b", OTHER, WHOLE, 2))
    [(chosen, _)] = place(found, [gpu_order(alone=True, waits=False)], {"GPU-a"})
    assert chosen["index"] == 1 and isinstance(place(found, [gpu_order(alone=True, waits=False)], {"GPU-a", "GPU-b"}), str)


def test_a_job_that_can_never_fit_waits_only_for_an_empty_card() -> None:
    assert placed(cards(card(100)), gpu_order(12000)) == [0]
    assert isinstance(placed(cards(card(), "", MINE), gpu_order(12000)), str)


@pytest.mark.parametrize(("mask", "indices"), [
    (None, [0, 1, 2]), ("2,0", [2, 0]), ("GPU-b", [1]), ("", []), ("1,7,2", [1]), ("-1", []), ("MIG-1234", []),
])
def test_the_mask_selects_cards(mask: str | None, indices: list[int]) -> None:
    assert [one["index"] for one in usable(cards(card() + card(0, 1) + card(0, 2)), mask)] == indices


def test_cards_that_a_mask_cannot_name_are_left_alone() -> None:
    assert usable(cards(card().replace("GPU-a", str(uuid.uuid4()))), None) == []  # a Jetson
    denied = "[Insufficient Permissions]"
    found = cards(f"0, GPU-a, {denied}, {denied}, {denied}, Default, Disabled, Enabled, [N/A]\n" + card(0, 1))
    assert usable(found, None) == [] and usable(found, "1") == found[1:]


def test_a_claim_lasts_as_long_as_one_of_its_holders() -> None:
    claim = Claim(f"GPU-{uuid.uuid4()}", 2**32 - 2, 999999, 2**32 - 1)
    with claim.hold():
        claim.hold().close()
        assert claim in claims()
    assert claim not in claims()


def test_doctor_shows_free_memory_and_users() -> None:
    found = cards(card(500) + card(0, 1), "", MINE._replace(user=OTHER)) + cards(card(9999) + card(0, 1, mode="Prohibited"))
    assert [(one.subject, one.verdict, one.detail) for one in (_card("node", each, "me") for each in found)] == [
        ("GPU 0", "warning", f"9500 of 10000 MiB free, 6500 of them not claimed; used by {OTHER}"),
        ("GPU 1", "ok", "10000 of 10000 MiB free; used by nobody"),
        ("GPU 0", "warning", "1 of 10000 MiB free; used by nobody"),
        ("GPU 1", "warning", "10000 of 10000 MiB free; used by nobody; its compute mode admits no process"),
    ]


def test_a_process_sees_only_the_card_that_the_queue_chose(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "4,5")
    monkeypatch.setenv("KUIPER_GPU", "GPU-b")
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    monkeypatch.setattr(torch.cuda, "set_device", lambda index: None)
    monkeypatch.setattr(torch.cuda, "get_arch_list", list)
    assert device_of([{"host": "node", "device": "cuda:1"}], 0) == "cuda"
    assert os.environ["CUDA_VISIBLE_DEVICES"] == "GPU-b" and "KUIPER_GPU" not in os.environ


def study(folder: Path, device: str, **keys: Any) -> Any:
    conf = {"algorithm": "parameter_server", "model": "softmax", "dataset": "synthetic", "num_workers": 2, "steps": 2}
    spec = {"job_name": "x", "log_path": str(folder / "logs"), "mode": "simulate", **keys}
    (folder / "conf.yml").write_text(yaml.safe_dump({**spec, "job_conf": conf | {"device": device, "seed": [1, 2]}}))
    return load(folder / "conf.yml")


@pytest.mark.parametrize(("keys", "at_once", "sharing"), [
    ({}, 4, MEASURED), ({"study": {"parallel": 3}}, 3, FIXED), ({"study": {"parallel": 1}}, 1, NEVER), ({"limits": {"duration": 60}}, 4, NEVER),
])
def test_a_study_leaves_it_to_the_queue_how_many_jobs_fit(keys: Any, at_once: int, sharing: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", Smi(tmp_path / "bin", 2).path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setattr("kuiper.cluster.prepare.run_dirs.allowed_cores", lambda: 4)
    spec = study(tmp_path, "cuda", setup_commands=["export CUDA_VISIBLE_DEVICES=1"], wait_for_gpus=False, **keys)
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    job, _ = submit(spec, True, start=False)
    order = json.loads(job.paths.process("ps").agent.read_text())
    assert (job.at_once, order["memory"]["sharing"]) == (at_once, sharing)
    assert order["gpu"] == gpu_order(1024, mask="1", waits=False, alone=sharing != FIXED)
