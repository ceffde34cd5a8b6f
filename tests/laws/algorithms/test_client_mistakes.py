"""kuiper reports clients that would otherwise fail obscurely or lose their training, and counts only what they send."""

import pytest
import torch
from torch.nn import functional as F

from kuiper.config.compose import problems
from kuiper.config.load import load
from kuiper.results.caveats import caveats_in
from tests.support.jobs import events, write_spec
from tests.support.simulating import simulate

CLIENTS, PARAMETERS = 3, 650
COHORT = {"clients_per_round": CLIENTS, "overcommit": 1, "local_steps": 1}
SLOW = {"uniform": {"kbit_per_s": 1}}
CONF = {"algorithm": {"fedavg": COHORT}, "num_workers": CLIENTS, "rounds": 3, "dataset": "digits", "model": "softmax", "checkpoint_interval": 1}


def own(function, **arguments):
    return {"_target_": f"{__name__}.{function.__name__}", **arguments}


def warnings_in(caplog):
    return [each.getMessage() for each in caplog.records if each.levelname == "WARNING"]


def step_once(model, batches, optimizer):
    x, y = next(iter(batches))
    optimizer.zero_grad()
    F.cross_entropy(model(x), y).backward()
    optimizer.step()


def reporting(model, batches, optimizer, exchange, upload, steps_in):
    upload["exchange"] = exchange
    if exchange in steps_in:
        step_once(model, batches, optimizer)


def uploading(model, batches, optimizer, step, upload, trains_in):
    x, y = next(iter(batches))
    upload["signs"] = torch.autograd.grad(F.cross_entropy(model(x), y), list(model.parameters()))[-1] > 0
    if step in trains_in:
        step_once(model, batches, optimizer)


def voting(model, clients):
    list(model.parameters())[-1].data -= 0.01 * (sum(each.upload["signs"].float() for each in clients) - len(clients) / 2)


def idle(model, clients):
    pass


@pytest.mark.parametrize(("steps_in", "count"), [([1, 2], 1), ([2], 0)])
def test_a_report_that_steps_the_optimizer_warns_once(steps_in, count, tmp_path, caplog):
    conf = {"algorithm": {"fedavg": COHORT | {"exchanges": 2}}, "local_update": own(reporting, steps_in=steps_in), "server_update": own(idle)}
    simulate(tmp_path, CONF | conf, allow=[__name__])
    assert ["`optimizer`" in each and "undone" in each for each in warnings_in(caplog)] == [True] * count


@pytest.mark.parametrize("trains_in", [[], [1], [3]], ids=["never", "before a resume", "late"])
def test_weights_that_a_client_leaves_unchanged_are_no_traffic(trains_in, tmp_path):
    conf = CONF | {"local_update": own(uploading, trains_in=trains_in), "server_update": own(voting), "devices": SLOW}
    simulate(tmp_path, conf, pause_at=1, allow=[__name__])
    simulate(tmp_path, conf, resume=True, allow=[__name__])
    steps = events(tmp_path, "step")
    uploads = min(each["bytes_in"] for each in steps)
    assert uploads < CLIENTS * 200
    assert [each["bytes_in"] - uploads for each in steps] == [CLIENTS * 4 * PARAMETERS * (step in trains_in) for step in (1, 2, 3)]
    seconds = [each["client_seconds"][0] for each in steps]
    assert [each > 1.5 * min(seconds) for each in seconds] == [step in trains_in for step in (1, 2, 3)]
    assert not caveats_in(tmp_path)


@pytest.mark.parametrize(("key", "source", "says"), [
    ("local_update", "def mine(model, local_data, optimizer): ...", "second argument is always `batches`"),
    ("local_update", "class mine:\n    def __call__(self, model, optimizer=None): ...", "second argument is always `batches`"),
    ("train_step", "def mine(model, state, batch=None): ...", "second argument is always `batch`"),
    ("server_update", "def mine(global_model, clients): ...", "first argument is always `model`"),
    ("local_update", "def mine(net, loader, local_data): ...", ""),
    ("local_update", "def mine(model, local_data=None): ...", ""),  # It gets the batches, since its place decides.
])
def test_check_names_the_argument_whose_place_an_optional_one_has_taken(key, source, says, tmp_path):
    (tmp_path / "ported.py").write_text(source + "\n")
    spec = write_spec(tmp_path, "job", CONF | {key: {"_target_": "ported.mine"}}, 0, allow=["ported"])
    assert [says in each.message for each in problems(load(spec, simulate=True), True)] == [True] * bool(says)
